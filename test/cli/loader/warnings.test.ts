import { expect, test } from "vitest";
import { loadFiles } from "./in-process.js";

const OTHER_FILES = {
  "mails/a.ts": "export {};",
  "drafts/broken.ts": "const = ;",
  "mail.css": "",
};
const inHandler = (call: string) => ({
  ...OTHER_FILES,
  "main.ts": `export * from "./handler";`,
  "handler.ts": `import { createRequire } from "node:module"; export const run = async (name: string) => { ${call} };`,
});

test.each([
  "import(name)",
  `import(join(__dirname, "mails", name))`,
  `import(pathToFileURL(name).href)`,
  `import("./mails/a.ts?v=" + name)`,
  `import("@acme/mails/" + name)`,
  `import("./drafts/" + name)`,
  `let path = "zod"; path = name; import(path)`,
  "require(name)",
  `import("~/unknown/" + name + ".json")`,
  `import("file://" + name)`,
  `fork(fileURLToPath(import.meta.resolve("./mails/a")))`,
  `const load = createRequire(import.meta.url); load("./mails/a")`,
  `const require = createRequire(import.meta.url); require("./mails/a")`,
  `fork(new URL("./mails/a.ts", import.meta.url))`,
  `const file = join(__dirname, "mails/a.ts"); new Worker(file)`,
  `new Worker("mails", new URL("./mails/a.ts", import.meta.url))`,
])("%s warns at startup, with the file and the flag", async (call) => {
  const { warnings } = await loadFiles(inHandler(call));
  expect(warnings).toEqual([expect.stringMatching(/handler\.ts: .*--no-bundle/)]);
});

test.each([
  [`import.meta.glob("./mails/*.ts")`, "only Vite"],
  [`import("./mail.css?inline")`, "Only your bundler"],
  [`import("./enterprise")`, "no such file"],
  [`import("@/typo")`, "no such file"],
])("%s warns, although --no-bundle would not help", async (call, text) => {
  const { warnings } = await loadFiles(inHandler(call));
  expect(warnings).toEqual([expect.stringMatching(`handler\\.ts: .*${text}`)]);
});

test.each([
  `import("./mails/" + name)`,
  `import(name ? "./mails/a" : "absent")`,
  `import("dates/" + name)`,
  `const optional = "@scope/absent"; import(optional)`,
  `require(join(name, "package.json"))`,
  `createRequire(import.meta.url)("fs/promises")`,
  `new Worker(new URL("./thread.js", import.meta.url))`,
  `new Worker("mails", () => {})`,
  `new Worker("mails", async () => import("./mails/a"))`,
  `new Worker("mails", traced(function send() { return render("./mails/a"); }))`,
  `new Worker("mails", (await import("./mails/a")).send)`,
  `new Worker("mails", require("./mails/a").send)`,
])("%s does not warn", async (call) => {
  expect((await loadFiles(inHandler(call))).warnings).toEqual([]);
});

test("an app's own function named require is left alone", async () => {
  const { exports, warnings } = await loadFiles({
    "main.ts": `function require(role: string) { return role.length; }
      export const lengths = ["admin"].map((role) => require(role));`,
  });
  expect([exports["lengths"], warnings]).toEqual([[5], []]);
});

test("an app still loads if a computed import matches a file that does not compile", async () => {
  const { exports, warnings } = await loadFiles({
    ...OTHER_FILES,
    "mails/a.ts": `export default "mail" as string;`,
    "main.ts": `export const draft = (name: string) => import("./drafts/" + name);
      export const { default: mail } = await import("./mails/" + ["a"].join() + ".ts");`,
  });
  expect([exports["mail"], warnings]).toEqual(["mail", [expect.stringContaining("./drafts/")]]);
});

test("aliases come from the referenced project that includes the file", async () => {
  const project = (include: string, folder: string) =>
    JSON.stringify({ include: [include], compilerOptions: { paths: { "~/*": [`${folder}/*`] } } });
  const { exports, warnings } = await loadFiles({
    "tsconfig.json": `{ "files": [], "references": [{ "path": "./absent" }, { "path": "./tools.json" }, { "path": "./app.json" }] }`,
    "tools.json": project("tools", "./tools"),
    "app.json": project("*.ts", "./app"),
    "tools/name.ts": `export const name = "tools";`,
    "app/name.ts": `export const name = "app";`,
    "main.ts": `export { name } from "~/name";`,
  });
  expect([exports["name"], warnings]).toEqual(["app", []]);
});

test("an app still loads if a lazy import from $lib does not compile", async () => {
  const { warnings } = await loadFiles({
    "src/lib/request.ts": `export * from "$app/server";`,
    "main.ts": `export const run = () => import("$lib/request");`,
  });
  expect(warnings).toEqual([expect.stringMatching(/main\.ts: .*\$lib\/request.* will fail/)]);
});

test("a computed alias works although the config that tsconfig.json extends is not installed", async () => {
  const { exports, warnings } = await loadFiles({
    "tsconfig.json": `{ "extends": "@acme/tsconfig", /* Aliases */ "compilerOptions": { "paths": { "@/*": ["./*"] }, } }`,
    "messages/de.json": `"Hallo"`,
    "main.ts": `export const { default: text } = await import("@/messages/" + ["de"].join() + ".json");`,
  });
  expect([exports["text"], warnings]).toEqual(["Hallo", []]);
});

test.each([
  ["would make a cycle hang", `import "../a";`, [/main\.ts: import.*--no-bundle/]],
  ["imports a missing export", `export { gone } from "dates/index.mjs";`, []],
])(
  "an app still loads if a computed import matches a file that %s",
  async (_, source, expected) => {
    const { warnings } = await loadFiles({
      "tsconfig.json": `{ "compilerOptions": { "paths": { "@/*": ["./*"] } } }`,
      "node_modules/dates/index.mjs": "export const today = 1;",
      "db.ts": `export { today } from "dates/index.mjs"; await null;`,
      "a.ts": `import "./db"; import "./b"; export {};`,
      "b.ts": `import "./db"; import "./a"; export {};`,
      "mails/old.ts": source,
      "main.ts": `import "./a"; export const run = (name: string) => import("@/mails/" + name);`,
    });
    expect(warnings).toEqual(expected.map((pattern) => expect.stringMatching(pattern)));
  },
);
