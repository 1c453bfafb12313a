/** Checks the import rules in docs/contributing/architecture.md that `npm run lint:imports` does not cover. */
import { readdirSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { expect, test } from "vitest";

/** The content of each source file, keyed by its path relative to src. */
const sources = new Map(
  readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".ts"))
    .map((path) => [path.replaceAll("\\", "/"), readFileSync(`src/${path}`, "utf8")]),
);

const ANY_IMPORT = /(?:from |import\()"(\.[^"]+)\.js"/g;
const RUNTIME_IMPORT = /(?:^(?:import|export) (?!type )[^;=]*?from |import\()"(\.[^"]+)\.js"/gm;

const listImports = (path: string, pattern = ANY_IMPORT): readonly string[] =>
  [...(sources.get(path) ?? "").matchAll(pattern)].map(([, target]) =>
    posix.join(posix.dirname(path), `${target}.ts`),
  );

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
  const forbiddenPaths =
    /^(engine|worker|admin|feature-admin|operator|schema)\/|\/(worker|admin)\.ts$/;
  expect([...loaded].filter((path) => forbiddenPaths.test(path))).toEqual([]);
});
