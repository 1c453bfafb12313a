/** Each kind of file that the CLI reads, in each encoding that Windows PowerShell writes. */
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import { createQueue, defineJob } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod";
import { Target } from "../../../src/cli/database/target.js";
import { importModule } from "../../../src/cli/loader/import-modules.js";
import { readPayloadFile } from "../../../src/cli/options/corrected-payload.js";
import { findWorkspaceRoot, readEnvFile } from "../../../src/cli/project/env-files.js";
import { isDeclared } from "../../../src/cli/project/packages.js";
import { readSettings } from "../../../src/cli/project/settings.js";
import { enterApp, init, SCHEMA } from "../init/init-app.js";

const utf16 = (text: string): Buffer => Buffer.from(text, "utf16le");
const crlf = (text: string): string => text.replaceAll("\n", "\r\n");

const ENCODINGS = {
  "UTF-8": (text) => Buffer.from(text),
  "UTF-8 with CRLF": (text) => Buffer.from(crlf(text)),
  "UTF-8 with a byte order mark": (text) => Buffer.from(`\uFEFF${crlf(text)}`),
  "UTF-16LE": (text) => utf16(`\uFEFF${crlf(text)}`),
  "UTF-16BE": (text) => utf16(`\uFEFF${crlf(text)}`).swap16(),
  "Windows-1252": (text) => Buffer.from(crlf(text), "latin1"),
  "UTF-16 without a byte order mark": (text) => utf16(crlf(text)),
  "UTF-8 with UTF-16 appended": (text) => Buffer.concat([Buffer.from(text), utf16("B=2\r\n")]),
} satisfies Record<string, (text: string) => Buffer>;

/** The error for each encoding that is refused. */
type Refusals = Partial<Record<keyof typeof ENCODINGS, string>>;

const ZERO_BYTES: Refusals = {
  "UTF-16 without a byte order mark": "has zero bytes, as in UTF-16",
  "UTF-8 with UTF-16 appended": "has zero bytes, as in UTF-16",
};
const STORED: Refusals = { ...ZERO_BYTES, "Windows-1252": "is not in UTF-8, but in an encoding" };
const EDITED: Refusals = {
  ...STORED,
  "UTF-16LE": "is not in UTF-8, but in an encoding such as UTF-16",
  "UTF-16BE": "is not in UTF-8, but in an encoding such as UTF-16",
  // In UTF-16, the letters of these files are invalid as UTF-8.
  "UTF-16 without a byte order mark": "is not in UTF-8, but in an encoding such as UTF-16",
};
const BUNDLED: Refusals = {
  "UTF-16LE": "is in UTF-16",
  "UTF-16BE": "is in UTF-16",
  "UTF-16 without a byte order mark": "is in UTF-16",
  "UTF-8 with UTF-16 appended": "is in UTF-16",
};

interface Kind {
  readonly file: string;
  /** Has a letter outside ASCII, so that Windows-1252 differs from UTF-8. */
  readonly text: string;
  readonly read: () => unknown;
  readonly expected: unknown;
  readonly refusals: Refusals;
}

const queue = createQueue({ jobs: { a: defineJob({ payload: z.unknown() }) } });
const URL = "postgres://db.example/app";
const MANIFEST = `{ "author": "Jörg", "workspaces": [], "dependencies": { "pg": "8" },
  "drizzle-queue": { "prefix": "q_" } }\n`;
const PATHS = '// Größe\n{ "compilerOptions": { "paths": { "@/*": ["./*"] } } }\n';

async function importAlias(): Promise<unknown> {
  writeFileSync("main.ts", 'export * from "@/x";');
  writeFileSync("x.ts", "export const x = 1;");
  return (await importModule(resolve("main.ts")))["x"];
}

async function readAfterInit(file: string): Promise<string> {
  const { code, errors } = await init();
  if (code !== 0) throw new Error(errors);
  return readFileSync(file, "utf8");
}

