/**
 * Applies an admin operation, such as cancel, to jobs selected by id, key or tags. Works in chunks,
 * and retries locked rows instead of waiting for their locks.
 */

import type { ActionDetails } from "../../base/action-event.js";
import { sleep } from "../../base/time.js";
import { isSerializationFailure } from "../../db/errors/sql-errors.js";
import { type Executor, isTransaction, type PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { hasTenantPrefix } from "../../define/tenant.js";
import {
  type AdminQueueConfig,
  assertCancellableByKey,
  type ByIdempotencyKey,
  type ByOrderingKey,
  DEFAULT_STATES,
  isKeySelector,
  type KeyLookupRequest,
  parseIdempotencyKeySelector,
  parseOrderingKeySelector,
  toWriteExecutor,
} from "../../feature-admin/arguments.js";
import {
  assertCallerOwnsJobs,
  type ById,
  checkJobRef,
  checkJobRefs,
  type JobRef,
  needsOwners,
  scopeIdsToTenant,
} from "../../feature-admin/job-tenants.js";
import { reportAction } from "../../feature-admin/report-action.js";
import { omitSharedWork } from "../../feature-admin/shared-work.js";
import { findIdsByKey } from "../jobs/key-lookup.js";
import {
  type ByTags,
  findTaggedIds,
  isTagSelector,
  parseTagSelector,
  type TagLookupRequest,
} from "../jobs/tag-lookup.js";
import {
  groupIdsByOrderingKey,
  type JobChangeResult,
  type JobOperation,
  type Remark,
} from "./sql.js";

/** The result of a bulk operation for one job. */
export interface JobResult<A> extends Remark<A> {
  readonly id: number;
  readonly answer: A;
}

type JobResults<A> = readonly JobResult<A | "busy">[];

/** The database context shared by all statements of one admin call. */
export interface CallContext {
  readonly executor: Executor;
  readonly tables: TableNames;
  readonly isInTransaction: boolean;
  readonly isDryRun?: boolean;
  /** Collects the jobs for the action's event. */
  readonly changedIds?: Set<number> | undefined;
}

/** The results, of any operation, that mean that the job was changed. */
const CHANGED_RESULTS: ReadonlySet<unknown> = new Set([
  "cancelled",
  "requested",
  "requeued",
  "updated",
  "skipped",
  "due",
  "blocked",
  "waits",
  "rescheduled",
  "deleted",
]);

/** Starts `run` synchronously, and reports the jobs that it changes as one `admin.action` event. */
export function runAction<R>(
  queue: AdminQueueConfig,
  db: PgExecutor,
  { caller, details }: { readonly caller: string; readonly details: ActionDetails },
  run: (call: CallContext & { readonly changedIds: Set<number> }) => Promise<R>,
): Promise<R> {
  const executor = toWriteExecutor(caller, db);
  const call = { executor, tables: queue.tables, isInTransaction: isTransaction(db) };
  const describe = (): ActionDetails => details;
  return reportAction(queue, db, describe, ({ jobIds }) => run({ ...call, changedIds: jobIds }));
}

async function changeByKey<A>(
  queue: AdminQueueConfig,
  change: JobOperation<A>,
  call: CallContext,
  key: KeyLookupRequest,
): Promise<JobResults<A>> {
  const { executor, tables } = call;
  const ids = await findIdsByKey(executor, tables, key);
  const own = hasTenantPrefix(key.key) ? await omitSharedWork(executor, queue, ids) : ids;
  await assertCallerOwnsJobs(executor, queue, own);
  return changeJobs(change, call, own);
}

async function changeByIds<A>(
  queue: AdminQueueConfig,
  change: JobOperation<A>,
  call: CallContext,
  refs: readonly JobRef[],
): Promise<JobResults<A>> {
  const requestedIds = refs.map(({ id }) => id);
  // Send the first statement before any `await`. If the app forgot to await this call, its
  // transaction could otherwise end before the statement is sent.
  if (!needsOwners(queue, refs)) return changeJobs(change, call, requestedIds);
  const ids = await scopeIdsToTenant(call.executor, queue, refs);
  const results = await changeJobs(change, call, ids);
  return results.map((result, index) => ({ ...result, id: requestedIds[index] ?? result.id }));
}

/** Validates a method's `job` argument, and returns a function that changes that job, if any. */
export function selectJob(
  queue: AdminQueueConfig,
  method: string,
  job: number | ById | ByIdempotencyKey,
): <A>(change: JobOperation<A>, call: CallContext) => Promise<JobResults<A>> {
  if (isKeySelector(job)) {
    const key = parseIdempotencyKeySelector(`${method}()`, job, queue);
    if (method === "cancel") assertCancellableByKey(queue.jobs, job.name);
    return (change, call) => changeByKey(queue, change, call, key);
  }
  const ref = checkJobRef(`${method}(): id`, job);
  return (change, call) => changeByIds(queue, change, call, [ref]);
}

/** Creates the single-job and bulk methods of an operation, such as `cancel` and `cancelMany`. */
export function createOneAndManyMethods<A>(
  queue: AdminQueueConfig,
  method: Exclude<keyof typeof DEFAULT_STATES, "findJobs">,
  change: JobOperation<A>,
) {
  const details = change.details ?? { action: method === "updateJob" ? "update" : method };
  const act = (
    caller: string,
    db: PgExecutor,
    run: (call: CallContext) => Promise<JobResults<A>>,
  ): Promise<JobResults<A>> => runAction(queue, db, { caller, details }, run);
  return {
    async one(
      db: PgExecutor,
      job: number | ById | ByIdempotencyKey,
    ): Promise<A | "busy" | "missing"> {
      const changeJob = selectJob(queue, method, job);
      return (await act(method, db, (call) => changeJob(change, call)))[0]?.answer ?? "missing";
    },
    /**
     * Applies the operation to several jobs. Given ids, it returns the results in the same order.
     */
    async many(
      db: PgExecutor,
      jobs: readonly (number | ById)[] | ByOrderingKey | ByTags,
    ): Promise<JobResults<A>> {
      const caller = `${method}Many`;
      if (isTagSelector(jobs)) {
        const request = parseTagSelector(`${caller}()`, jobs, queue, DEFAULT_STATES[method]);
        const maxSearches = method === "cancel" ? 3 : 1;
        return act(caller, db, (call) =>
          changeJobsByTags(change, { ...call, queue }, request, maxSearches),
        );
      }
      if (isKeySelector(jobs)) {
        const key = parseOrderingKeySelector(`${caller}()`, jobs, queue, DEFAULT_STATES[method]);
        return act(caller, db, (call) => changeByKey(queue, change, call, key));
      }
      const refs = checkJobRefs(`${caller}(): ids`, jobs);
      return act(caller, db, (call) => changeByIds(queue, change, call, refs));
    },
  };
}

/**
 * Applies an operation to the jobs that match a tag filter.
 *
 * A job that finishes between the search and the update may have enqueued another matching job. In
 * that case the search is repeated, up to `maxSearches` searches in total.
 */
async function changeJobsByTags<A>(
  change: JobOperation<A>,
  { queue, ...call }: CallContext & { readonly queue: AdminQueueConfig },
  request: TagLookupRequest,
  maxSearches: number,
): Promise<JobResults<A>> {
  const { executor, tables } = call;
  const results = new Map<number, JobResult<A | "busy">>();
  const isByTenant = "tenant" in JSON.parse(request.tags);
  for (let search = 0; search < maxSearches; search += 1) {
    const found = await findTaggedIds(executor, tables, request);
    const added = found.filter((id) => !results.has(id));
    const ids = isByTenant ? await omitSharedWork(executor, queue, added) : added;
    await assertCallerOwnsJobs(executor, queue, ids);
    const changed = await changeJobs(change, call, ids);
    for (const job of changed) results.set(job.id, job);
    if (!changed.some(({ answer }) => answer === "ended" || answer === "missing")) break;
  }
  return [...results.values()].toSorted((a, b) => a.id - b.id);
}

/**
 * Delays between retries of locked jobs. Workers lock a row for only a few milliseconds, and
 * `commit` locks it only during its last statement. Many retries are needed because a job that runs
 * quick steps back to back is locked repeatedly.
 */
const LOCK_RETRY_DELAYS_MS = [2, 3, 5, 10, 15, 20, 30, 40, 50];

/**
 * Applies an operation to jobs, oldest first, and returns the results in the order of `ids`.
 *
 * Never waits for a row lock, which another transaction might keep for a long time. Locked jobs are
 * retried a few times and then reported as `busy`.
 */
export async function changeJobs<A>(
  change: JobOperation<A>,
  { executor, tables, isInTransaction, isDryRun = false, changedIds }: CallContext,
  ids: readonly number[],
): Promise<JobResults<A>> {
  const results = new Map<number, JobResult<A | "busy">>();
  let remaining: readonly number[] = [...new Set(ids)].toSorted((a, b) => a - b);
  // Look up which jobs share an ordering key, so that one statement can change them atomically.
  // Skip the lookup inside a transaction: it is atomic already, and it could end during the lookup,
  // before the first update is sent.
  const keyGroups =
    isInTransaction || remaining.length <= JOBS_PER_CHUNK
      ? []
      : await groupIdsByOrderingKey(executor, tables, remaining);

  const changeRemaining = async (): Promise<void> => {
    for (const chunk of splitIntoChunks(remaining, keyGroups)) {
      const request = { ids: chunk, isInTransaction, isDryRun, changedIds };
      const found = await change(executor, tables, request).catch(
        (error: unknown): JobChangeResult<A> => {
          // A serialization failure aborts the caller's transaction. Outside a transaction, the
          // statement can simply be retried.
          if (isInTransaction || !isSerializationFailure(error)) throw error;
          return { results: new Map(chunk.map((id) => [id, "busy"])) };
        },
      );
      for (const [id, answer] of found.results) {
        results.set(id, { id, answer, ...found.notesById?.get(id) });
        if (CHANGED_RESULTS.has(answer)) changedIds?.add(id);
      }
    }
  };

  await changeRemaining();
  for (const delayMs of LOCK_RETRY_DELAYS_MS) {
    remaining = remaining.filter((id) => results.get(id)?.answer === "busy");
    if (remaining.length === 0) break;
    await sleep(delayMs);
    await changeRemaining();
  }
  return ids.map((id) => results.get(id) ?? { id, answer: "busy" });
}

/**
 * Maximum jobs to change per statement. Jobs that share an ordering key are never split across
 * statements, even if they exceed it.
 */
const JOBS_PER_CHUNK = 1_000;

/**
 * Splits job ids into one chunk per statement, preserving their order.
 *
 * Jobs with the same ordering key stay in one chunk. Otherwise a worker could start the key's next
 * job after one statement cancels the first job and before the next statement runs.
 *
 * @param keyGroups Groups of job ids that share an ordering key.
 */
function splitIntoChunks(
  ids: readonly number[],
  keyGroups: readonly (readonly number[])[],
): readonly (readonly number[])[] {
  const groupById = new Map(keyGroups.flatMap((group) => group.map((id) => [id, group] as const)));
  const remaining = new Set(ids);
  const chunks: number[][] = [[]];
  for (const id of ids) {
    // Skip a job that is already in a chunk because an earlier job has the same ordering key.
    if (!remaining.has(id)) continue;
    const groupIds = (groupById.get(id) ?? [id]).filter((memberId) => remaining.delete(memberId));
    const last = chunks.at(-1) ?? [];
    if (last.length === 0 || last.length + groupIds.length <= JOBS_PER_CHUNK)
      for (const memberId of groupIds) last.push(memberId);
    else chunks.push(groupIds);
  }
  return chunks.filter((chunk) => chunk.length > 0);
}
