import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import { IS_LONG_AGO, oldRows } from "../../engine/prune/sql.js";

/** Has an entry written for each job that is deleted when it is done, and deletes the old entries. */
export function journalWorker({ workerId, tables, settings }: WorkerContext): WorkerFeature {
  const { keepsJournal, journalMs } = settings.retention;
  if (!keepsJournal) return {};
  return {
    settleRules: { journalWorker: workerId },
    prunes(pruner) {
      if (journalMs === null) return [];
      const entries = {
        name: "journal",
        table: "{journal}",
        at: "finished_at",
        isOld: IS_LONG_AGO,
      };
      const old = oldRows(tables, entries, { older_than_ms: journalMs });
      return [pruner.rows(old, (count) => ({ type: "journal.pruned", count }))];
    },
  };
}