const KINDS: Readonly<Record<string, Kind>> = {
  "an env file": {
    file: ".env",
    text: "A=1\n# Größe\n",
    read: () => readEnvFile(".env"),
    expected: { A: "1" },
    refusals: ZERO_BYTES,
  },
  "the settings in package.json": {
    file: "package.json",
    text: MANIFEST,
    read: readSettings,
    expected: { prefix: "q_" },
    refusals: ZERO_BYTES,
  },
  "the dependencies in package.json": {
    file: "package.json",
    text: MANIFEST,
    read: () => isDeclared("pg"),
    expected: true,
    refusals: ZERO_BYTES,
  },
  "the workspaces in package.json": {
    file: "package.json",
    text: MANIFEST,
    read: () => findWorkspaceRoot(resolve("src")) === resolve(),
    expected: true,
    refusals: ZERO_BYTES,
  },
  "the variable in the Drizzle config": {
    file: "drizzle.config.ts",
    text: "// Größe\nexport default { dbCredentials: { url: process.env.APP_URL } };\n",
    read() {
      writeFileSync(".env", `APP_URL=${URL}\nOTHER_URL=${URL}2`);
      return new Target({ isJson: true }).findDatabase().url;
    },
    expected: URL,
    refusals: ZERO_BYTES,
  },
  "a payload": {
    file: "payload.json",
    text: '[\n"Köln"]\n',
    read: async () => JSON.parse(await readPayloadFile("payload.json", queue)),
    expected: ["Köln"],
    refusals: STORED,
  },
  "a module of the app": {
    file: "main.ts",
    text: "// Größe\nexport const x = 1;\n",
    read: async () => (await importModule(resolve("main.ts")))["x"],
    expected: 1,
    refusals: BUNDLED,
  },
  "tsconfig.json": {
    file: "tsconfig.json",
    text: PATHS,
    read: importAlias,
    expected: 1,
    refusals: BUNDLED,
  },
  "jsconfig.json": {
    file: "jsconfig.json",
    text: PATHS,
    read: importAlias,
    expected: 1,
    refusals: BUNDLED,
  },
  "tsconfig.json, for init": {
    file: "tsconfig.json",
    text: PATHS,
    read: () => readAfterInit("src/db/schema.ts"),
    expected: expect.stringContaining("drizzle-queue/schema"),
    refusals: BUNDLED,
  },
  "the Drizzle config, for init": {
    file: "drizzle.config.ts",
    text: `// Größe
export default { dialect: "postgresql", schema: "./src/db/schema.ts", dbCredentials: { url: process.env.DATABASE_URL } };\n`,
    read: () => readAfterInit("src/db/schema.ts"),
    expected: expect.stringContaining("drizzle-queue/schema"),
    refusals: EDITED,
  },
  "the schema file, which init edits": {
    file: "src/db/schema.ts",
    text: `// Größe\n${SCHEMA}`,
    read: () => readAfterInit("src/db/schema.ts"),
    expected: expect.stringMatching(/Größe[^]*drizzle-queue\/schema/),
    refusals: EDITED,
  },
  "package.json, which init edits": {
    file: "package.json",
    text: '{ "author": "Jörg", "type": "module", "dependencies": { "pg": "8" } }\n',
    read: () => readAfterInit("package.json"),
    expected: expect.stringMatching(/Jörg[^]*"worker"/),
    refusals: { ...EDITED, ...ZERO_BYTES },
  },
};

const CASES = Object.entries(KINDS).flatMap(([name, kind]) =>
  Object.entries(ENCODINGS).map(([encoding, encode]) => ({
    ...kind,
    title: `${name} in ${encoding}`,
    refusal: kind.refusals[encoding as keyof Refusals],
    async run() {
      enterApp({ "tsconfig.json": "" });
      delete process.env["NODE_ENV"];
      writeFileSync(kind.file, encode(kind.text));
      return await kind.read();
    },
  })),
);

test.for(CASES.filter(({ refusal }) => !refusal))("reads $title", async ({ run, expected }) => {
  expect(await run()).toEqual(expected);
});

test.for(CASES.filter(({ refusal }) => refusal))("refuses $title", async ({ run, ...kind }) => {
  await expect(run()).rejects.toThrow(`${kind.file} ${kind.refusal}`);
});

test.each([
  ["a letter of a code page", Buffer.from('[\n"Köln"]', "latin1")],
  ["half of a surrogate pair", utf16('\uFEFF[\n"\uD83D"]')],
])("a payload with %s is refused, with its line", async (_, bytes) => {
  enterApp();
  writeFileSync("payload.json", bytes);
  await expect(readPayloadFile("payload.json", queue)).rejects.toThrow("line 2 of payload.json");
});
