/** Terminal formatting: colours and paragraphs. */
import process from "node:process";
import { inspect } from "node:util";
import { replaceControls } from "./characters.js";

/** The width and colour support of an output stream. */
export interface Terminal {
  readonly width: number;
  /** True for a file or a pipe, where long lines do not wrap. */
  readonly isPiped?: boolean;
  /** Applies an ANSI style, if the stream supports colours. */
  readonly applyStyle: (style: TextStyle, text: string) => string;
}

type TextStyle = "bold" | "dim" | "red" | "yellow" | "cyan";

/** The output width for files and pipes, and the minimum for terminals. */
const MIN_OUTPUT_WIDTH = 100;

/**
 * Detects a stream's width and colour support. Node handles NO_COLOR, FORCE_COLOR and monochrome
 * terminals.
 */
export function detectTerminal(stream: NodeJS.WriteStream): Terminal {
  const isColoured = stream.isTTY === true && stream.hasColors();
  return {
    width: Math.max(MIN_OUTPUT_WIDTH, stream.columns ?? 0),
    isPiped: stream.isTTY !== true,
    applyStyle(style, text) {
      // Avoid `util.styleText`, which checks stdout's colour support even for another stream.
      const [on, off] = inspect.colors[style] ?? [0, 0];
      return isColoured ? `\u001B[${on}m${text}\u001B[${off}m` : text;
    },
  };
}

/** Makes room for a table of payloads or errors. A terminal narrower than `minWidth` wraps it. */
export const widen = (output: Terminal, minWidth = 0): Terminal => ({
  ...output,
  width: Math.max(output.width, output.isPiped === true ? 300 : minWidth),
});

/**
 * Replaces control characters, which a terminal would interpret. Line breaks are kept unless
 * `isOneLine` is true.
 */
export const toPrintable = (text: string, isOneLine = true): string =>
  replaceControls(text.replaceAll(isOneLine ? /\s+/g : /[^\S\n]/g, " "));

/** The Unicode ranges of right-to-left scripts, such as Hebrew and Arabic. */
const RTL_CHARACTERS =
  "\\u0590-\\u08FF\\uFB1D-\\uFDFF\\uFE70-\\uFEFC\\u{10800}-\\u{10FFF}\\u{1E800}-\\u{1EFFF}";
/** Includes the joiners, since the halves of a word would change places if each were isolated. */
const RTL_WORD_CHARACTERS = `${RTL_CHARACTERS}\\u200C-\\u200D\\d_\\-`;
const RTL_WORD_PATTERN = `[${RTL_CHARACTERS}][${RTL_WORD_CHARACTERS}]*`;
/** Matches runs of right-to-left words, except in quoted shell arguments, which users may copy. */
const RTL_PHRASE_PATTERN = new RegExp(
  `(?<!'[${RTL_WORD_CHARACTERS} ]*)${RTL_WORD_PATTERN}(?: ${RTL_WORD_PATTERN})*`,
  "gu",
);

/**
 * Wraps right-to-left words in Unicode isolates (U+2068, U+2069). Otherwise a terminal with
 * bidirectional support would reorder the columns between two such words. Other terminals ignore
 * the isolates. The lines that show a job's data are left alone, since users copy them.
 */
export const isolateRtlText = (text: string): string =>
  text.replaceAll(/^(?! {2}(?:payload|context|result) {2}).+/gm, (line) =>
    line.replaceAll(RTL_PHRASE_PATTERN, "\u2068$&\u2069"),
  );

/** Joins paragraphs with blank lines, skipping entries that are `false`. */
export const joinParagraphs = (parts: readonly (string | false)[]): string =>
  parts.filter((part) => part !== false).join("\n\n");

/** Word-wraps text to the output width, indenting every line but the first. */
export function wrapText(output: Terminal, text: string, indent = ""): string {
  const lines = [""];
  for (const word of text.split(" ")) {
    const last = lines.at(-1) ?? "";
    if (last !== "" && indent.length + last.length + 1 + word.length > output.width)
      lines.push(word);
    else lines[lines.length - 1] = last === "" ? word : `${last} ${word}`;
  }
  return lines.join(`\n${indent}`);
}

export const announceStart = (database: string | undefined): boolean =>
  process.stderr.write(
    `Worker started${database === undefined ? "" : ` on the database ${toPrintable(database)}`}.\n`,
  );
