import { hasStatus } from "../../row/states.js";
import { fenceOfList } from "../fence.js";
import type { Said } from "../said.js";

/** The ways in which jobs are settled; `settle-jobs.ts` says what each does. */
export const WAYS = ["complete", "remove", "discard", "wait", "restart", "leave", "end"] as const;
export type SettleWay = (typeof WAYS)[number];

/**
 * What became of an item that this statement did not settle as it was told:
 * `busy` locked by somebody, try again · `settled` already ended at this lease
 * version, as after a lost answer · `gone` no such row · `lost` another's now ·
 * `cancelled` settled so, since somebody had asked for it · `was_cancelled` the same, before · `failed` settled so, now
 * or before, since no worker could read its payload.
 */
export type SettleAnswer =
  | "busy"
  | "settled"
  | "gone"
  | "lost"
  | "cancelled"
  | "failed"
  | "was_cancelled";

/** What a row says that has ended at the item's version. */
const alreadyEnded: Readonly<Record<SettleWay, string>> = {
  complete: "'settled'",
  remove: "'settled'",
  discard: "'busy'",
  wait: "case job.status when 'cancelled' then 'was_cancelled' else 'settled' end",
  restart: "case job.status when 'cancelled' then 'was_cancelled' else 'settled' end",
  leave:
    "case job.status when 'cancelled' then 'was_cancelled' when 'failed' then 'failed' else 'settled' end",
  end: `case when ${hasStatus("cancelled", "job.")} then 'was_cancelled' else 'settled' end`,
};

/** Tells which items of one way were not settled, and why. */
export const unsettled = (way: SettleWay): string => `
  select item.id, coalesce((
    select case
      -- Null after a requeue, which has cleared started_at of an attempt that had ended.
      when not is_own then 'lost'
      when not ${hasStatus("running", "job.")} then ${alreadyEnded[way]}
      when is_own then 'busy'
      else 'lost'
    end from (select status, ${fenceOfList(way)} as is_own from {jobs} where id = item.id) as job
  ), 'gone') as answer
  from unnest($${way}_ids::text::bigint[]) as item(id)
  -- Mostly all of them are settled, and nobody has to look which.
  where (select count(*) from ${way}_job) < $${way}_count::int
    and item.id not in (select id from ${way}_job)`;

/** Reads which items were not settled, and why, from what a statement says that settles. */
export function readUnsettled(rows: readonly Said[]): Map<number, SettleAnswer> {
  return new Map(
    rows
      .filter(([, about]) => about === "unsettled")
      .map(([, , id, answer]) => [Number(id), answer as SettleAnswer]),
  );
}
