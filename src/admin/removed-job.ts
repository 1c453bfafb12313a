/** Reads what is left of a job whose row has been deleted or pruned. */
import { toExecutor } from "../admin-shared/arguments.js";
import { describeJournalEntry } from "../features/journal/admin.js";
import type { AdminScope } from "./scope.js";
import { findPrunedJobs, type PrunedJob } from "./search/search-jobs.js";

export const readRemovedJob = async (
  { admin, db, tables }: AdminScope,
  id: number,
): Promise<{ readonly pruned: readonly PrunedJob[]; readonly entry: string | undefined }> => ({
  pruned: await findPrunedJobs(toExecutor("dashboard", db), tables, id),
  entry: await describeJournalEntry(admin, db, id),
});
