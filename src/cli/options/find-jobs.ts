/** Looks up the jobs that the CLI's options select. */

import type { ByIdempotencyKey } from "../../admin/index.js";
import { findIdsByKey } from "../../admin/key-lookup.js";
import {
  describeProcessedKey,
  describePrunedJob,
  findPrunedJobs,
} from "../../admin/search/search-jobs.js";
import { findTaggedIds, parseTagSelector } from "../../admin/tag-lookup.js";
import {
  type AdminQueueConfig,
  parseIdempotencyKeySelector,
  parseOrderingKeySelector,
  type StateFilter,
} from "../../admin-shared/arguments.js";
import { drizzleExecutor, type PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { QueueConnection } from "../command.js";
import type { JobSelector } from "./job-options.js";

/**
 * Finds job ids by idempotency key, ordering key or tags.
 *
 * @param defaultStates The states that an ordering key or tags match if no status is given.
 */
export async function findJobIds(
  { admin, db, jobs, tables }: Pick<QueueConnection, "admin" | "db"> & AdminQueueConfig,
  key: JobSelector,
  defaultStates: readonly StateFilter[],
): Promise<readonly number[]> {
  if ("tags" in key) {
    const request = parseTagSelector("findJobs()", key, { jobs }, defaultStates);
    return findTaggedIds(drizzleExecutor(db), tables, request);
  }
  if ("idempotencyKey" in key) {
    const job = await admin.findJob(db, key);
    return job === undefined ? [] : [job.id];
  }
  const request = parseOrderingKeySelector("findJobs()", key, { jobs }, defaultStates);
  return findIdsByKey(drizzleExecutor(db), tables, request);
}

/** Says what became of the job with this key, if only its processed key remains. */
export const describeRemovedJob = (
  db: PgExecutor,
  { tables, jobs }: AdminQueueConfig,
  key: ByIdempotencyKey,
): Promise<string | undefined> =>
  describeProcessedKey(
    drizzleExecutor(db),
    tables,
    parseIdempotencyKeySelector("--key", key, { jobs }),
  );

/** Says what became of the job with this id, if only its processed key remains. */
export async function describeRemovedId(
  db: PgExecutor,
  tables: TableNames,
  id: number,
): Promise<string | undefined> {
  const [job] = await findPrunedJobs(drizzleExecutor(db), tables, id);
  return job && describePrunedJob(job);
}
