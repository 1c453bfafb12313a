import { rmSync } from "node:fs";
import { relative, resolve } from "node:path";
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
    "src/thread.mjs": `import "absent-codec"; import { readFileSync } from "fs";
      export const read = (folder, name) => readFileSync(process.cwd() + "/" + folder + "/" + name);`,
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
    worker: resolve("src/0.ts"),
    main: resolve(MAIN),
    out: resolve(".worker"),
  });
  const copied = [...files.keys()].map((path) => relative(app, path).replaceAll("\\", "/"));
  return { data: copied.filter((name) => /\.(yml|html)$/.test(name)), warnings };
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
  'join(process.cwd(), folder, "compose.yml")',
  'join(process.cwd(), folder, "en", name)',
  "join(process.cwd(), `#{name}.yml`)",
])("%s copies nothing, and one warning says how to add files", async (path) => {
  expect(await traceReads(path, 'join(process.cwd(), "package.json")')).toEqual({
    data: [],
    warnings: [expect.stringMatching(/^src.0\.ts .*nothing was copied.*--include/)],
  });
});

test.each([
  ['join(process.cwd(), "templates", folder, name)', ["templates/en/mail.html"]],
  ['join(process.cwd(), "deploy/compose.yml")', ["deploy/compose.yml"]],
  ["join(process.cwd(), name)", []],
  ["join(process.cwd(), folder, `#{name}.ts`)", []],
  ["join(folder, name)", []],
])("%s copies %j, and does not warn", async (path, data) => {
  expect(await traceReads(path)).toEqual({ data, warnings: [] });
});

test("each file with such a path is named, and the files of other paths are still copied", async () => {
  const others = ['join(__dirname, "thread.mjs")', 'join(root, "templates", name)'];
  const { data, warnings } = await traceReads(ANY_PATH, ...others);
  expect(data).toEqual(["templates/en/mail.html"]);
  expect(warnings).toEqual([
    expect.stringContaining('"absent-codec" was not found'),
    expect.stringMatching(/^src.0\.ts .*nothing was copied/),
    expect.stringMatching(/^src.thread\.mjs .*nothing was copied/),
  ]);
});

test("a path that spans the worker's package copies nothing if build runs above that", async () => {
  writeAppFiles(app, { "web/package.json": "{}", "web/exports/customers.csv": "" });
  const worker = resolve("web/src/worker.ts");
  const code = `require("fs").readFileSync(require("path").join(__dirname, "..", folder, name));`;
  const { files } = await traceFiles(await importTracer(), {
    sources: [{ path: worker, code, bundled: [] }],
    entries: [],
    worker,
    main: resolve(MAIN),
    out: resolve(".worker"),
  });
  expect([...files.keys()]).not.toContain(resolve("web/exports/customers.csv"));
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
    worker: resolve("src/0.ts"),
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
  const options = {
    sources: [],
    entries: [],
    worker: resolve("src/0.ts"),
    main: resolve(launcher),
    out: resolve(".worker"),
  };
  const { files, skipped } = await traceFiles(await importTracer(), options);
  expect(files.has(resolve("node_modules/dotenv/main.js"))).toBe(true);
  expect([...files.keys(), ...skipped]).not.toContain(resolve(".env"));
});
