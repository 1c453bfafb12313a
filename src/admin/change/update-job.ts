/**
 * `admin.updateJob`, which changes the payload or priority of a job that has not started.
 *
 * Invariant: the job is checked and updated under the row lock that a claim also takes. So either
 * every run sees the change, or the job is reported as started.
 */

import { assertKnownOptions, checkInteger } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import { usageError } from "../../errors.js";
import type { AdminQueueConfig, ByIdempotencyKey } from "../../feature-admin/arguments.js";
import { IS_PAYLOAD_INVALID_SQL } from "../../features/unreadable/sql.js";
import { hasUnvalidatedPayload } from "../../row/states.js";
import {
  correctJob,
  createCorrection,
  readJobToCorrect,
  SET_CORRECTED,
} from "../requeue/correction.js";
import { changeUnstartedSql, unstartedCheckSql } from "./reschedule.js";
import { defineJobOperation, type JobOperation } from "./sql.js";

/** What `updateJob` changes. Pass at least one of these. */
export interface JobUpdate<Payload = unknown> {
  /**
   * The whole new payload. It is validated like an enqueue, and must not change the job's keys,
   * sequence number or tenant. Tags are derived again. @default the stored payload
   */
  readonly payload?: Payload | undefined;
  /** 0 (first) to 9 (last). @default the stored priority */
  readonly priority?: number | undefined;
}

/**
 * The result of `updateJob`. Only `updated` means that the job was changed.
 *
 * - `updated`: the job will run with the new payload or priority.
 * - `started`: a worker has claimed the job. It is running or about to, waiting for a retry,
 *   snoozed, or partway through its steps.
 * - `ended`: the job has finished.
 * - `busy`: another transaction has locked the job's row.
 * - `missing`: the job does not exist.
 */
export type UpdateResult = "updated" | "started" | "ended" | "busy" | "missing";

/** The `updateJob` method. `P` maps job names to their payloads. */
export interface UpdateAdmin<N extends string, Ref, P> {
  /**
   * Changes the payload or priority of a job that has not started. The job keeps its id, due time,
   * keys and position within its ordering key.
   *
   * With a key, the payload has the type of the named job. With an id, it may be that of any job,
   * unless you name one: `updateJob<"report">(…)`. The stored job's schema validates it either way.
   *
   * After a change of the payload, an enqueue with the job's idempotency key is a duplicate whatever
   * its payload. If the job is debounced, the next enqueue replaces the payload again.
   *
   * At isolation levels above READ COMMITTED, a concurrent change to the job causes a serialization
   * failure (40001).
   *
   * @throws {QueueError} `INVALID_OPTION` if `job` is neither an id nor a key, or `changes` is empty
   * or invalid. `INVALID_PAYLOAD` if the payload is invalid, has a field that the schema would drop,
   * or would change a key or the tenant. Database errors propagate.
   * @example
   * await admin.updateJob(db, { name: "report", idempotencyKey: reportId }, { priority: 0 });
   */
  updateJob<Name extends N = N>(
    db: PgExecutor,
    job: number | Ref | (ByIdempotencyKey & { readonly name: Name }),
    changes: JobUpdate<Name extends keyof P ? P[Name] : unknown>,
  ): Promise<UpdateResult>;
}

/** `$id` is set only with a payload, which was checked against the row version `$version`. */
const UPDATE_JOBS_SQL = changeUnstartedSql(
  "updated",
  "coalesce(xmin::text = $version::text, true)",
  `priority = coalesce($priority::smallint, priority), ${SET_CORRECTED},
      -- Workers that could not read the old payload would go on skipping the job.
      last_error = case when id = $id::bigint and ${IS_PAYLOAD_INVALID_SQL} then null else last_error end,
      -- An enqueue from SQL has voided these deadlines, which a validated payload would revive.
      start_by = case when id = $id::bigint and ${hasUnvalidatedPayload()} then null else start_by end,
      finish_by = case when id = $id::bigint and ${hasUnvalidatedPayload()} then null else finish_by end`,
);

const runStatement = defineJobOperation<UpdateResult>(
  "update_jobs",
  UPDATE_JOBS_SQL,
  unstartedCheckSql("updated"),
);

const UPDATE_HINTS: ReadonlyMap<string, string> = new Map(
  ["runAt", "delay"].map((name) => [name, "To change the due time, use reschedule()."]),
);

/**
 * Creates the operation behind `updateJob`. With a payload, it takes a single job.
 *
 * @param isTyped Whether an operator typed the payload.
 * @throws {QueueError} `INVALID_OPTION` if `changes` is empty or invalid.
 */
export function updateJobs(
  queue: AdminQueueConfig,
  changes: JobUpdate = {},
  isTyped = false,
  replaces?: string,
): JobOperation<UpdateResult> {
  assertKnownOptions("updateJob(): changes", changes, ["payload", "priority"], UPDATE_HINTS);
  const { payload, priority } = changes;
  if (priority !== undefined) checkInteger("updateJob(): priority", priority, 0, 9);
  else if (payload === undefined) throw usageError("updateJob(): pass a payload or a priority.");
  const base = { priority: priority ?? null, id: null, version: null, payload: null, tags: null };
  if (payload === undefined)
    return (executor, tables, request) =>
      runStatement(executor, tables, { ...request, values: base });
  const correction = createCorrection("updateJob", queue, { payload, isTyped, replaces });
  return async (executor, tables, request) => {
    const [id = 0] = request.ids;
    const job = await readJobToCorrect(executor, tables, id);
    if (job === undefined) return { results: new Map([[id, "missing"]]) };
    const values = { ...base, ...correctJob(job, correction), version: job.version };
    return runStatement(executor, tables, { ...request, values });
  };
}
