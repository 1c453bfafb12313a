/** Text for a terminal: colours, paragraphs and tables. */
import { inspect } from "node:util";

/** Where the text goes: its width, and whether it has colours. */
export interface Output {
  readonly width: number;
  /** Adds a style to a text, if there are colours. */
  readonly styled: (style: TextStyle, text: string) => string;
}

type TextStyle = "bold" | "dim" | "red" | "yellow" | "cyan";

/** The width of files, pipes and narrow terminals, which wrap lines. */
const WIDTH = 100;

/**
 * Describes an output stream. Node takes care of NO_COLOR, FORCE_COLOR and terminals without
 * colours.
 */
export function outputOf(stream: NodeJS.WriteStream): Output {
  const isColoured = stream.isTTY === true && stream.hasColors();
  return {
    width: Math.max(WIDTH, stream.columns ?? 0),
    styled(style, text) {
      // Not styleText, which checks the standard output even if another stream is written to.
      const [on, off] = inspect.colors[style] ?? [0, 0];
      return isColoured ? `\u001B[${on}m${text}\u001B[${off}m` : text;
    },
  };
}

/**
 * Removes control characters from a text, which a terminal would obey. Line breaks stay, unless
 * `isOneLine`.
 */
export const printable = (text: string, isOneLine = true): string =>
  text.replaceAll(isOneLine ? /\s+/g : /[^\S\n]/g, " ").replaceAll(/[^\P{C}\n]/gu, "\uFFFD");

/** Letters of languages that are written from right to left, such as Hebrew and Arabic. */
const LEFTWARD =
  "\\u0590-\\u08FF\\uFB1D-\\uFDFF\\uFE70-\\uFEFC\\u{10800}-\\u{10FFF}\\u{1E800}-\\u{1EFFF}";
const LEFTWARD_WORD = `[${LEFTWARD}][${LEFTWARD}\\d_-]*`;
/** Leaves out quoted words of a command, which may be copied. */
const LEFTWARD_WORDS = new RegExp(
  `(?<!'[${LEFTWARD}\\d_ -]*)${LEFTWARD_WORD}(?: ${LEFTWARD_WORD})*`,
  "gu",
);

/**
 * Isolates words that are written from right to left (U+2068, U+2069). Otherwise a terminal that
 * supports them would swap the columns between two such words. Other terminals show nothing.
 */
export const isolated = (text: string): string => text.replaceAll(LEFTWARD_WORDS, "\u2068$&\u2069");

/** Joins the parts of an answer, with an empty line between them. A part that is `false` is left out. */
export const paragraphs = (parts: readonly (string | false)[]): string =>
  parts.filter((part) => part !== false).join("\n\n");

/** Wraps a text between words, and puts `indent` before each line but the first. */
export function wrapped(output: Output, text: string, indent = ""): string {
  const lines = [""];
  for (const word of text.split(" ")) {
    const last = lines.at(-1) ?? "";
    if (last !== "" && indent.length + last.length + 1 + word.length > output.width)
      lines.push(word);
    else lines[lines.length - 1] = last === "" ? word : `${last} ${word}`;
  }
  return lines.join(`\n${indent}`);
}

/** A column of a table. */
export interface Column<R> {
  readonly head: string;
  readonly value: (row: R) => string | number;
  /** Whether long texts may be cut if the table is too wide. */
  readonly mayShrink?: boolean;
}

const GAP = "  ";
const NARROWEST = 8;

/** Writes a table with column heads. Numbers are aligned to the right. */
export function table<R>(
  output: Output,
  columns: readonly Column<R>[],
  rows: readonly R[],
): string {
  const cells = rows.map((row) => columns.map(({ value }) => value(row)));
  const texts = cells.map((line) => line.map(cellText));
  const widths = columns.map(({ head }, nth) =>
    Math.max(head.length, ...texts.map((line) => line[nth]?.length ?? 0)),
  );
  shrink(widths, columns, output.width);
  const write = (line: readonly string[], isRight: (nth: number) => boolean): string =>
    line
      .map((text, nth) => {
        const width = widths[nth] ?? 0;
        const fitting = text.length > width ? `${text.slice(0, width - 1)}…` : text;
        return isRight(nth) ? fitting.padStart(width) : fitting.padEnd(width);
      })
      .join(GAP)
      .trimEnd();
  const isNumber = (nth: number): boolean => cells.some((line) => typeof line[nth] === "number");
  const heads = columns.map(({ head }) => head);
  return [
    output.styled("bold", write(heads, isNumber)),
    ...texts.map((line) => write(line, isNumber)),
  ].join("\n");
}

const cellText = (cell: string | number): string =>
  typeof cell === "number" ? cell.toLocaleString("en") : printable(cell);

/** Narrows the widest column that may shrink, again and again, until the table fits. */
function shrink(widths: number[], columns: readonly Column<never>[], width: number): void {
  let tooMuch = widths.reduce((sum, each) => sum + each + GAP.length, -GAP.length) - width;
  for (; tooMuch > 0; tooMuch -= 1) {
    const spare = widths.map((each, nth) => (columns[nth]?.mayShrink === true ? each : 0));
    const widest = Math.max(...spare);
    if (widest <= NARROWEST) return;
    widths[spare.indexOf(widest)] = widest - 1;
  }
}
