import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { oldJournalEntries } from "../../engine/prune/sql.js";

/** Has an entry written for each job that is deleted when it is done, and deletes the old entries. */
export function journalWorker({ workerId, tables, settings }: WorkerContext): WorkerFeature {
  const { keepsJournal, journalMs } = settings.retention;
  if (!keepsJournal) return {};
  return {
    settleRules: { journalWorker: workerId },
    prunes(pruner) {
      if (journalMs === null) return [];
      const old = oldJournalEntries(tables, journalMs);
      return [pruner.rows(old, (count) => ({ type: "journal.pruned", count }))];
    },
  };
}
