import { describe, expect, test } from "vitest";
import {
  detectTerminal,
  isolateRtlText,
  type Terminal,
  toPrintable,
  wrapText,
} from "../../../src/cli/terminal/output.js";
import { formatTable, type TableColumn } from "../../../src/cli/terminal/table.js";

const output = (width: number): Terminal => ({ width, applyStyle: (_, text) => text });

interface Row {
  readonly name: string;
  readonly count: number;
}
const columns: readonly TableColumn<Row>[] = [
  { header: "name", value: ({ name }) => name, mayShrink: true },
  { header: "count", value: ({ count }) => count },
];

describe("table formatting", () => {
  test("left-aligns strings and right-aligns numbers under their headers", () => {
    const rows = [
      { name: "report", count: 7 },
      { name: "letter to all", count: 1_204 },
    ];
    expect(formatTable(output(100), rows, columns)).toBe(
      ["name           count", "report             7", "letter to all  1,204"].join("\n"),
    );
  });

  test("truncates long cells to fit the terminal, down to a minimum width", () => {
    const rows = [{ name: "x".repeat(200), count: 1 }];
    const widths = (width: number) =>
      formatTable(output(width), rows, columns)
        .split("\n")
        .map((line) => line.length);
    expect(widths(100)).toEqual([100, 100]);
    expect(widths(3)).toEqual([15, 15]);
    expect(formatTable(output(20), rows, columns)).toContain(`${"x".repeat(12)}…  `);
  });

  test("prints one line per row, even if a cell contains line breaks", () => {
    const rows = [{ name: "a\nb\r\n\u001b[2Jc", count: 1 }];
    expect(formatTable(output(100), rows, columns).split("\n")).toHaveLength(2);
  });
});

test("CLI output replaces terminal control characters so the terminal cannot interpret them", () => {
  expect(toPrintable("\u001b[31m\u0007\u202ered\tinvoice")).toBe(
    "\uFFFD[31m\uFFFD\uFFFDred invoice",
  );
  expect(toPrintable("at a\n\u009bat b", false)).toBe("at a\n\uFFFDat b");
  expect(toPrintable("größer 🦉")).toBe("größer 🦉");
});

const PERSIAN = "\u0645\u06CC\u200C\u062E\u0648\u0627\u0647\u0645";
const FAMILY = "👨\u200D👩\u200D👧";
const toTags = (text: string): string =>
  text.replaceAll(/./gs, (letter) => String.fromCodePoint(0xe0000 + letter.charCodeAt(0)));

test.each([
  ["Persian", PERSIAN, 7],
  ["a Persian suffix on a Latin word", "PDF\u200C\u0647\u0627", 5],
  ["a Devanagari half form", "\u0915\u094D\u200D\u0937", 1],
  ["a family", FAMILY, 2],
  ["an emoji with a skin tone and a joiner", "👩🏽\u200D💻", 2],
  ["an emoji with a selector and a joiner", "🏳\uFE0F\u200D🌈", 2],
  ["a symbol as an emoji", "\u2764\uFE0F", 2],
  ["a symbol as text", "\u2764\uFE0E", 1],
  ["a keycap", "1\uFE0F\u20E3", 2],
  ["a country's flag", "🇩🇪", 2],
  ["Scotland's flag", `🏴${toTags("gbsct\x7F")}`, 2],
  ["a variant of a kanji", "葛\u{E0100}城", 4],
  ["a combining accent", "e\u0301", 1],
])("a table prints %s unchanged, and stays aligned", (_, name, width) => {
  const [, row] = formatTable(
    output(100),
    [
      { name, count: 1 },
      { name: "x".repeat(10), count: 1 },
    ],
    columns,
  ).split("\n");
  expect(row).toBe(`${name}${" ".repeat(10 - width)}      1`);
});

test.each([
  ["joiners in a Latin word", "ad\u200Cm\u200Din", "ad\uFFFDm\uFFFDin"],
  ["a joiner after an emoji", "👨\u200Dx", "👨\uFFFDx"],
  ["a zero-width space", "\u0645\u200B\u0645", "\u0645\uFFFD\u0645"],
  ["bidi controls in Persian", "\u0645\u202E\u2067\u061C", "\u0645\uFFFD\uFFFD\uFFFD"],
  ["tags without a flag", `a${toTags("gbsct\x7F")}`, `a${"\uFFFD".repeat(6)}`],
  ["a text hidden in a flag", `🏴${toTags("password\x7F")}`, `🏴${"\uFFFD".repeat(9)}`],
])("CLI output replaces %s", (_, text, expected) => {
  expect(toPrintable(text)).toBe(expected);
});

test.each([
  [FAMILY.repeat(9), `${FAMILY.repeat(3)}… `],
  ["e\u0301".repeat(9), `${"e\u0301".repeat(7)}…`],
])("a table cuts %s between whole characters", (name, expected) => {
  const [, row] = formatTable(output(3), [{ name, count: 1 }], columns).split("\n");
  expect(row).toBe(`${expected}      1`);
});

test("a word with a joiner is isolated as a whole, unless it is quoted", () => {
  expect(isolateRtlText(`${PERSIAN} '${PERSIAN}'`)).toBe(`\u2068${PERSIAN}\u2069 '${PERSIAN}'`);
});

test("CLI output wraps right-to-left names in bidi isolates, so they cannot reorder the surrounding text", () => {
  const [letter, queue] = ["\u05DE\u05DB\u05EA\u05D1 7", "\u0628\u0631\u064A\u062F"];
  expect(isolateRtlText(`a-1  ${letter}  12, ${queue}, b`)).toBe(
    `a-1  \u2068\u05DE\u05DB\u05EA\u05D1\u2069 7  12, \u2068${queue}\u2069, b`,
  );
  expect(isolateRtlText(`resume-queue '${queue} ${queue}'`)).toBe(
    `resume-queue '${queue} ${queue}'`,
  );
  expect(isolateRtlText("größer 🦉 漢")).toBe("größer 🦉 漢");
});

test("wraps text between words, and indents continuation lines", () => {
  expect(wrapText(output(12), "one two three four", "  ")).toBe("one two\n  three four");
  expect(wrapText(output(3), "unbreakable")).toBe("unbreakable");
});

describe("output streams", () => {
  const stream = (isTTY: boolean, hasColors: boolean, columns?: number): NodeJS.WriteStream =>
    ({ isTTY, hasColors: () => hasColors, columns }) as unknown as NodeJS.WriteStream;

  test.each([
    ["a terminal with colours", stream(true, true), "\u001b[1mx\u001b[22m"],
    ["a terminal without colours, as with NO_COLOR", stream(true, false), "x"],
    ["a pipe", stream(false, true), "x"],
  ])("uses ANSI styles only where supported: %s", (_, target, bold) => {
    expect(detectTerminal(target).applyStyle("bold", "x")).toBe(bold);
  });

  test("uses the terminal's width, with a minimum of 100 columns", () => {
    expect(
      [undefined, 80, 140].map((columns) => detectTerminal(stream(true, true, columns)).width),
    ).toEqual([100, 100, 140]);
  });
});
