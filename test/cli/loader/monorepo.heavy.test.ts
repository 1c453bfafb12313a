import { readdirSync, rmSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { afterAll, expect, test } from "vitest";
import { createAppFolder, installOwnPackage, writeAppFiles } from "../../support/app-folder.js";
import { openFixture } from "../../support/fixture.js";
import { withoutDatabaseLine } from "../command-line.js";
import { startCli } from "../studio-process.js";

const fixture = await openFixture();
const packages = ["drizzle-orm", "zod", "croner", "pg", "esbuild", "react", "react-dom", "hono"];
const folder = createAppFolder([...packages, "tsx", "@opentelemetry/instrumentation"]);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});
await installOwnPackage(folder);

const tsconfig = (compilerOptions: object): string => JSON.stringify({ compilerOptions });
writeAppFiles(folder, {
  "package.json": "{}",
  "queue.ts": `import { createQueue, defineJob } from "drizzle-queue";
    import { z } from "zod";
    export const queue = createQueue({ jobs: { mail: defineJob({ payload: z.object({}) }) } });`,
  "apps/web/tsconfig.json": tsconfig({ jsx: "preserve", paths: { "~/*": ["./src/*"] } }),
  "apps/web/src/name.ts": `export const name: string = "web";`,
  "apps/web/src/jobs/mail.ts": `export const name: string = "mail";`,
  "apps/web/src/email.tsx": `import "./email.css"; export const Email = () => <p>Hello</p>;`,
  "apps/web/src/email.css": `@import "tailwindcss";`,
  "apps/web/src/where.ts": "export const where = [import.meta.url, __dirname];",
  "apps/web/src/counter.ts": "export let count = 0; export const add = () => count++;",
  "apps/web/src/env.ts": `process.env.WORD = "loaded"; export const events = [process.env.WORD];
    setImmediate(() => events.push("timer"));`,
  "apps/web/src/broken.ts": "const a = 1;\nconst b = ;",
  "apps/web/src/throws.ts": `type A = 1;\n\nthrow new Error("No key", { cause: new Error("Vault is down") });`,
  "packages/db/package.json": JSON.stringify({ name: "@acme/db", exports: "./lib/index.tsx" }),
  "packages/db/tsconfig.json": tsconfig({
    jsxImportSource: "hono/jsx",
    paths: { "~/*": ["./lib/*"] },
  }),
  "packages/db/lib/index.tsx": `export { name } from "~/name.js"; export { only } from "isolated";
    export const html = String(<b>hono</b>);`,
  "packages/db/lib/name.ts": `export const name = "db";`,
  "packages/db/node_modules/isolated/package.json": `{ "type": "module", "main": "index.js" }`,
  "packages/db/node_modules/isolated/index.js": `export const only = "isolated";`,
  "node_modules/computed/index.js": `for (const name of ["sign"]) exports[name] = () => "signed";`,
  "node_modules/compiled/index.js": `exports.__esModule = true; exports.default = () => "compiled";`,
  "node_modules/guarded/package.json": `{ "dependencies": { "server-only": "*" } }`,
  "node_modules/guarded/index.js": `require("server-only"); exports.secret = "guarded";`,
  "node_modules/@acme/.keep": "",
});
symlinkSync(join(folder, "packages/db"), join(folder, "node_modules/@acme/db"), "junction");

/** Runs `check` from the monorepo's root, on a module of the web app with this source. */
async function load(
  source: string,
  flags: string[] = [],
  env = {},
): Promise<{ code: unknown; output: string }> {
  writeAppFiles(folder, { "apps/web/src/main.ts": `export * from "../../../queue";\n${source}` });
  const cli = await startCli(
    folder,
    ["check", "apps/web/src/main.ts", "--url", fixture.url, ...flags],
    env,
  );
  return { code: await cli.exited, output: withoutDatabaseLine(cli.output()) };
}

