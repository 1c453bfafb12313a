/** Chooses the rows that a long timeline shows. */
import {
  barsEndMs,
  barsStartMs,
  type StatusStyle,
  type TimelineRow,
} from "../../operator/job/timeline.js";

/** Consecutive timeline rows that are collapsed into one line. */
export interface CollapsedRows {
  readonly rows: readonly TimelineRow[];
  /** The 1-based index of the first collapsed row. */
  readonly first: number;
}

export type TimelineEntry = TimelineRow | CollapsedRows;

/** Timelines with at most this many rows are shown in full. */
const MAX_UNCOLLAPSED_ROWS = 60;
/** How many rows of each kind stay visible in a long timeline. */
const MAX_ROWS_SHOWN = { first: 8, last: 12, notDone: 30, slowest: 3, requested: 100 };

/**
 * Hides rows of a long timeline, keeping the first, last, slowest and unsuccessful ones.
 *
 * @param requested More rows to keep. `from` is the 1-based index of a hidden range that the user
 * expanded. `ids` are the rows that are open or on screen.
 */
export function collapseRows(
  rows: readonly TimelineRow[],
  requested: { readonly from: number; readonly ids: readonly string[] },
): readonly TimelineEntry[] {
  if (rows.length <= MAX_UNCOLLAPSED_ROWS) return rows;
  const lengths = new Map(rows.map((row) => [row, barsEndMs(row.bars) - barsStartMs(row.bars)]));
  const slowest = rows.toSorted((a, b) => (lengths.get(b) ?? 0) - (lengths.get(a) ?? 0));
  const expanded = requested.from >= 1 ? rows.slice(requested.from - 1) : [];
  const latestWithTone = (...tones: readonly StatusStyle[]): readonly TimelineRow[] =>
    rows.filter(({ tone }) => tones.includes(tone)).slice(-MAX_ROWS_SHOWN.notDone);
  const shown = new Set([
    ...rows.slice(0, MAX_ROWS_SHOWN.first),
    ...rows.slice(-MAX_ROWS_SHOWN.last),
    ...rows.filter(({ errors }) => errors.length > 0),
    ...latestWithTone("failed", "running"),
    ...latestWithTone("caught", "waiting"),
    ...slowest.slice(0, MAX_ROWS_SHOWN.slowest),
    ...expanded.slice(0, MAX_ROWS_SHOWN.requested),
    ...rows.filter(({ id }) => requested.ids.includes(id)).slice(0, MAX_ROWS_SHOWN.requested),
  ]);
  const entries: (TimelineRow | { rows: TimelineRow[]; first: number })[] = [];
  for (const [index, row] of rows.entries()) {
    const last = entries.at(-1);
    if (shown.has(row)) entries.push(row);
    else if (last !== undefined && "rows" in last) last.rows.push(row);
    else entries.push({ rows: [row], first: index + 1 });
  }
  return entries.flatMap<TimelineEntry>((entry) =>
    "rows" in entry && entry.rows.length === 1 ? entry.rows : entry,
  );
}
