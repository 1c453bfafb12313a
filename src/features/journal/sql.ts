import type { JournalSql } from "../../engine/settle/sql.js";
import { DISPLAY_IDEMPOTENCY_KEY_SQL } from "../../row/states.js";

/**
 * Builds CTEs that write a journal entry for each job that the same statement deletes (ADR 0039).
 *
 * If job ids have been reused, an earlier entry may have the same id. Both are kept: the earlier
 * one moves to a random negative `id`, with its job id in `reused_id`. The primary key cannot be
 * widened, because a migration only adds (ADR 0062).
 *
 * @param deleted The name of a CTE with id, name, idempotency_key and the `columns` of
 * {@link JOURNAL_SQL}.
 * @param worker SQL expression for the worker that ran the jobs.
 */
function journalInsertCtes(deleted: string, worker: string): string {
  const insert = `
    insert into {journal} (id, queue, name, idempotency_key, ordering_key, attempts, created_at, started_at,
      finished_at, outcome, worker, tags, tag_hashes)
    select id, queue, name, ${DISPLAY_IDEMPOTENCY_KEY_SQL}, ordering_key, attempts, created_at, started_at,
      -- A row that is deleted on completion never had finished_at or outcome set.
      coalesce(finished_at, statement_timestamp()), coalesce(outcome, 'done'), ${worker}, tags, tag_hashes
    from ${deleted}`;
  return `
  ${deleted}_entry as (
    ${insert}
    on conflict (id) do update set id = -1 - floor(random() * ${2 ** 52}::float8)::bigint, reused_id = excluded.id
    returning reused_id
  ),
  ${deleted}_later_entry as (
    ${insert}
    where id in (select reused_id from ${deleted}_entry where reused_id is not null)
  )`;
}

/** The SQL that the journal adds to statements that delete jobs. */
export const JOURNAL_SQL: JournalSql = {
  columns:
    "queue, ordering_key, freed_key, attempts, created_at, started_at, finished_at, outcome, locked_by, tags, tag_hashes",
  ctes: journalInsertCtes,
};
