import { cancelParentsFirst } from "../../admin/change/cancel-families.js";
import { changeJobs, type JobResult, runAction } from "../../admin/change/change-jobs.js";
import type { JobOperation } from "../../admin/change/sql.js";
import { eventError } from "../../base/event-error.js";
import { isServerError } from "../../db/errors/sql-errors.js";
import { isTransaction } from "../../db/executor.js";
import { isQueueError } from "../../errors.js";
import { formatJobs } from "./describe-plan.js";
import { type ChangePlan, type ChangeScope, getPlannedIds, toOperation } from "./plan.js";
import { findMovedOn } from "./seen-jobs-sql.js";

export interface ChangeOutcome {
  /** The operation's result for each planned job, or `moved_on`. */
  readonly results: readonly JobResult<string>[];
  /** Includes the parents and children that a requeue has changed, which have no result. */
  readonly changedIds: ReadonlySet<number>;
}

/** The database failed after some statements of a change had committed, or may have. */
export class InterruptedChange extends Error {
  readonly changedIds: ReadonlySet<number>;
  /** That of the cause, for `statement.errored`. */
  readonly code: string | undefined;

  constructor(cause: unknown, changedIds: ReadonlySet<number>) {
    const unknown = isServerError(cause) ? "" : ", and its last statement may have changed more";
    super(`The action stopped. It had changed ${formatJobs(changedIds.size)}${unknown}.`, {
      cause,
    });
    this.changedIds = changedIds;
    this.code = eventError(cause).code;
  }
}

/** @throws {InterruptedChange} If it fails, and cannot rule out that several jobs were changed. */
export async function carryOut(scope: ChangeScope, plan: ChangePlan): Promise<ChangeOutcome> {
  const { appQueue, db } = scope;
  const { change } = plan;
  const ids = getPlannedIds(plan);
  const operation = toOperation(scope, plan);
  const guard = (picked: readonly number[] = []): JobOperation<string> =>
    onlyAsSeen(operation, plan, picked);
  const action = change.action === "run-now" ? "runNow" : change.action;
  const details = operation.details ?? { action };
  let changedIds = new Set<number>();
  try {
    const results = await runAction(appQueue, db, { caller: action, details }, (call) => {
      changedIds = call.changedIds;
      if (change.action !== "cancel") return changeJobs(guard(), call, ids);
      const root = ids.find((id) => id === change.root);
      return cancelParentsFirst({ ...call, guard }, ids, root);
    });
    return { results, changedIds };
  } catch (error) {
    const isInDoubt = ids.length > 1 && !isQueueError(error) && !isServerError(error);
    // In the caller's transaction, the error undoes the earlier statements too.
    if (isTransaction(db) || (changedIds.size === 0 && !isInDoubt)) throw error;
    throw new InterruptedChange(error, changedIds);
  }
}

/**
 * Returns the unfinished children of the jobs that a cancel has handled, or undefined if they cannot
 * be read: an error must not hide a change that was made. In a transaction, it undoes the change.
 */
export async function findChildrenLeft(
  { admin, db }: ChangeScope,
  { results }: ChangeOutcome,
): Promise<readonly number[] | undefined> {
  const ids = results.map(({ id }) => id);
  return admin.listOpenChildren(db, ids).catch((error: unknown) => {
    if (isTransaction(db)) throw error;
    return undefined;
  });
}

/** Makes an operation skip the jobs that have moved on. It reports those as `busy`, like a lock. */
function onlyAsSeen(
  operation: JobOperation<string>,
  { change, seenAt, scheduled, picked, added }: ChangePlan,
  alsoPicked: readonly number[],
): JobOperation<string> {
  if (seenAt === null) return operation;
  const seen = {
    seenAt,
    scheduled: new Set(scheduled),
    picked: new Set([picked, alsoPicked, ...added.values()].flat()),
    // After another attempt, "run-now" would end a backoff that nobody has seen. A cancel must not
    // depend on that, or it would never catch a job that retries every second.
    countsRuns: change.action === "run-now",
  };
  return async (executor, tables, request) => {
    const found = await operation(executor, tables, { ...request, seen });
    const results = new Map(found.results);
    const skipped = request.ids.filter((id) =>
      /^(busy|scheduled|done)$/.test(results.get(id) ?? ""),
    );
    for (const id of await findMovedOn(executor, tables, seen, skipped))
      results.set(id, "moved_on");
    return { ...found, results };
  };
}
