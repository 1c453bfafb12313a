/** Implements `admin.cancel`. It never answers `busy`, which a caller could take for a success. */

import { assertKnownOptions, checkBoolean } from "../../base/options.js";
import { monotonicMs, sleep } from "../../base/time.js";
import { isTransaction, type PgDatabase, type PgExecutor } from "../../db/executor.js";
import { transactionEndedError } from "../../db/transactions/caller-transaction.js";
import { runRealTransaction } from "../../db/transactions/real-transaction.js";
import { checkTenant } from "../../define/tenant.js";
import { QueueError } from "../../errors.js";
import {
  type AdminQueueConfig,
  type ByIdempotencyKey,
  isKeySelector,
  toExecutor,
} from "../../feature-admin/arguments.js";
import { type ById, keepTenantsJobs } from "../../feature-admin/job-tenants.js";
import { createDeferringReporter } from "../../feature-admin/report-action.js";
import { cancelParentsFirst } from "./cancel-families.js";
import { type CallContext, type JobResult, runAction, selectJob } from "./change-jobs.js";
import { type CancelResult, cancelJobs, type JobOperation } from "./sql.js";

/** The options of `admin.cancel`. */
export interface CancelOptions {
  /**
   * Also cancels the job's unfinished children, and theirs, in one transaction. That works even if
   * the job itself has ended. It spares a child that a job outside the family also waits for and, if
   * you name a tenant, the children of other tenants. On `neon-http`, it throws `NOT_A_TRANSACTION`.
   * @default false
   */
  readonly withChildren?: boolean | undefined;
}

const MAX_LOCK_WAIT_MS = 5_000;

const jobLockedError = (id: number): QueueError =>
  new QueueError(
    "JOB_LOCKED",
    `cancel(): job ${id} was not cancelled, because another transaction keeps it locked. Try again once that transaction has ended.`,
  );

/** Retries locked jobs. A lock timeout would abort the caller's transaction (ADR 0018). */
const cancelOrThrow: JobOperation<CancelResult> = async (executor, tables, request) => {
  const giveUpAtMs = monotonicMs() + MAX_LOCK_WAIT_MS;
  const results = new Map<number, CancelResult>();
  for (let { ids } = request, delayMs = 2; ; delayMs = Math.min(delayMs * 2, 50)) {
    const found = await cancelJobs(executor, tables, { ...request, ids });
    if (found.results.size === 0) throw transactionEndedError();
    for (const [id, answer] of found.results) results.set(id, answer);
    ids = ids.filter((id) => results.get(id) === "busy");
    if (ids[0] === undefined) return { results };
    if (monotonicMs() >= giveUpAtMs) throw jobLockedError(ids[0]);
    await sleep(delayMs);
  }
};

export async function cancelJob(
  queue: AdminQueueConfig,
  db: PgExecutor,
  job: number | ById | ByIdempotencyKey,
  options: CancelOptions = {},
): Promise<Exclude<CancelResult, "busy">> {
  assertKnownOptions("cancel()", options, ["withChildren"]);
  const { withChildren = false } = options;
  checkBoolean("cancel(): withChildren", withChildren);
  const changeJob = selectJob(queue, "cancel", job);
  const cancelRoot = async (call: CallContext): Promise<JobResult<CancelResult> | undefined> => {
    let [root] = await changeJob(cancelOrThrow, call);
    // A concurrent restart may have given the key to a new job since it was looked up.
    while (isKeySelector(job) && root !== undefined && root.answer !== "cancelled") {
      const [latest] = await changeJob(cancelOrThrow, call);
      if (latest === undefined || latest.id === root.id) break;
      root = latest;
    }
    return root;
  };
  const cancel = (config: AdminQueueConfig, target: PgExecutor): ReturnType<typeof cancelJob> =>
    runAction(config, target, { caller: "cancel", details: { action: "cancel" } }, async (call) => {
      // The job itself comes first, so that it starts no more children.
      const root = await cancelRoot(call);
      if (root === undefined || root.answer === "missing") return "missing";
      // Only a series of serialization failures outside a transaction leaves this answer.
      if (root.answer === "busy") throw jobLockedError(root.id);
      if (!withChildren) return root.answer;
      const named = typeof job === "number" ? undefined : job.tenant;
      const tenant = named === undefined ? named : checkTenant("cancel(): tenant", named);
      const keepOwn = (ids: readonly number[]): Promise<readonly number[]> =>
        keepTenantsJobs(call.executor, queue, ids, tenant);
      await cancelParentsFirst({ ...call, guard: () => cancelOrThrow, keepOwn }, [], root.id);
      return root.answer;
    });
  if (!withChildren || isTransaction(db)) return cancel(queue, db);
  toExecutor("cancel", db);
  const reporter = createDeferringReporter(queue);
  // An older snapshot would miss the children that start while this call waits for a lock.
  const config = { isolationLevel: "read committed" };
  return reporter.afterCommit(() =>
    runRealTransaction(db as PgDatabase, (tx) => cancel({ ...queue, ...reporter }, tx), config),
  ) as ReturnType<typeof cancelJob>;
}
