import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { type ExpiredRowQueries, expiredRows, IS_PAST_RETENTION } from "../../engine/prune/sql.js";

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
      const expired = (): ExpiredRowQueries =>
        expiredRows(tables, entries, {
          older_than_ms: retentionPolicy.inherit("journal", keepJournalMs),
        });
      // The period can change while the worker runs. Null, for "keep", matches no entry.
      const old: ExpiredRowQueries = {
        find: (...args) => expired().find(...args),
        remove: (...args) => expired().remove(...args),
      };
      return [pruner.rows(old, (count) => ({ type: "journal.pruned", count }))];
    },
  };
}
