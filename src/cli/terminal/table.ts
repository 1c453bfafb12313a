/** Lays out tables. string-width is slow to load, so only the commands that print one import this. */
import stringWidth from "string-width";
import { type Terminal, toPrintable } from "./output.js";

export interface TableColumn<R> {
  readonly header: string;
  readonly value: (row: R) => string | number;
  /** Whether the column's values may be truncated if the table is too wide. */
  readonly mayShrink?: boolean;
}

const COLUMN_GAP = "  ";
const MIN_COLUMN_WIDTH = 8;

/** Formats a table with a header row. Numeric columns are right-aligned. */
export function formatTable<R>(
  output: Terminal,
  rows: readonly R[],
  columns: readonly TableColumn<R>[],
): string {
  const cells = rows.map((row) => columns.map(({ value }) => value(row)));
  const texts = cells.map((line) => line.map(formatCell));
  const widths = columns.map(({ header }, index) =>
    Math.max(header.length, ...texts.map((line) => stringWidth(line[index] ?? ""))),
  );
  fitColumns(widths, columns, output.width);
  const isNumber = (index: number): boolean =>
    cells.some((line) => typeof line[index] === "number");
  const formatRow = (line: readonly string[]): string =>
    line
      .map((text, index) => {
        const width = widths[index] ?? 0;
        const fitting = truncate(text, width);
        const padding = " ".repeat(width - stringWidth(fitting));
        return isNumber(index) ? padding + fitting : fitting + padding;
      })
      .join(COLUMN_GAP)
      .trimEnd();
  const headers = columns.map(({ header }) => header);
  return [output.applyStyle("bold", formatRow(headers)), ...texts.map(formatRow)].join("\n");
}

const formatCell = (cell: string | number): string =>
  typeof cell === "number" ? cell.toLocaleString("en") : toPrintable(cell);

/** Repeatedly narrows the widest shrinkable column until the table fits. */
function fitColumns(widths: number[], columns: readonly TableColumn<never>[], width: number): void {
  let excess =
    widths.reduce((sum, each) => sum + each + COLUMN_GAP.length, -COLUMN_GAP.length) - width;
  for (; excess > 0; excess -= 1) {
    const shrinkable = widths.map((each, index) => (columns[index]?.mayShrink === true ? each : 0));
    const widest = Math.max(...shrinkable);
    if (widest <= MIN_COLUMN_WIDTH) return;
    widths[shrinkable.indexOf(widest)] = widest - 1;
  }
}

/** Shortens text to `width` columns, without splitting an emoji or a letter from its accents. */
function truncate(text: string, width: number): string {
  if (stringWidth(text) <= width) return text;
  let used = 0;
  for (const { segment, index } of new Intl.Segmenter().segment(text)) {
    used += stringWidth(segment);
    if (used >= width) return `${text.slice(0, index)}…`;
  }
  return text;
}
