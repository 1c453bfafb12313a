/**
 * Decides when installed ES modules load. esbuild moves their imports to the top of the bundle,
 * before the files that prepare their environment, and even if only a lazy import needs them.
 */
import { readFileSync } from "node:fs";
import { isAbsolute } from "node:path";
import type * as esbuild from "esbuild";
import { isFile } from "./app-paths.js";
import { isEsPackage } from "./packages.js";

/** The imports of each module, under esbuild's name for it. */
export type ImportGraph = esbuild.Metafile["inputs"];

export const isCode = (path: string): boolean => /^commonjs:|\.[cm]?[jt]sx?$/.test(path);

/**
 * Returns the files and packages to import, in turn, before `root`. Events can fire while a package
 * loads, which they cannot between two modules in Node. So packages load together: at the start,
 * and after each of the `setups`.
 */
export function listSteps(
  root: string,
  graph: ImportGraph,
  setups: ReadonlySet<string>,
): readonly string[] {
  const steps: string[] = [];
  const files: string[] = [];
  let dueCount = 0;
  for (const path of walkImports(root, graph).order) {
    if (isEsPackage(path)) {
      steps.push(...files.splice(0, dueCount), path);
      dueCount = 0;
    } else if (isCode(path)) {
      files.push(path);
      if (setups.has(path)) dueCount = files.length;
    }
  }
  return steps;
}

/** Returns all that `root` needs, and in Node's order those that can be imported ahead of it. */
export function walkImports(
  root: string,
  graph: ImportGraph,
): Readonly<Record<"needed" | "order", ReadonlySet<string>>> {
  const order: string[] = [];
  const needed = new Set<string>();
  const reentered = new Set<string>();
  const visit = (importer: string): void => {
    if (needed.has(importer)) return void reentered.add(importer);
    needed.add(importer);
    for (const { path, kind } of (graph[importer]?.imports ?? []).filter(isEager)) {
      const start = order.length;
      visit(path);
      order.push(path);
      // A cycle must be entered through this file. `require` cannot wait, and may never run.
      if (reentered.has(importer) || kind !== "import-statement")
        order.push(...new Set(order.splice(start).filter(isEsPackage)));
    }
  };
  visit(root);
  return { needed, order: new Set(order) };
}

/** An absolute path in a `require` is only a candidate for a computed one. */
const isEager = ({
  path,
  kind,
  external,
  original = "",
}: ImportGraph[string]["imports"][number]): boolean =>
  (kind === "import-statement" || (kind === "require-call" && !isAbsolute(original))) &&
  (!external || isEsPackage(path));

/** Returns the modules that need a package which is not `loaded`, and those packages. */
export function findWaiting(graph: ImportGraph, loaded: readonly string[]): ReadonlySet<string> {
  const importers = new Map<string, Set<string>>();
  for (const [file, { imports }] of Object.entries(graph))
    for (const { path } of imports.filter(isEager))
      importers.set(path, (importers.get(path) ?? new Set<string>()).add(file));
  const waiting = new Set(
    [...importers.keys()].filter((path) => isEsPackage(path) && !loaded.includes(path)),
  );
  for (const path of waiting) for (const file of importers.get(path) ?? []) waiting.add(file);
  return waiting;
}

const SETS_VARIABLES = /\benv(\.\w+|\[.*\])\s*(\?\?|\|\|)?=(?!=)|\(process\.env,|dotenv|loadEnv/;

/**
 * Returns the modules that prepare the environment of packages: files that set variables, and what
 * is imported only for its effect if it is a package, a polyfill or uses such a file.
 */
export function findSetups(graph: ImportGraph): ReadonlySet<string> {
  const files = Object.keys(graph).filter((file) => isCode(file) && isFile(file));
  const sources = new Map(files.map((file) => [file, readFileSync(file, "utf8")]));
  const setters = new Set(files.filter((file) => SETS_VARIABLES.test(sources.get(file) ?? "")));
  const prepares = (path: string): boolean =>
    path.startsWith("commonjs:") ||
    /\bglobal(This)?\b|\.prototype\b|[pP]olyfill/.test(sources.get(path) ?? "") ||
    (graph[path]?.imports ?? []).some((each) => setters.has(each.path));
  const forEffect = [...sources].flatMap(([file, source]) => {
    const names = [...source.matchAll(/\bimport\s*["'](.*?)["']/g)].map(([, name]) => name);
    return (graph[file]?.imports ?? []).filter(({ original }) => names.includes(original));
  });
  return new Set([...setters, ...forEffect.map(({ path }) => path).filter(prepares)]);
}
