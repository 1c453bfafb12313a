/**
 * What stays of the earlier rounds of a function that restarts. Each round has the limits to itself, and a function may run
 * for ever. So from time to time a run writes the latest chunks and lines again, in place of all earlier rows.
 */
import type { EarlierRow } from "./sql.js";

/** So many bytes stay of the output of earlier rounds, and so many of their log. */
const KEPT_BYTES = 1024 * 1024;
/** What a row counts for beside its texts, so that small rows are few too. */
const ROW_BYTES = 500;

/** The `notes` of the last row of a run that restarts. */
export const RESTARTS = '{"restarts":true}';
/** The `notes` of the last of the rows that replace all earlier ones. It has the lines that stay. */
export const REPLACES = '{"replaces":true}';

/** Whether a restart has followed this row. The worker may have died between the two. */
export const endsRound = ({ notes, isBeforeStart }: EarlierRow): boolean =>
  isBeforeStart && notes === RESTARTS;

/** The rows that were written since earlier ones were last replaced. */
export const addedRows = (rows: readonly EarlierRow[]): readonly EarlierRow[] =>
  rows.slice(rows.findLastIndex(({ notes }) => notes === REPLACES) + 1);

/** Whether all rows are of earlier rounds, and enough of them are new to make it worth replacing them. */
export function shouldReplace(rows: readonly EarlierRow[]): boolean {
  const bytes = addedRows(rows).reduce(
    (sum, { chunks, log }) => sum + ROW_BYTES + Buffer.byteLength(`${chunks}${log}`),
    0,
  );
  return bytes > KEPT_BYTES && rows.every(({ isBeforeStart }) => isBeforeStart);
}

/** Gives the last of these that stay. */
export function latestOf<T>(all: readonly T[], bytesOf: (one: T) => number): T[] {
  let leftBytes = KEPT_BYTES;
  return all.slice(all.findLastIndex((one) => (leftBytes -= bytesOf(one)) < 0) + 1);
}
