import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import process from "node:process";
import fc from "fast-check";
import { afterAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { Target } from "../../../src/cli/database/target.js";
import {
  type EnvVariables,
  layerVariables,
  readEnvFile,
} from "../../../src/cli/project/env-files.js";

const URL = "postgres://app:secret@db.example/app?application_name=a";

const file = join(mkdtempSync(join(tmpdir(), "env-file-")), ".env");
afterAll(() => rmSync(dirname(file), { recursive: true }));

function parseEnvFile(bytes: Uint8Array): EnvVariables {
  writeFileSync(file, bytes);
  return readEnvFile(file);
}

const ENCODINGS: readonly ((text: string) => Uint8Array)[] = [
  (text) => Buffer.from(text),
  (text) => Buffer.from(`\uFEFF${text}`),
  (text) => Buffer.from(`\uFEFF${text}`, "utf16le"),
  (text) => Buffer.from(`\uFEFF${text}`, "utf16le").swap16(),
];

test("parses an env file regardless of encoding, line endings, quoting and whitespace", () => {
  const space = fc.constantFrom("", " ", "\t", " \u00A0");
  const filler = fc.constantFrom("", "   ", "# A=1", "  # it's here", "[section]", "LONELY");
  const variable = fc.record({
    name: fc.constantFrom("DATABASE_URL", "PGSSLMODE", "a.b-c"),
    value: fc.constantFrom(URL, "", "a b", "grüße=1", String.raw`C:\app`),
    before: fc.array(filler, { maxLength: 2 }),
    spaces: fc.tuple(space, space, space, space),
    word: fc.constantFrom("", "export "),
    quote: fc.constantFrom("", '"', "'", "`"),
    comment: fc.constantFrom("", " # why"),
  });
  const property = fc.property(
    fc.array(variable, { maxLength: 4 }),
    fc.constantFrom("\n", "\r\n", "\r"),
    fc.constantFrom(...ENCODINGS),
    (variables, lineEnd, encode) => {
      const lines = variables.flatMap(
        ({ name, value, before, spaces: [a, b, c, d], word, quote, comment }) => [
          ...before,
          `${a}${word}${name}${b}=${c}${quote}${value}${quote}${d}${comment}`,
        ],
      );
      expect(parseEnvFile(encode(lines.join(lineEnd)))).toEqual(
        Object.fromEntries(variables.map(({ name, value }) => [name, value])),
      );
    },
  );
  fc.assert(property, { numRuns: 500 });
});

test.each([
  ['A="x # y"', { A: "x # y" }],
  ['A="one\nB=two"\nC=3', { A: "one\nB=two", C: "3" }],
  [String.raw`A="one\ntwo"`, { A: "one\ntwo" }],
  [String.raw`A='one\ntwo'`, { A: String.raw`one\ntwo` }],
  ['A="open\nB="closed"', { A: '"open', B: "closed" }],
  [String.raw`A="a\r\nb"`, { A: "a\r\nb" }],
  [String.raw`A="C:\reports"`, { A: "C:\reports" }],
  [String.raw`A='C:\reports'`, { A: String.raw`C:\reports` }],
  [String.raw`A=C:\reports`, { A: String.raw`C:\reports` }],
  [String.raw`A='a\r\nb'`, { A: String.raw`a\r\nb` }],
  ["A=`a\\r\\nb`", { A: String.raw`a\r\nb` }],
  [String.raw`A=a\r\nb`, { A: String.raw`a\r\nb` }],
  [String.raw`A="\t\\\"\u0041"`, { A: String.raw`\t\\\"\u0041` }],
  [String.raw`A="{"a": "b\n"}" # why`, { A: '{"a": "b\n"}' }],
  ["A='it's'", { A: "it's" }],
  ['A="', { A: '"' }],
  ['A=\n  "b"', { A: "b" }],
  ["A: 1", { A: "1" }],
  ['A="mail:\n  key\n=="\nB=1', { A: "mail:\n  key\n==", B: "1" }],
  ['A=1\nB="x\nA:\ny"', { A: "1", B: "x\nA:\ny" }],
])("parses the env file %j into the variables %j", (text, expected) => {
  expect(parseEnvFile(Buffer.from(text))).toEqual(expected);
});

test.each(["Database:\nB=2", "Database:\r\nB=2", "Database\n========", "export B \n\n =2"])(
  "refuses %j, where dotenv would join two lines",
  (text) => {
    expect(() => parseEnvFile(Buffer.from(`A=1\n${text}`))).toThrow(
      `${file}: line 2 has a name without a value.`,
    );
  },
);

test.each([
  ["$B-${B}", "b-b"],
  ["$SHELL_WINS", "shell"],
  ["$CHAIN", "b!"],
  ["${UNSET:-c} ${B:-c}", "c b"],
  ["pa$sword ${UNSET} $constructor", "pa$sword  $constructor"],
  [String.raw`\$B`, "$B"],
  ["${A:-itself}", "itself"],
  ["${UNSET:-${B}} ${B:-${CHAIN}}", "b b"],
  ["${UNSET-${OTHER:-$B/c}}/d", "b/c/d"],
  ["${UNSET:-${OTHER}}", ""],
  ["${UNSET:-{}} ${B:-{}}", "{} b"],
  ["${B:+?key=${B}}${UNSET:+c}", "?key=b"],
  ["pa$$B $$ $${B} ${UNSET:-pa$$word}", "pa$$B $$ $b pa$$word"],
  ["} ${UNSET:-$B", "} ${UNSET:-b"],
])("expands %j to %j", (value, expected) => {
  const files = [
    { A: "old", B: "b", SHELL_WINS: "file" },
    { A: value, CHAIN: "$B!" },
  ];
  expect(layerVariables(files, { SHELL_WINS: "shell" })["A"]).toBe(expected);
});

test("a default that is not used does not affect the variables to which it refers", () => {
  expect(layerVariables([{ A: "${C:-$B}", B: "$A", C: "c" }], {})).toEqual({
    A: "c",
    B: "c",
    C: "c",
  });
});

test("expands references at any depth, and never expands a result again", () => {
  const shell: Record<string, string> = { SET: "a", EMPTY: "", PASSWORD: "$SET}${SET:-" };
  const name = fc.constantFrom(...Object.keys(shell), "UNSET");
  const literal = fc.constantFrom("/b", ":-", "+", "-", " ", "\n", "ü", "$$c", "$ ", "\\/", "😀");
  // Each value is the text in the file, and what it means.
  const { sequence } = fc.letrec<Record<"part" | "sequence", readonly [string, string]>>((tie) => ({
    sequence: fc
      .array(tie("part"), { maxLength: 3 })
      .map((parts) => [
        parts.map(([text]) => text).join(""),
        parts.map(([, value]) => value).join(""),
      ]),
    part: fc.oneof(
      { maxDepth: 4 },
      literal.map((text) => [text, text] as const),
      name.map((each) => [`\\$${each}`, `$${each}`] as const),
      name.map((each) => [`$${each}.`, `${shell[each] ?? `$${each}`}.`] as const),
      name.map((each) => [`\${${each}}`, shell[each] ?? ""] as const),
      tie("sequence").map(([text, value]) => [`{${text}}`, `{${value}}`] as const),
      fc
        .tuple(name, fc.constantFrom(":-", "-"), tie("sequence"))
        .map(
          ([each, sign, [text, value]]) =>
            [`\${${each}${sign}${text}}`, shell[each] || value] as const,
        ),
      fc
        .tuple(name, fc.constantFrom(":+", "+"), tie("sequence"))
        .map(
          ([each, sign, [text, value]]) =>
            [`\${${each}${sign}${text}}`, shell[each] ? value : ""] as const,
        ),
    ),
  }));
  const property = fc.property(sequence, ([text, value]) => {
    expect(layerVariables([{ A: text }], shell)).toEqual({ A: value });
  });
  fc.assert(property, { seed: 1, numRuns: 1_000 });
});

test("removes only the braced references from a text with no default, escape or variable that is set", () => {
  const property = fc.property(
    fc.string({ unit: fc.constantFrom(..."${}:ab1 ".split("")) }),
    (text) => {
      expect(layerVariables([{ A: text }], {})).toEqual({ A: text.replaceAll(/\$\{\w+\}/g, "") });
    },
  );
  fc.assert(property, { seed: 1, numRuns: 1_000 });
});

test.each([
  [".env.development", ".env"],
  [".env.local", ".env.development"],
  [".env.development.local", ".env.local"],
])("%s overrides %s, as in Next.js", (winner, loser) => {
  const folder = mkdtempSync(join(tmpdir(), "env-file-"));
  const original = process.cwd();
  onTestFinished(() => {
    vi.unstubAllEnvs();
    process.chdir(original);
    rmSync(folder, { recursive: true });
  });
  process.chdir(folder);
  vi.stubEnv("NODE_ENV", undefined);
  vi.stubEnv("DATABASE_URL", undefined);
  for (const file of [winner, loser]) writeFileSync(file, `DATABASE_URL=${URL}${file}`);
  expect(new Target({ isReadOnly: true }).findDatabase().url).toBe(`${URL}${winner}`);
});

describe("database URL", () => {
  test.each([`${URL}\r`, ` ${URL} `, `"${URL}"`, `'${URL}'`])(
    "strips whitespace and quotes from %j",
    (input) => {
      expect(new Target({ url: input }).findDatabase().url).toBe(URL);
    },
  );

  test.each([
    [`# DATABASE_URL=${URL}`, "does not set DATABASE_URL."],
    ["DATABASE_URL=", "is empty."],
    [`DATABASE_URL=psql '${URL}'`, "does not start with postgres://"],
    [`DATABASE_URL="${URL}";`, "Add the closing quote"],
    [`DATABASE_URL='${URL}`, "Add the closing quote"],
    [`DATABASE_URL=postgres://app:secret@\${DB_HOST}/app`, "refers to the variable DB_HOST"],
    ["DATABASE_URL=postgres://app:secret@db.example/${DB_NAME}", "refers to the variable DB_NAME"],
    ["AT=${DB_HOST}\nDATABASE_URL=postgres://app:secret@${AT}/a", "refers to the variable DB_HOST"],
    ["DATABASE_URL=${POSTGRES_URL}", "refers to the variable POSTGRES_URL"],
    ["DATABASE_URL=$POSTGRES_URL", "refers to the variable POSTGRES_URL"],
  ])(
    "rejects an env file containing %j, naming the file and the reason but not the password",
    (text, reason) => {
      writeFileSync(file, text);
      const read = () => new Target({ env: [file] }).findDatabase().url;
      expect(read).toThrow(reason);
      expect(read).toThrow(file);
      expect(read).toThrow(
        expect.objectContaining({ message: expect.not.stringContaining("secret") }),
      );
    },
  );
});
