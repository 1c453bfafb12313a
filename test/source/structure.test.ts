/** Checks the layout rules in docs/architecture.md that `npm run lint:imports` does not cover. */
import { readdirSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { expect, test } from "vitest";

/** The content of each source file, keyed by its path relative to src. */
const sources = new Map(
  readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".ts"))
    .map((path) => [path.replaceAll("\\", "/"), readFileSync(`src/${path}`, "utf8")]),
);

const features = readdirSync("src/features");

const ANY_IMPORT = /(?:from |import\()"(\.[^"]+)\.js"/g;
const RUNTIME_IMPORT = /(?:^(?:import|export) (?!type )[^;=]*?from |import\()"(\.[^"]+)\.js"/gm;

const listImports = (path: string, pattern = ANY_IMPORT): readonly string[] =>
  [...(sources.get(path) ?? "").matchAll(pattern)].map(([, target]) =>
    posix.join(posix.dirname(path), `${target}.ts`),
  );

test("each folder in src/features has a sql.ts", () => {
  expect(features.filter((feature) => !sources.has(`features/${feature}/sql.ts`))).toEqual([]);
});

test.for([
  { entryPoint: "worker/start.ts", name: "worker.ts" },
  { entryPoint: "admin/features.ts", name: "admin.ts" },
])("$entryPoint imports only files named $name from src/features", ({ entryPoint, name }) => {
  const featureImports = listImports(entryPoint).filter((path) => path.startsWith("features/"));
  expect(new Set(featureImports.map((path) => posix.basename(path)))).toEqual(new Set([name]));
});

test("the main entry point loads no worker or admin code, even transitively", () => {
  const loaded = new Set(["index.ts"]);
  for (const path of loaded) for (const next of listImports(path, RUNTIME_IMPORT)) loaded.add(next);
  expect(loaded).toContain("row/insert.ts");
  const forbiddenPaths = /^(engine|worker|admin|admin-shared|schema)\/|\/(worker|admin)\.ts$/;
  expect([...loaded].filter((path) => forbiddenPaths.test(path))).toEqual([]);
});

/** The files with SQL that may call `replace`, each with its reason. */
const REPLACE_ALLOWLIST = {
  "admin/doctor/check-sequences.ts": "quotes a literal",
  "admin/doctor/check-vacuum.ts": "reads the name of a setting",
  "db/row-security.ts": "quotes a name",
  "db/statement.ts": "substitutes table names and parameters",
  "enqueue/sql-function.ts": "substitutes table names, and indents",
  "features/activity/admin.ts": "parses a result",
};

test("no SQL statement is built by string replacement on another", () => {
  const hasSql = /\{jobs\}|\bselect\b.*\bfrom\b|^ *select\b|\bstatement(ByShape)?[(<]/m;
  const replacing = [...sources]
    .filter(([path, text]) => /sql|^row\//.test(path) || hasSql.test(text))
    .filter(([, text]) => /\.replace(All)?\(/.test(text))
    .map(([path]) => path);
  expect(replacing.sort()).toEqual(Object.keys(REPLACE_ALLOWLIST));
});
