import { createRequire } from "node:module";
import { join } from "node:path";
import { expect, onTestFinished, test, vi } from "vitest";
import { importModule } from "../../../src/cli/loader/import-modules.js";
import { loadFiles } from "./in-process.js";

const FOR_NEXT = { peerDependencies: { next: "*" } };

/** An app with one package. As in the real Next.js, only `require` and bundlers find "next/server". */
const withPackage = (manifest: object, source: string, type = "module") => ({
  "node_modules/next/package.json": "{}",
  "node_modules/next/server.js": `exports.user = "Ada";`,
  "node_modules/@acme/auth/package.json": JSON.stringify({ main: "dist/index.js", ...manifest }),
  "node_modules/@acme/auth/dist/package.json": JSON.stringify({ type }),
  "node_modules/@acme/auth/dist/index.js": source,
  "node_modules/@acme/auth/dist/session/index.js": `export const user = "Ada";`,
  "main.ts": `export { user } from "@acme/auth";`,
});

test.each([
  ["Next.js without an extension", FOR_NEXT, `export { user } from "next/server";`],
  ["its own file without an extension", FOR_NEXT, `export * from "./session/index";`],
  ["its own folder", FOR_NEXT, `export * from "./session";`],
  ["Next.js lazily", FOR_NEXT, `export const { user } = await import("next/server");`],
  [
    "server-only",
    { dependencies: { "server-only": "*" } },
    `import "server-only"; export const user = "Ada";`,
  ],
])("a package for bundlers loads although it imports %s", async (_, manifest, source) => {
  const { exports, warnings } = await loadFiles(withPackage(manifest, source));
  expect([exports["user"], warnings]).toEqual(["Ada", []]);
});

test("a handler can import a package for Next.js lazily", async () => {
  const { exports } = await loadFiles({
    ...withPackage(FOR_NEXT, `export { user } from "next/server";`),
    "main.ts": `export const run = async () => (await import("@acme/auth")).user;`,
  });
  expect(await (exports["run"] as () => Promise<string>)()).toBe("Ada");
});

test.each([
  ["is CommonJS", withPackage(FOR_NEXT, "exports.user = {};", "commonjs")],
  [
    "also works without it",
    withPackage(
      { ...FOR_NEXT, peerDependenciesMeta: { next: { optional: true } } },
      "export const user = {};",
    ),
  ],
])("there is one copy of a package for Next.js that %s", async (_, files) => {
  const { folder, exports } = await loadFiles(files);
  expect(exports["user"]).toBe(createRequire(join(folder, "main.ts"))("@acme/auth").user);
});

test.each(["next/server", "./session/index", "./session"])(
  "any other package that imports %s fails, and asks for tsx",
  async (specifier) => {
    await expect(loadFiles(withPackage({}, `export * from "${specifier}";`))).rejects.toThrow(
      /add tsx to "dependencies".*--no-bundle/,
    );
  },
);

test.each([
  ["the app imports", { "main.ts": `import "@acme/absent/config";` }],
  ["the app requires", { "main.ts": `require("absent");` }],
  ["a package imports", withPackage({}, `export * from "absent";`)],
  ["a package requires", withPackage({}, `require("absent");`, "commonjs")],
])("the error for a missing package that %s says where to list it", async (_, files) => {
  await expect(loadFiles(files)).rejects.toThrow(/absent[^]*not "devDependencies"/);
});

test.each(["./absent", "@/absent", "~/absent"])(
  "the error for a missing %s says what to deploy",
  async (specifier) => {
    await expect(loadFiles({ "main.ts": `import "${specifier}";` })).rejects.toThrow(
      /\nIf this fails only in production, deploy your source files and tsconfig\.json/,
    );
  },
);

test("the error for a missing worker file says what to deploy", async () => {
  await expect(importModule("absent/worker.ts")).rejects.toThrow(
    /File not found[^]*pass the compiled file/,
  );
});

test.each([
  ["lacks it", "", "Ada"],
  ["has its own", `exports.cache = () => () => "own";`, "own"],
])("a handler can use React's cache if React %s", async (_, source, expected) => {
  const { exports } = await loadFiles({
    "node_modules/react/package.json": "{}",
    "node_modules/react/index.js": `exports.version = "18"; ${source}`,
    "main.ts": `import { cache } from "react"; export const user = cache(() => "Ada")();`,
  });
  expect(exports["user"]).toBe(expected);
});

test("a missing export fails the lazy import of each file that names it, and no other", async () => {
  const { exports } = await loadFiles({
    "node_modules/dates/index.mjs": "export const today = 1;",
    "a.ts": `import { gone } from "dates/index.mjs"; export const value = gone + 1;`,
    "b.ts": `export { gone as value } from "dates/index.mjs";`,
    "c.ts": `import * as dates from "dates/index.mjs"; export const value = dates.gone ?? dates.today;`,
    "main.ts": `const loading = [import("./a"), import("./b"), import("./c")];
      export const results = await Promise.all(loading.map((each) => each.then((m) => m.value, String)));`,
  });
  expect(exports["results"]).toEqual([
    expect.stringMatching(/^SyntaxError: .*a\.ts: .* export named "gone"/),
    expect.stringMatching(/^SyntaxError: .*b\.ts: .* export named "gone"/),
    1,
  ]);
});

test("no module runs twice if the bundle fails after it has started", async () => {
  const onStart = vi.fn<() => void>();
  vi.stubGlobal("onStart", onStart);
  onTestFinished(() => void vi.unstubAllGlobals());
  const loading = loadFiles({
    "main.ts": `onStart(); await import(["./absent.mjs"].join());`,
  });
  await expect(loading).rejects.toThrow("computes its path, pass --no-bundle");
  expect(onStart).toHaveBeenCalledOnce();
});
