/**
 * What the statements have in common that runs share: a list of attempts, the fence of each, and an answer for each.
 *
 * Invariant: a step is written by the attempt that holds the job, or not at all. The row of the job is locked
 * until the step is committed, so no other worker can take the job in between. Each item passes its own fence.
 */
import type { Row } from "../../db/executor.js";
import { type Answers, LOCKED, MOST_ITEMS, NO_ROOM } from "../../db/gathering.js";
import { integerList, type Values } from "../../db/statement.js";
import { type Attempt, fenceOf } from "../../row/fence.js";
import { hasLiveLease, hasStatus } from "../../row/states.js";
import { childCount, IS_OPEN_WAIT } from "../../row/steps.js";

/** What one run adds to a shared statement. */
export interface OfAttempt {
  readonly attempt: Attempt;
}

/**
 * SQL for the part `item`: a row for each attempt, with `nth` and `job_id`. {@link itemValues} gives its values.
 *
 * @param columns The types of further columns, by their names. Each comes as a list, in the parameter of its name.
 * @param most SQL for how many items the statement takes. The others are left without an answer.
 */
export function items(columns: Readonly<Record<string, string>>, most?: string): string {
  const all = { job_id: "bigint", version: "int", claimed_us: "float8", ...columns };
  const lists = Object.entries(all).map(([name, type]) => `$${name}::text::${type}[]`);
  return `
  item as materialized (
    select * from unnest(${lists.join(", ")}) with ordinality as item(${Object.keys(all).join(", ")}, nth)
    ${most === undefined ? "" : `where nth <= (${most})`}
  )`;
}

export const itemValues = (given: readonly OfAttempt[]): Values => ({
  job_id: integerList(given.map(({ attempt }) => attempt.id)),
  version: integerList(given.map(({ attempt }) => attempt.leaseVersion)),
  claimed_us: integerList(given.map(({ attempt }) => attempt.claimedUs)),
});

/**
 * SQL for how many items fit a statement that reads steps: each one before which less than `most` has come together.
 * The steps of the other items are not read, and neither are those of the last one.
 *
 * @param size SQL for the size of the row `step`.
 * @param counts SQL for whether that row counts.
 */
export const itemsThatFit = (most: number, size: string, counts = "true"): string => `
  with recursive fitting as (
    select 1 as nth, 0::bigint as before
    union all
    select nth + 1, before + (
      select coalesce(sum(${size}), 0) from {steps} as step
      where job_id = (select $job_id::text::bigint[])[nth] and ${counts}
    )
    from fitting where before < ${most} and nth < (select cardinality($job_id::text::bigint[]))
  )
  select max(nth) from fitting where before < ${most}`;

/** SQL for how many items fit a statement that reads their open waits: each may bring a message, or many children. */
export const FITTING_WAITS = itemsThatFit(
  MOST_ITEMS,
  `coalesce(${childCount("step")}, 1)`,
  IS_OPEN_WAIT,
);

/** SQL for whether the row at hand of the jobs table still stands at the claim of `item`. */
export const IS_OF_ITEM = `id = item.job_id and ${fenceOf("item.version", "item.claimed_us")}`;

const isHeld = `${IS_OF_ITEM} and ${hasStatus("running")} and ${hasLiveLease()}`;

/**
 * SQL for the parts that lock the jobs of `item`. `held` has the items that may write, with `created_at` and
 * `is_cancelled` of their jobs. `tried` has all items, each with its `answer`: null if it is held.
 *
 * A locked row is skipped, or it would hold up all other jobs.
 */
export const HELD = `
  tried as materialized (
    select item.*, job.*,
      -- A scalar subquery with a limit: "exists" may be planned as a hash of the whole table.
      case when job.created_at is null then coalesce((select 'locked' from {jobs} where ${isHeld} limit 1), 'lost') end as answer
    from item left join lateral (
      select created_at, cancel_requested_at is not null as is_cancelled, attempts > 1 or expired_leases > 0 as has_failures
      from {jobs} where ${isHeld}
      for no key update skip locked
    ) as job on true
  ),
  held as not materialized (select * from tried where answer is null)`;

/** SQL for the part that gives held jobs all their attempts again, since these count what fails without any progress. */
export const progressed = (hasProgress = "true"): string => `
  progressed as (
    update {jobs} as job
    set attempts = 1, expired_leases = 0
    where id = any(array(select job_id from held where has_failures and ${hasProgress}))
  )`;

/**
 * Reads the answer for each item from rows with `nth` and `answer`. It is undefined if the attempt does not hold its
 * job any more.
 *
 * @param read Gets the rows of one item.
 */
export function readAnswers<Answer>(
  count: number,
  rows: readonly Row[],
  read: (rows: readonly [Row, ...Row[]]) => Answer,
): Answers<Answer | undefined> {
  const byItem = Array.from({ length: count }, (): Row[] => []);
  for (const row of rows) byItem[Number(row["nth"]) - 1]?.push(row);
  return byItem.map((own) => {
    if (own[0] === undefined) return NO_ROOM;
    if (own[0]["answer"] === "locked") return LOCKED;
    return own[0]["answer"] === "lost" ? undefined : read(own as [Row, ...Row[]]);
  });
}
