import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { microsecondsOf } from "../fence.js";
import { template } from "../template.js";

/**
 * A rate limit is about the calls of handlers, and a claimed job may wait for a slot. So the starts of
 * a claim are *pending*: they count as if they happened right now, until their worker confirms that
 * it has called the handlers. From then on they count from that confirmation, which also removes the starts of
 * jobs that were given back.
 *
 * `starts` has the time of the claim for each of them, as workers of 0.2.0 expect.
 * `pending_starts` names that time, and says until when the handlers may be called.
 */

/** A worker gives a job back if it could not call its handler for so long after the claim. A dead worker's starts are pending for as long. */
export const CALL_WITHIN_MS = 5_000;

/** SQL for the time of the statement, in microseconds since 1970. A claim tells its worker the same number. */
export const NOW_US = microsecondsOf("statement_timestamp()");

/** SQL for the starts of a row of the limits table: `at` as it is stored, and `counts_from`. */
export const startsOf = (row: string): string => `
  select at, greatest(at, least(${NOW_US}, coalesce((${row}.pending_starts ->> at::text)::bigint, at))) as counts_from
  from (select jsonb_array_elements_text(${row}.starts)::bigint as at) as start`;

/**
 * SQL for `pending_starts` after a claim that has started jobs. The time to call their handlers begins when the
 * claim ends, since a scan may take long.
 *
 * @param recent A table of the earlier starts that still count.
 */
export const pendingAfterClaim = (recent: string): string => `(
  select coalesce(jsonb_object_agg(key, value), '{}') from jsonb_each(pending_starts)
  where key::bigint in (select at from ${recent})
) || jsonb_build_object(${NOW_US}::text, ${microsecondsOf("clock_timestamp()")} + ${CALL_WITHIN_MS * 1_000})`;

const CONFIRM = `
  update {limits} set pending_starts = pending_starts - array(select jsonb_object_keys($unused::text::jsonb)), starts = (
    select coalesce(jsonb_agg(case when unused is null then at::bigint else ${NOW_US} end), '[]')
    from (
      select at, row_number() over (partition by at) as nth,
        case when pending_starts -> at is not null then ((select $unused::text::jsonb) ->> at)::int end as unused
      from jsonb_array_elements_text(starts) as stored (at)
    ) as start
    where nth > coalesce(unused, 0)
  )
  -- The worker's claims and outcomes must not wait behind a row that somebody has locked.
  where queue = (select queue from {limits} where queue = $queue::text for no key update skip locked)
  returning queue`;

/** What has become of the starts of a claim. */
export interface Confirmation {
  /** The time of the claim on the server. */
  readonly claimUs: number;
  /** For how many of its jobs no handler is called. These starts are removed. */
  readonly unused: number;
}

/**
 * Confirms the starts of claims.
 *
 * @returns False if the queue's row is locked. Then the confirmation has to be sent again.
 */
export type ConfirmStarts = (
  executor: Executor,
  queue: string,
  claims: readonly Confirmation[],
) => Promise<boolean>;

/** Prepares the statement for a set of tables. */
export function confirmStarts(tables: TableNames): ConfirmStarts {
  const prepared = template("confirm_starts", CONFIRM, tables);
  return async (executor, queue, claims) => {
    const byClaim = Object.fromEntries(claims.map(({ claimUs, unused }) => [claimUs, unused]));
    const rows = await executor.run(prepared.bind({ queue, unused: JSON.stringify(byClaim) }));
    return rows.length > 0;
  };
}
