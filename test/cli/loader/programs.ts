/**
 * Small programs with the idioms of real apps. The `main.ts` of each exports `run`. In their
 * sources, HERE stands for the program's folder name, which makes its variables and aliases unique.
 */
export interface Program {
  readonly name: string;
  readonly files: Readonly<Record<string, string>>;
  readonly result: unknown;
  /** Where tsx cannot run it, because it needs a bundler or the other module system. */
  readonly notUnderTsx?: "module" | "commonjs" | "any";
}

const esPackage = (name: string, source: string): Record<string, string> => ({
  [`node_modules/${name}/package.json`]: JSON.stringify({ type: "module", exports: "./index.js" }),
  [`node_modules/${name}/index.js`]: source,
});
const READER = esPackage("reader", "export const value = process.env.HERE;");
const MAILS = {
  "mails/welcome.ts": `import { state } from "../state"; export default (): string => state.word;`,
  "mails/reset/index.ts": `export default () => "reset";`,
  "mails/welcome.test.ts": `throw new Error("This is a test");`,
  "mails/README.md": "# Mails",
  "state.ts": `export const state = { word: "a second copy" };`,
};

/** A program that must load a mail, and share its state with it. */
const loadsMail = (name: string, call: string, notUnderTsx?: Program["notUnderTsx"]): Program => ({
  name,
  files: {
    ...MAILS,
    "main.ts": `import { state } from "./state";
      export async function run(name = "welcome") { state.word = "shared"; ${call}; return mail.default(); }`,
  },
  result: "shared",
  ...(notUnderTsx && { notUnderTsx }),
});

const readsVariable = (name: string, files: Program["files"]): Program => ({
  name: `a package that reads a variable from ${name}`,
  files: { ...READER, "use.ts": `export { value } from "reader";`, ...files },
  result: "set",
});
const USE = `import { value } from "./use"; export const run = () => value;`;

