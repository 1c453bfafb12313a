/**
 * Decides when installed ES modules load. esbuild moves their imports to the top of the bundle,
 * before the files that prepare their environment, and even if only a lazy import needs them.
 *
 * So the app's files import a synchronous stand-in, and the bundle's entry, or the lazy import,
 * awaits the package. No file of the app becomes asynchronous by that.
 */
import { readFileSync } from "node:fs";
import { isAbsolute, resolve } from "node:path";
import process from "node:process";
import type * as esbuild from "esbuild";
import { isFile } from "./app-paths.js";
import { type BuildCache, buildOptions, ENTRY_NAME } from "./build-options.js";
import { ES_PACKAGE } from "./packages.js";

/** A first build of the app, which is read but never run. */
export interface Draft {
  readonly code: string;
  readonly inputs: esbuild.Metafile["inputs"];
  readonly cache: BuildCache;
}

export function orderedBuildOptions(files: readonly string[], draft: Draft): esbuild.BuildOptions {
  const { stdin, plugins = [], ...options } = buildOptions(files, draft.cache);
  const setups = findSetups(draft);
  const imports = listSteps(ENTRY_NAME, draft, setups)
    .slice(0, -1)
    .flatMap((step) => (isPackage(step) ? [`await:${step}`, step] : step))
    .map((step) => `import ${JSON.stringify(`step:${step}`)};`);
  return {
    ...options,
    stdin: { ...stdin, contents: imports.join("") + String(stdin?.contents) },
    plugins: [
      { name: "load-order", setup: (build) => setUpPlugin(build, draft, setups) },
      ...plugins,
    ],
  };
}

const isPackage = (path: string): boolean => path.startsWith(ES_PACKAGE);
const isCode = (path: string): boolean => /^commonjs:|\.[cm]?[jt]sx?$/.test(path);

/**
 * Returns files and packages that, imported in turn, run everything as importing `root` would.
 * Events can fire while a package loads, which they cannot between two modules in Node. So packages
 * load together: at the start, and after each module that sets something up.
 */
function listSteps(root: string, draft: Draft, setups: ReadonlySet<string>): readonly string[] {
  const steps: string[] = [];
  const files: string[] = [];
  let dueCount = 0;
  for (const path of listInOrder(root, draft)) {
    if (isPackage(path)) {
      steps.push(...files.splice(0, dueCount), path);
      dueCount = 0;
    } else {
      files.push(path);
      if (setups.has(path)) dueCount = files.length;
    }
  }
  return [...new Set([...steps, root])];
}

/** Returns the packages that `root` needs, and the files that can be imported ahead of it. */
function listInOrder(root: string, { inputs }: Draft): ReadonlySet<string> {
  const order: string[] = [];
  const seen = new Set<string>();
  const reentered = new Set<string>();
  const visit = (importer: string): void => {
    if (seen.has(importer)) return void reentered.add(importer);
    seen.add(importer);
    for (const { path, kind } of (inputs[importer]?.imports ?? []).filter(isEager)) {
      const start = order.length;
      visit(path);
      order.push(path);
      // A cycle must be entered through this file. `require` cannot wait, and may never run.
      if (reentered.has(importer) || kind !== "import-statement")
        order.push(...order.splice(start).filter(isPackage));
    }
  };
  visit(root);
  return new Set(order.filter((path) => isPackage(path) || isCode(path)));
}

const isEager = ({ path, kind, external }: Draft["inputs"][string]["imports"][number]): boolean =>
  kind !== "dynamic-import" && (!external || isPackage(path));

