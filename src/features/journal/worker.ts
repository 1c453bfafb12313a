import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { expiredRows, IS_PAST_RETENTION } from "../../engine/prune/sql.js";

/** Enables journal entries for jobs that are deleted on completion, and prunes old entries. */
export function createJournalHooks(context: WorkerContext): WorkerFeature {
  const { workerId, tables, settings, retentionPolicy } = context;
  const { keepsJournal, keepJournalMs } = settings.retention;
  const retentionMetadata = retentionPolicy.getHistory;
  if (!keepsJournal) return { settleRules: { retentionMetadata } };
  return {
    settleRules: { journalWorkerId: workerId, retentionMetadata },
    createPrunePasses(pruner) {
      if (keepJournalMs === null) return [];
      const isExpired = IS_PAST_RETENTION;
      const entries = { name: "journal", table: "{journal}", at: "finished_at", isExpired };
      const old = expiredRows(tables, entries, { older_than_ms: keepJournalMs });
      return [pruner.rows(old, (count) => ({ type: "journal.pruned", count }))];
    },
  };
}
