import { rmSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, expect, test } from "vitest";
import { importTracer, traceFiles } from "../../../src/cli/build/trace.js";
import { createAppFolder, writeAppFiles } from "../../support/app-folder.js";

const MAIN = "node_modules/drizzle-queue/dist/cli/main.js";
const before = process.cwd();
const app = createAppFolder([]);
beforeAll(() => {
  writeAppFiles(app, {
    [MAIN]: "",
    "package-lock.json": "{}",
    "deploy/compose.yml": "",
    "templates/en/mail.html": "",
    "eslint.config.js": `import "absent-plugin";`,
    "src/thread.mjs": `import "absent-codec";`,
    "node_modules/wasm/glue.js": "",
  });
  process.chdir(app);
});
afterAll(() => {
  process.chdir(before);
  rmSync(app, { recursive: true });
});

/** Traces src/0.ts, src/1.ts and so on, of which each reads one path. `#` stands for `$`. */
async function traceReads(...paths: readonly string[]) {
  const { files, warnings } = await traceFiles(await importTracer(), {
    sources: paths.map((path, index) => ({
      path: resolve(`src/${index}.ts`),
      code: `import { readFileSync } from "fs"; import { join, resolve } from "path";
        const root = process.cwd();
        export const read = (folder, name) => readFileSync(${path.replaceAll("#", "$")});`,
      bundled: [],
    })),
    entries: [],
    main: resolve(MAIN),
    out: resolve(".worker"),
  });
  return { hasCompose: files.has(resolve("deploy/compose.yml")), warnings };
}

const ANY_PATH = "join(process.cwd(), folder, name)";

test.each([
  ANY_PATH,
  "resolve(process.cwd(), folder, name)",
  "join(root, folder, name)",
  'join(__dirname, "..", folder, name)',
  "join(process.cwd(), folder, `#{name}.yml`)",
  "`#{process.cwd()}/#{folder}/#{name}`",
  'process.cwd() + "/" + folder + "/" + name',
])("%s copies from the whole app, and one warning names its file", async (path) => {
  expect(await traceReads(path, 'join(process.cwd(), "package.json")')).toEqual({
    hasCompose: true,
    warnings: [expect.stringMatching(/whole app.* in src.0\.ts can .*first folder as a string/)],
  });
});

test.each([
  'join(process.cwd(), "templates", folder, name)',
  'join(process.cwd(), folder, "mail.html")',
  "join(process.cwd(), name)",
  "join(process.cwd(), folder, `#{name}.ts`)",
  "join(process.cwd(), folder, `#{name}.pdf`)",
  "join(folder, name)",
])("%s neither copies the whole app nor warns", async (path) => {
  expect(await traceReads(path)).toEqual({ hasCompose: false, warnings: [] });
});

test("several such paths share a warning, which hides no package that the worker lacks", async () => {
  const thread = 'join(__dirname, "thread.mjs")';
  const { warnings } = await traceReads(ANY_PATH, ANY_PATH, 'require("absent")', thread);
  expect(warnings.toSorted()).toEqual([
    expect.stringMatching(/ in src.0\.ts, src.1\.ts can /),
    expect.stringContaining('"absent" was not found'),
    expect.stringContaining('"absent-codec" was not found'),
  ]);
});

test("a file that the glob does not match keeps its warning", async () => {
  const paths =
    'join(process.cwd(), folder, `#{name}.yml`)) + readFileSync(join(__dirname, "thread.mjs")';
  expect((await traceReads(paths)).warnings).toContainEqual(
    expect.stringContaining("absent-codec"),
  );
});

test.each([
  "require(String.raw`./glue.js`)",
  "require( String.raw `./glue.js` )",
  "import(String.raw`./glue.js`)",
  "require.resolve(String.raw`./glue.js`)",
  'require("fs").readFileSync(require("path").join(__dirname, String.raw`glue.js`))',
  "require(String.raw`#{__dirname}/glue.js`)",
  // Without their tags, these would not parse.
  'require("./glue.js"); String.raw`\\u`; String.raw`#{`a`}\\u`; globalThis.String.raw`a`',
])("%s copies the file", async (code) => {
  writeAppFiles(app, { "node_modules/wasm/index.js": code.replaceAll("#", "$") });
  const { files } = await traceFiles(await importTracer(), {
    sources: [],
    entries: [resolve("node_modules/wasm/index.js")],
    main: resolve(MAIN),
    out: resolve(".worker"),
  });
  expect([...files.keys()]).toContain(resolve("node_modules/wasm/glue.js"));
});

test("the .env that dotenv would read by default is not something that the worker needs", async () => {
  const launcher = "node_modules/drizzle-queue/dist/cli/launcher.js";
  writeAppFiles(app, {
    ".env": "A=1",
    [launcher]: `import "dotenv";`,
    "node_modules/dotenv/package.json": `{ "main": "main.js" }`,
    "node_modules/dotenv/main.js": `require("fs").readFileSync(require("path").resolve(process.cwd(), ".env"));`,
  });
  const options = { sources: [], entries: [], main: resolve(launcher), out: resolve(".worker") };
  const { files, skipped } = await traceFiles(await importTracer(), options);
  expect(files.has(resolve("node_modules/dotenv/main.js"))).toBe(true);
  expect([...files.keys(), ...skipped]).not.toContain(resolve(".env"));
});
