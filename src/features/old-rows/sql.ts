/**
 * Converts the *old rows*: the rows that 0.2.0 has written in its own format (ADR 0048). It writes such rows for as long as
 * it runs beside this release.
 *
 * The release after this one does not run beside 0.2.0. If it requires that no old row is left, it may drop:
 *
 * - This folder, and its uses: the duty among the worker's features, `OLD_ROWS_DUE` in the question of what is due,
 *   the true time and key in `row/states.ts`, the test of `limit_key` in claims, and the check of `doctor`.
 * - The columns `limit_key` and `unshifted_at`, and the code that writes `unshifted_at`.
 * - The indexes `line_idx` and `old_rows_idx`.
 */
import type { Executor } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { DuePiece } from "../../engine/next-due.js";
import { wakeFor } from "../../enqueue/new-job.js";
import { hasEnded, hasLiveLease, hasStatus, isOpen, NEVER } from "../../row/states.js";
import { unshiftedAt } from "../../row/transitions.js";
import { firstWaitEnds, firstWaitIsFor } from "../steps/kinds.js";
import { hasDurableProgress, isOldRow, trueDueAt, trueLimitKey } from "./true-times.js";

/** So many rows are converted in one statement. */
const PAGE = 1_000;

/** The first old rows, open jobs first. Only the index of old rows has this order, so every query plan uses that index. */
const firstOldRows = (most: number): string =>
  `select lease_until from {jobs} where ${isOldRow()} order by finished_at desc, id desc limit ${most}`;

/** SQL for when an old row can be converted: now, or when its lease runs out. Null if there is no old row. */
const NEXT_CONVERSION = `(
  select min(greatest(lease_until, statement_timestamp())) from (${firstOldRows(PAGE)}) as old
)`;

/** The name of the duty. */
export const CONVERT_OLD_ROWS = "convert old rows";

/** An old row is work for any worker, whatever its queues and names. */
export const OLD_ROWS_DUE: DuePiece = {
  ctes: `conversion as materialized (select ${NEXT_CONVERSION} as at)`,
  duty: {
    name: CONVERT_OLD_ROWS,
    hasWork: "(select at <= statement_timestamp() from conversion)",
    laterAt: "(select at from conversion where at > statement_timestamp())",
  },
};

/**
 * Locks a page of old rows, the earliest jobs first, so that the jobs of a limit key become visible in their order.
 *
 * A row under a live lease is left alone: a worker of 0.2.0 counts the running jobs of a limit key by `limit_key`.
 */
const page = (which: string, most: string): string => `
  select id, ${trueDueAt("")} as due_at from {jobs}
  where ${isOldRow()} and ${which} and (${hasLiveLease()}) is not true
  order by finished_at, id limit ${most}
  for no key update skip locked`;

/** What a job waits for that is due at `old.due_at`. 0.2.0 does not store that, and leaves an outdated value of ours. */
const waitsFor = `case
  when not (${hasStatus("queued")} and started_at is not null and old.due_at > statement_timestamp()) then null
  when old.due_at in (${NEVER}, ${firstWaitEnds("job")}) then ${firstWaitIsFor("job")}
  when error_history -> -1 -> 'startedAt' = to_jsonb(started_at) then 'retry'
  else 'snooze'
end`;

const convertText = `
  with open as materialized (${page(isOpen(), `${PAGE}`)}),
  -- Without "is true", a query plan from outdated statistics reads all ended jobs by the index of outcomes.
  ended as materialized (${page(`(${hasEnded()}) is true`, `${PAGE} - (select count(*) from open)`)}),
  converted as (
    update {jobs} as job
    set available_at = old.due_at,
      unshifted_at = ${unshiftedAt("old.due_at")},
      fair_key = ${trueLimitKey("")},
      limit_key = null,
      progress = case when ${hasDurableProgress()} then progress || '{"isDurable": true}' else progress end,
      line_checked_at = case when limit_key is not null or line_checked_at is not null then statement_timestamp() end,
      waits_for = ${waitsFor}
    from (select * from open union all select * from ended) as old
    where job.id = old.id and job.id = any(array(select id from open union all select id from ended))
    returning queue, name, ${isOpen()} as is_open
  )
  select count(*)::int as rows, count(*) filter (where is_open)::int as open,
    ${wakeFor("select queue, name, count(*) as jobs from converted where is_open group by queue, name")} as told
  from converted`;

/** So many old rows are counted at most. */
export const MOST_COUNTED = 100_000;

/** The statements about old rows. */
export interface Conversion {
  /** Whether there are old rows: `none`, only such as workers have `leased`, or `some` to convert. Locks nothing. */
  look(executor: Executor): Promise<"none" | "leased" | "some">;
  /** Converts one page, and notifies idle workers of its open jobs. Waits for no lock. */
  convert(executor: Executor): Promise<{ readonly rows: number; readonly open: number }>;
  /** Counts up to {@link MOST_COUNTED}. */
  count(executor: Executor): Promise<number>;
}

/** Prepares the statements for a set of tables. */
export function conversion(tables: TableNames): Conversion {
  const prepare = (name: string, text: string) => {
    const statement = template(name, text, tables).bind({});
    return async (executor: Executor) => (await executor.run(statement))[0] ?? {};
  };
  const look = prepare(
    "look_for_old_rows",
    `select ${NEXT_CONVERSION} <= statement_timestamp() as is_due`,
  );
  const convert = prepare("convert_old_rows", convertText);
  const count = prepare(
    "count_old_rows",
    `select count(*)::int as rows from (${firstOldRows(MOST_COUNTED)}) as old`,
  );
  return {
    async look(executor) {
      const { is_due: isDue } = await look(executor);
      if (isDue === null) return "none";
      return isDue === true ? "some" : "leased";
    },
    async convert(executor) {
      const { rows, open } = await convert(executor);
      return { rows: Number(rows), open: Number(open) };
    },
    count: async (executor) => Number((await count(executor))["rows"]),
  };
}