// biome-ignore-start lint/suspicious/noTemplateCurlyInString: These strings are source code.
export const PROGRAMS: readonly Program[] = [
  {
    name: "translations by a computed alias",
    files: {
      "messages/de.json": `{ "hello": "Hallo" }`,
      "main.ts":
        "export const run = async (locale = 'de') => (await import(`@/HERE/messages/${locale}.json`)).default;",
    },
    result: { hello: "Hallo" },
  },
  loadsMail("a computed path", "const mail = await import(`./mails/${name}.ts`)"),
  loadsMail("a computed path without an extension", "const mail = await import(`./mails/${name}`)"),
  loadsMail("a computed path with .js for .ts", "const mail = await import(`./mails/${name}.js`)"),
  loadsMail("a concatenated path", `const mail = await import("./mails/" + name)`),
  loadsMail("a computed alias of code", "const mail = await import(`@/HERE/mails/${name}`)"),
  loadsMail(
    "a path in a constant",
    "const path = `./mails/${name}`, mail = await import(/* @vite-ignore */ path as string)",
  ),
  loadsMail("a computed require", "const mail = require(`./mails/${name}`)", "module"),
  {
    name: "a computed folder, and a missing file",
    files: {
      ...MAILS,
      "main.ts": `const load = (name: string) => import("./mails/" + name).then((mail) => mail.default(), (error) => error.code);
        export const run = () => Promise.all([load("reset"), load("absent")]);`,
    },
    result: ["reset", "ERR_MODULE_NOT_FOUND"],
  },
  {
    name: "a computed file of a package",
    files: {
      "node_modules/dates/locale/de.js": `module.exports = "Montag";`,
      "main.ts":
        "export const run = async (name = 'de') => [(await import(`dates/locale/${name}.js`)).default, (await import(`dates/locale/${name}`)).default];",
    },
    result: ["Montag", "Montag"],
  },
  {
    name: "text that looks like an import",
    files: { "main.ts": "// import(path)\nexport const run = () => 'import(`./${a}`)';" },
    result: "import(`./${a}`)",
  },
  {
    name: "require.resolve",
    files: {
      ...READER,
      "x.ts": "",
      "font.ttf": "",
      "main.ts": `export const run = () => [require.resolve("./x"), require.resolve("./font.ttf"), require.resolve("@/HERE/x"), require.resolve("reader")]
        .map((path) => require("node:path").relative(__dirname, path).replaceAll("\\\\", "/"));`,
    },
    result: ["x.ts", "font.ttf", "x.ts", "node_modules/reader/index.js"],
    notUnderTsx: "module",
  },
  {
    name: "import.meta",
    files: {
      ...READER,
      "x.ts": "",
      "main.ts": `const { url } = import.meta;
        export const run = () => [url, import.meta.resolve("./x"), import.meta.resolve("./absent.html"), import.meta.resolve("reader")]
          .map((each) => each.split("HERE/")[1]);`,
    },
    result: ["main.ts", "x.ts", "absent.html", "node_modules/reader/index.js"],
    notUnderTsx: "commonjs",
  },
  {
    name: "a handmade __dirname and require",
    files: {
      "data.json": "[1]",
      "main.ts": `import { createRequire } from "node:module"; import path from "node:path"; import { fileURLToPath } from "node:url";
        const __dirname = path.dirname(fileURLToPath(import.meta.url)), require = createRequire(import.meta.url);
        export const run = () => [require("./data.json"), require(path.join(__dirname, "data.json"))];`,
    },
    result: [[1], [1]],
  },
  {
    name: "files that double as scripts",
    files: {
      "seed.ts": `export let ran = false; if (require.main === module) ran = true;`,
      "old.cjs": "exports.ran = !module.parent || require.main === module;",
      "main.ts": `import { ran } from "./seed"; import old from "./old.cjs"; export const run = () => [ran, old.ran];`,
    },
    result: [false, false],
    notUnderTsx: "module",
  },
  readsVariable("the first import", {
    "env.ts": `process.env.HERE = "set";`,
    "main.ts": `import "./env"; ${USE}`,
  }),
  readsVariable("a config module", {
    "env.ts": `process.env["HERE"] ??= "set"; export const config = {};`,
    "main.ts": `export { config } from "./env"; ${USE}`,
  }),
  readsVariable("a CommonJS package, as dotenv/config is", {
    "node_modules/settings/config.js": `process.env.HERE = "set";`,
    "main.ts": `import "settings/config.js"; ${USE}`,
  }),
  readsVariable("the first import of a file in a cycle", {
    "env.ts": `process.env.HERE = "set";`,
    "use.ts": `export { run as again } from "./main"; export { value } from "reader";`,
    "main.ts": `import "./env"; ${USE}`,
  }),
  readsVariable("the code before a lazy import", {
    "main.ts": `export async function run() { await null; process.env.HERE = "set"; return (await import("./use")).value; }`,
  }),
  {
    name: "a listener that another file attaches",
    files: {
      ...READER,
      "client.ts": `export const client = new EventTarget(); queueMicrotask(() => client.dispatchEvent(new Event("ready")));`,
      "main.ts": `import { client } from "./client"; export { value } from "reader";
        let heard = false; client.addEventListener("ready", () => { heard = true; });
        export const run = async () => { await null; return heard; };`,
    },
    result: true,
  },
  {
    name: "a timer of a module that is imported for its effect",
    files: {
      ...READER,
      "registry.ts":
        "export const names = [], count = new Promise((resolve) => setImmediate(() => resolve(names.length)));",
      "plugin.ts": `import { names } from "./registry"; names.push("plugin");`,
      "main.ts": `import "./plugin"; import { count, names } from "./registry"; export { value } from "reader";
        names.push("main"); export const run = () => count;`,
    },
    result: 2,
  },
  {
    name: "a polyfill for a package",
    files: {
      ...esPackage("modern", "export const value = globalThis.HERE;"),
      "shim.ts": `Object.assign(globalThis, { HERE: "set" });`,
      "main.ts": `import "./shim"; import { value } from "modern"; export const run = () => value;`,
    },
    result: "set",
  },
  {
    name: "a function with import() that is sent as text",
    files: {
      "main.ts": `export const run = () => String((name) => import("https://example.test/" + name)).includes("__source");`,
    },
    result: false,
  },
  {
    name: "computed imports that never run, and match a browser's code",
    files: {
      ...esPackage("charts", "export const width = window.innerWidth;"),
      "widgets/chart.ts": `export { width } from "charts";`,
      "main.ts": `export const run = (name) => name ? [import("@/HERE/widgets/" + name), require("@/HERE/widgets/" + name)] : "server";`,
    },
    result: "server",
  },
  {
    name: "a browser package behind an import that never runs",
    files: {
      ...esPackage("charts", "export const width = window.innerWidth;"),
      "chart.ts": `export { width } from "charts";`,
      "main.ts": `export const run = () => typeof window === "object" ? import("./chart") : "server";`,
    },
    result: "server",
  },
  {
    name: "a package's namespace, default and live bindings",
    files: {
      ...esPackage("counter", "export let count = 0; export default () => count++;"),
      ...esPackage("locales", "export const de = 1, en = 2;"),
      "barrel.ts": `export * from "counter"; export * as locales from "locales";`,
      "main.ts": `import add, { count } from "counter"; import * as all from "./barrel";
        export const run = () => [add(), count, all.count, Object.keys(all).sort(), Object.entries(all.locales).join()];`,
    },
    result: [0, 1, 1, ["count", "locales"], "de,1,en,2"],
  },
  {
    name: "a package with top-level await, behind a lazy cycle",
    files: {
      ...esPackage("wasm", "export const engine = await Promise.resolve(7);"),
      "a.ts": `import { engine } from "wasm"; import { b } from "./b"; export const a = () => engine, both = () => b();`,
      "b.ts": `import { engine } from "wasm"; import { a } from "./a"; export const b = () => a() + engine;`,
      "main.ts": `export const run = async () => [(await import("./a")).both(), (await import("wasm")).engine];`,
    },
    result: [14, 7],
    notUnderTsx: "commonjs",
  },
  {
    name: "schema files that refer to each other through a barrel",
    files: {
      "index.ts": `export * from "./roles"; export * from "./users"; export * from "./teams";`,
      "roles.ts": `import { pgEnum } from "drizzle-orm/pg-core"; export const role = pgEnum("role", ["admin"]);`,
      "users.ts": `import { integer, pgTable } from "drizzle-orm/pg-core"; import { role, teams } from "./index";
        export const users = pgTable("users", { id: integer(), role: role(), teams: integer().references(() => teams.id) });
        export class Repository { table = teams; }`,
      "teams.ts": `import { integer, pgTable } from "drizzle-orm/pg-core"; import { users } from "./users";
        export const teams = pgTable("teams", { id: integer().references(() => users.id) });`,
      "main.ts": `import { getTableConfig } from "drizzle-orm/pg-core"; import * as schema from "./index";
        export const run = () => getTableConfig(schema.users).foreignKeys[0].reference().foreignTable === schema.teams;`,
    },
    result: true,
  },
  {
    name: "one instance of a lazy module, and the names of its classes",
    files: {
      "a.ts": "export class Failure extends Error {}",
      "b.ts": "export class Failure extends Error {}",
      "main.ts": `import { Failure } from "./a";
        export async function run() { const [a, b, again] = await Promise.all([import("./a"), import("./b"), import("./b")]);
          return [a.Failure === Failure, b === again, a.Failure.name, b.Failure.name]; }`,
    },
    result: [true, true, "Failure", "Failure"],
  },
  {
    name: "a lazy module that throws each time",
    files: {
      "client.ts": `export const key = 1; throw new Error("No key");`,
      "main.ts": `const load = () => import("./client").catch((error) => error.message);
        export const run = async () => [await load(), await load()];`,
    },
    result: ["No key", "No key"],
  },
  {
    name: "the line of an error in a file with a computed import",
    files: {
      ...MAILS,
      "main.ts": `type Name = string;\n\nexport const load = (name: Name) => import("./mails/" + name);\n
        export const run = () => /HERE.(main.ts:\\d+)/.exec(new Error().stack)[1];`,
    },
    result: "main.ts:5",
  },
  {
    name: "import.meta.env",
    files: {
      "main.ts": `export function run() { process.env.HERE = "late"; const { PROD, DEV, SSR, HERE } = { ...import.meta.env };
        return [import.meta.env.MODE, PROD, DEV, SSR, HERE, "ABSENT" in import.meta.env]; }`,
    },
    result: ["production", true, false, true, "late", false],
    notUnderTsx: "any",
  },
  {
    name: "files as text",
    files: {
      "mail.html": "<p>ö</p>",
      "mail.css": "p {}",
      "code.ts": "let a: 1",
      "main.ts": `import html from "@/HERE/mail.html?raw"; import raw from "./mail.css?raw"; import code from "./code.ts?raw";
        import css from "./mail.css"; import text from "./mail.css" with { type: "text" }; import "absent/styles.css";
        export const run = async (name = "mail") => [html, raw, code, css, text, (await import("./" + name + ".html?raw")).default];`,
    },
    result: ["<p>ö</p>", "p {}", "let a: 1", "p {}", "p {}", "<p>ö</p>"],
    notUnderTsx: "any",
  },
];
// biome-ignore-end lint/suspicious/noTemplateCurlyInString: See above.