test.each([
  [
    "each package's own path aliases and dependencies",
    `import { name } from "~/name"; import * as db from "@acme/db"; console.log(name, db.name, db.only);`,
    "web db isolated",
  ],
  [
    "server-only beside a React email template, and another JSX library",
    `import "server-only"; import { renderToString } from "react-dom/server";
     import { Email } from "~/email"; import { html } from "@acme/db"; import { secret } from "guarded";
     console.log(renderToString(Email()), html, secret);`,
    "<p>Hello</p> <b>hono</b> guarded",
  ],
  [
    "top-level await and require in a CommonJS app",
    `console.log(await Promise.resolve(require("node:path").posix.join("a", "b")));`,
    "a/b",
  ],
  [
    "named and default imports of CommonJS packages",
    `import { sign } from "computed"; import run from "compiled"; console.log(sign(), run());`,
    "signed compiled",
  ],
  [
    "each file's own location",
    `import { where } from "~/where"; console.log(where[0].split("/").at(-1), where[1]);`,
    `where.ts ${join(folder, "apps/web/src")}`,
  ],
  [
    "live bindings and concurrent dynamic imports",
    `const [a, b] = await Promise.all([import("~/counter"), import("~/counter")]);
     console.log(b.count, a.add(), b.count);`,
    "0 0 1",
  ],
  [
    "a package after a file that sets a variable, before that file's timer fires",
    `import { events } from "~/env"; import { Hono } from "hono"; console.log(events.join(), typeof Hono);`,
    "loaded function",
  ],
  [
    "an optional package that is not installed",
    `console.log(await import("absent").catch(() => "optional"));`,
    "optional",
  ],
  [
    "a package that is resolved from the calling file, as pino does",
    `const name = "zod"; console.log(typeof (await import(name)).z, import.meta.resolve(name).includes(name));`,
    "object true",
  ],
])("loads %s", async (_, source, printed) => {
  const { code, output } = await load(source);
  expect({ code, line: output.split("\n")[0], output }).toMatchObject({ code: 0, line: printed });
});

test.each([
  ["a syntax error", `import "~/broken";`, /Unexpected ";"[^]*broken\.ts:2:10/],
  ["a missing package", `import "absent";`, /Could not resolve "absent"[^]*main\.ts:2/],
  ["a missing export", `export { absent } from "zod";`, /"zod" does not provide .* "absent"/],
  ["an exception", `import "~/throws";`, /No key[^]*throws\.ts:3[^]*Vault is down/],
  ["Bun's globals", "Bun.env.HOME;", /Bun is not defined[^]*bunx --bun/],
])("shows the cause and location of %s", async (_, source, pattern) => {
  const { code, output } = await load(source);
  expect({ code, output }).toEqual({ code: 2, output: expect.stringMatching(pattern) });
  expect(output).not.toMatch(/tsx|external/);
});

test("an import that the bundle cannot follow asks for --no-bundle, and then loads through tsx", async () => {
  const source = `console.log("ran"); console.log(require(require("node:path").join(__dirname, "jobs", "mail")).name);`;
  const { code, output } = await load(source);
  expect({ code, output }).toEqual({
    code: 2,
    output: expect.stringContaining("computes its path"),
  });
  expect(output).toMatch(/main\.ts: require\(.*--no-bundle/);
  const unbundled = await load(source, ["--no-bundle"]);
  expect(unbundled.output.match(/^(ran$|mail$|Warning)/gm)).toEqual(["ran", "mail"]);
});

test("a preloaded OpenTelemetry instruments packages of each kind", async () => {
  const esPackage = (path: string, entry: object) => ({
    [`${path}/package.json`]: JSON.stringify({ type: "module", version: "1.0.0", ...entry }),
    [`${path}/lib/main.js`]: `export const call = () => "missed";`,
  });
  writeAppFiles(folder, {
    ...esPackage("node_modules/hoisted", { exports: "./lib/main.js" }),
    ...esPackage("node_modules/lazy", { main: "./lib/main.js" }),
    ...esPackage("packages/db/node_modules/@own/sdk", { exports: "./lib/main.js" }),
    "node_modules/required/package.json": `{ "version": "1.0.0" }`,
    "node_modules/required/index.js": `exports.call = () => "missed";`,
    "packages/db/lib/sdk.ts": `export { call } from "@own/sdk";`,
    "tracing.mjs": `import { register } from "node:module";
      import { InstrumentationBase, InstrumentationNodeModuleDefinition } from "@opentelemetry/instrumentation";
      register("@opentelemetry/instrumentation/hook.mjs", import.meta.url);
      new (class extends InstrumentationBase {
        init() {
          return ["hoisted", "lazy", "@own/sdk", "required"].map((name) => new InstrumentationNodeModuleDefinition(
            name, ["*"], (exports) => (this._wrap(exports, "call", () => () => "traced"), exports)));
        }
      })("test", "1.0.0", {});`,
  });
  const { output } = await load(
    `import { call as a } from "hoisted"; import { call as b } from "required";
     import { call as c } from "../../../packages/db/lib/sdk"; console.log(a(), b(), c(), (await import("lazy")).call());`,
    [],
    { NODE_OPTIONS: "--import ./tracing.mjs" },
  );
  expect(output).toContain("traced traced traced traced");
});

test("an app that exits while it loads leaves no bundle behind", async () => {
  expect((await load("process.exit(7);")).code).toBe(7);
  expect(readdirSync(join(folder, "node_modules")).join()).not.toContain(".drizzle-queue-");
});