const SETS_VARIABLES = /\benv(\.\w+|\[.*\])\s*(\?\?|\|\|)?=(?!=)|\(process\.env,|dotenv|loadEnv/;

/** Returns the modules that are imported only for their effect, or set environment variables. */
function findSetups({ inputs }: Draft): ReadonlySet<string> {
  const setups = Object.entries(inputs).flatMap(([file, { imports }]) => {
    const source = isCode(file) && isFile(file) ? readFileSync(file, "utf8") : "";
    const forEffect = [...source.matchAll(/\bimport\s*["'](.*?)["']/g)].map(([, name]) => name);
    return [
      ...(SETS_VARIABLES.test(source) ? [file] : []),
      ...imports.filter(({ original }) => forEffect.includes(original)).map(({ path }) => path),
    ];
  });
  return new Set(setups);
}

function setUpPlugin(build: esbuild.PluginBuild, draft: Draft, setups: ReadonlySet<string>): void {
  const names = findImportedNames(draft.code);
  const load = (path: string): string =>
    `await __runtime.loadPackage(${quoteUrl(path)}, ${JSON.stringify([...(names.get(path) ?? [])])})`;
  const generate = (namespace: string, write: (path: string) => string): void =>
    build.onLoad({ filter: /^/, namespace }, ({ path }) => ({
      contents: write(path),
      resolveDir: process.cwd(),
    }));
  generate("await", load);
  // After `export *` from CommonJS, esbuild looks up every name at run time.
  generate("commonjs-exports", () => "module.exports = {};");
  generate(
    "package",
    (url) => `import * as self from ${JSON.stringify(`step:${ES_PACKAGE}${url}`)};
      export * from "step:commonjs-exports:none";
      __runtime.linkPackage(${JSON.stringify(url)}, self);`,
  );
  // `import()` resolves to whatever a module's `then` export resolves to.
  generate("lazy", (target) => {
    const steps = listSteps(target, draft, setups).map((step) =>
      isPackage(step) ? load(step) : `await import(${JSON.stringify(`step:${step}`)})`,
    );
    return `let loading; export const then = (...callbacks) => (loading ??= (async () => (${steps.join()}))()).then(...callbacks);`;
  });

  build.onResolve({ filter: /^step:/ }, ({ path }) => locate(path.slice("step:".length)));
  const redirects = listRedirects(draft);
  build.onResolve({ filter: /^/ }, async (args) => {
    const { importer, kind, path, pluginData } = args;
    if (pluginData !== undefined || kind === "require-call") return undefined;
    const redirect = kind === "dynamic-import" && redirects.get(`${importer}\0${path}`);
    if (redirect) return { path: redirect, namespace: "lazy" };
    const found = path.startsWith(".") ? "app" : await draft.cache.resolve(build, args);
    const target = (typeof found === "object" && found.path) || "";
    if (!isPackage(target)) return undefined;
    return locate(kind === "dynamic-import" ? `lazy:${target}` : target);
  });
}

const quoteUrl = (path: string): string => JSON.stringify(path.slice(ES_PACKAGE.length));

/** Splits a name in esbuild's metafile into its namespace and its path. */
function locate(name: string): esbuild.OnResolveResult {
  const [, namespace, path = ""] = (!isAbsolute(name) && /^([\w-]+):(.*)/.exec(name)) || [];
  return namespace === undefined ? { path: resolve(name) } : { namespace, path };
}

/** Returns the app's file that each `import()` means, by importer and specifier. */
function listRedirects({ inputs }: Draft): ReadonlyMap<string, string> {
  const redirects = new Map<string, string>();
  for (const [importer, { imports }] of Object.entries(inputs))
    for (const { kind, path, original, external } of imports)
      if (kind === "dynamic-import" && !external && isCode(path) && inputs[path]?.format === "esm")
        redirects.set(`${resolve(importer)}\0${original}`, path);
  return redirects;
}

/** Returns what the app imports from each package, so that a missing export still fails early. */
function findImportedNames(code: string): ReadonlyMap<string, ReadonlySet<string>> {
  const result = new Map<string, Set<string>>();
  const statements = code.matchAll(/^import ([\w$]+)?[^{"\n]*(?:\{([^}]*)\})? from "(.*)";$/gm);
  for (const [, defaultName, list = "", path = ""] of statements) {
    const names = result.get(path) ?? new Set();
    if (defaultName !== undefined) names.add("default");
    for (const [name] of list.matchAll(/(?<=(?:^|,)\s*)[\w$]+(?=[\s,])/g)) names.add(name);
    result.set(path, names);
  }
  return result;
}
