/** Looks up the jobs that an operator selects by key or tags, or what has become of them. */

import { findIdsByKey } from "../../admin/jobs/key-lookup.js";
import { findLatestKeyUse } from "../../admin/jobs/key-match.js";
import { type ByTags, findTaggedIds, parseTagSelector } from "../../admin/jobs/tag-lookup.js";
import type { PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import {
  type AdminQueueConfig,
  assertCancellableByKey,
  type ByIdempotencyKey,
  type ByOrderingKey,
  DEFAULT_STATES,
  parseIdempotencyKeySelector,
  parseOrderingKeySelector,
  type StateFilter,
  toExecutor,
} from "../../feature-admin/arguments.js";
import { describeJournalEntry } from "../../features/journal/admin.js";
import type { JobChange } from "../bulk/plan.js";
import type { AdminScope } from "../scope.js";
import {
  countKeysInUse,
  describeProcessedKey,
  describePrunedJob,
  findPrunedJobs,
  type PrunedJob,
} from "./search-jobs.js";

/** The states that an ordering key or tags match if no status is given. */
const STATES_BY_ACTION: Readonly<Record<JobChange["action"], readonly StateFilter[]>> = {
  ...DEFAULT_STATES,
  "run-now": DEFAULT_STATES.runNow,
  update: DEFAULT_STATES.updateJob,
  delete: ["done", "failed", "cancelled"],
};

/** Finds the jobs for an action. Only "delete" finds a job that is no longer stored. */
export async function findJobIds(
  { admin, db, jobs, tables }: AdminScope & AdminQueueConfig,
  action: JobChange["action"],
  key: ByIdempotencyKey | ByOrderingKey | ByTags,
): Promise<readonly number[]> {
  const [executor, states] = [toExecutor(action, db), STATES_BY_ACTION[action]];
  const app = { jobs };
  if ("tags" in key)
    return findTaggedIds(executor, tables, parseTagSelector("findJobs()", key, app, states));
  if ("orderingKey" in key)
    return findIdsByKey(executor, tables, parseOrderingKeySelector("findJobs()", key, app, states));
  if (action === "delete")
    return findLatestKeyUse(executor, tables, parseIdempotencyKeySelector("delete()", key, app));
  if (action === "cancel") assertCancellableByKey(jobs, key.name);
  const job = await admin.findJob(db, key);
  return job === undefined ? [] : [job.id];
}

/** Counts the idempotency keys that these deleted jobs have left in use. */
export const countKeptKeys = (
  { db, tables }: AdminScope,
  ids: readonly number[],
): Promise<number> => countKeysInUse(toExecutor("delete", db), tables, ids);

/** Says what became of the job with this key, if only its processed key remains. */
export const describeRemovedJob = (
  db: PgExecutor,
  { tables, jobs }: AdminQueueConfig,
  key: ByIdempotencyKey,
): Promise<string | undefined> =>
  describeProcessedKey(
    toExecutor("job", db),
    tables,
    parseIdempotencyKeySelector("--key", key, { jobs }),
  );

/** Says what became of the job with this id, if only its processed key remains. */
export async function describeRemovedId(
  db: PgExecutor,
  tables: TableNames,
  id: number,
): Promise<string | undefined> {
  const [job] = await findPrunedJobs(toExecutor("job", db), tables, id);
  return job && describePrunedJob(job);
}

/** Reads what is left of a job whose row has been deleted or pruned. */
export const readRemovedJob = async (
  { admin, db, tables }: AdminScope,
  id: number,
): Promise<{ readonly pruned: readonly PrunedJob[]; readonly entry: string | undefined }> => ({
  pruned: await findPrunedJobs(toExecutor("dashboard", db), tables, id),
  entry: await describeJournalEntry(admin, db, id),
});
