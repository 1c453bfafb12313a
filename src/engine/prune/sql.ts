import type { Executor, Value } from "../../db/executor.js";
import { integerList, type Template, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { awaitsFollowUp } from "../../features/follow-ups/cancelled-sql.js";
import { journaledColumns, writeJournal } from "../../features/journal/sql.js";
import { isHolder } from "../../row/states.js";
import type { JobOutcome } from "../../row/types.js";

/** A row that is old enough to be deleted, and its place in the order of age. */
export interface OldRow {
  readonly id: number;
  /** Microseconds since 1970 on the server's clock. */
  readonly atUs: number;
}

/** Finds and deletes old rows of one kind. */
export interface OldRows {
  /** The oldest rows after a place, or from the start if that is null. Locks nothing. */
  find(executor: Executor, after: OldRow | null, limit: number): Promise<readonly OldRow[]>;
  /**
   * Deletes the rows that are still old and not locked.
   *
   * @returns How many were deleted.
   */
  remove(executor: Executor, ids: readonly number[]): Promise<number>;
}

interface Kind {
  readonly name: string;
  readonly table: string;
  readonly at: string;
  readonly isOld: string;
  /**
   * SQL: which of the old rows may go. Only the delete asks: the search is to read nothing but the
   * index. Otherwise the plan may be to sort all old rows.
   */
  readonly mayGo?: string;
  /** Whether the rows are jobs that move to the journal. */
  readonly keepsJournal?: boolean;
}

/**
 * Each search begins where the last one ended, since deleted rows leave dead index entries behind.
 */
const findText = ({ table, at, isOld }: Kind): string => `
  select id, round(date_part('epoch', greatest(${at}, 'epoch')) * 1000000)::bigint as at_us
  from ${table}
  where ${isOld}
    and (${at}, id) > (coalesce('epoch'::timestamptz + $after_us::bigint * interval '1 microsecond', '-infinity'), $after_id::bigint)
  order by ${at}, id limit $limit::int`;

const removeText = ({ table, isOld, mayGo = "true" }: Kind): string => `
  delete from ${table} where id = any(array(
    select row.id from unnest($ids::text::bigint[]) as old(id)
    -- Lateral: otherwise the plan may not use the ids, if the statistics are wrong.
    cross join lateral (
      select id from ${table} as candidate
      -- Checked again, since an operator may have requeued the job meanwhile.
      where id = old.id and ${isOld} and ${mayGo}
      for update skip locked
    ) as row
  ))
  returning id`;

const moveText = (kind: Kind): string => `
  with deleted as (${removeText(kind)}, name, idempotency_key, ${journaledColumns}),
  ${writeJournal("deleted", "locked_by")}
  select id from deleted`;

function oldRows(kind: Kind, tables: TableNames, values: Readonly<Record<string, Value>>): OldRows {
  const find = template(`find_old_${kind.name}`, findText(kind), tables);
  const remove =
    kind.keepsJournal === true
      ? template(`prune_${kind.name}_to_journal`, moveText(kind), tables)
      : template(`prune_${kind.name}`, removeText(kind), tables);
  return {
    async find(executor, after, limit) {
      const rows = await executor.run(
        find.bind({ ...values, after_us: after?.atUs ?? null, after_id: after?.id ?? 0, limit }),
      );
      return rows.map((row) => ({ id: Number(row["id"]), atUs: Number(row["at_us"]) }));
    },
    async remove(executor, ids) {
      const rows = await executor.run(remove.bind({ ...values, ids: integerList(ids) }));
      return rows.length;
    },
  };
}

const isLongAgo =
  "finished_at <= statement_timestamp() - $older_than_ms::float8 * interval '1 millisecond'";
const hasEndedLongAgo = `outcome = $outcome::text and ${isLongAgo}`;

/** A job stays while it holds its ordering key, and until it has its follow-up. */
const isNotNeeded = `(${isHolder()}) is not true and (${awaitsFollowUp("candidate")}) is not true`;

/** Jobs that ended with one outcome, longer ago than `olderThanMs`; not those that a step has enqueued. */
export const oldJobs = (
  tables: TableNames,
  outcome: JobOutcome,
  olderThanMs: number,
  keepsJournal = false,
): OldRows =>
  oldRows(
    {
      name: "jobs",
      table: "{jobs}",
      at: "finished_at",
      isOld: hasEndedLongAgo,
      mayGo: `parent_id is null and ${isNotNeeded}`,
      keepsJournal,
    },
    tables,
    { outcome, older_than_ms: olderThanMs },
  );

/**
 * The jobs that a step has enqueued, once that has stored how they ended.
 *
 * A job that was requeued after its step had failed stays as long as the step. Otherwise a requeue of the parent would
 * find nothing of it, and enqueue it again.
 */
export const oldChildren = (
  tables: TableNames,
  outcome: JobOutcome,
  olderThanMs: number,
  keepsJournal = false,
): OldRows =>
  oldRows(
    {
      name: "children",
      table: "{jobs}",
      at: "finished_at",
      isOld: hasEndedLongAgo,
      mayGo: `parent_id is not null and ${isNotNeeded}
        and (
          select id from {steps} as step
          where step.id = parent_id and (step.position is null or (step.has_failed and step.ended_at < finished_at)) limit 1
        ) is null`,
      keepsJournal,
    },
    tables,
    { outcome, older_than_ms: olderThanMs },
  );

/** Processed keys that have expired. Nothing uses them any more. */
export const oldProcessedKeys = (tables: TableNames): OldRows =>
  oldRows(
    {
      name: "processed_keys",
      table: "{processedKeys}",
      at: "expires_at",
      isOld: "expires_at <= statement_timestamp()",
    },
    tables,
    {},
  );

/** Entries of the journal whose jobs ended longer ago than `olderThanMs`. */
export const oldJournalEntries = (tables: TableNames, olderThanMs: number): OldRows =>
  oldRows({ name: "journal", table: "{journal}", at: "finished_at", isOld: isLongAgo }, tables, {
    older_than_ms: olderThanMs,
  });

/** Names come quoted, and with their schema: no session of ours has a search path. Partitions repeat what their table says. */
const REFERENCES = `
  select string_agg(
    'not exists (select from ' || conrelid::regclass || ' as holder where holder.' || quote_ident(attname) || ' = old.id)',
    ' and ' order by con.oid
  ) as conditions
  from pg_catalog.pg_constraint as con join pg_catalog.pg_attribute on attrelid = conrelid and attnum = conkey[1]
  where contype = 'f' and confrelid = '{jobs}'::regclass and confdeltype in ('a', 'r')
    and cardinality(conkey) = 1 and conparentid = 0`;

/**
 * Leaves out the jobs that a row of the app refers to by a foreign key that holds them. Locks nothing.
 *
 * To try to delete them would be an error in the server's log for each.
 */
export function unreferencedJobs(
  tables: TableNames,
): (executor: Executor, ids: readonly number[]) => Promise<readonly number[]> {
  const references = template("find_references", REFERENCES, tables);
  let conditions = "";
  let versions = 0;
  let unreferenced: Template | undefined;
  return async (executor, ids) => {
    const [row] = await executor.run(references.bind({}));
    const found = row?.["conditions"];
    if (typeof found !== "string") return ids;
    // The app may have another foreign key since; a name stands for one text.
    if (unreferenced === undefined || found !== conditions) {
      conditions = found;
      versions += 1;
      const text = `select id from unnest($ids::text::bigint[]) as old(id) where ${conditions}`;
      unreferenced = template(`find_unreferenced_jobs_${versions}`, text, tables);
    }
    const rows = await executor.run(unreferenced.bind({ ids: integerList(ids) }));
    return rows.map(({ id }) => Number(id));
  };
}
