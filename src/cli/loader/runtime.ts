/** The functions that a bundle calls while it runs, which it knows as `__runtime`. */
import { createRequire, isBuiltin, Module } from "node:module";
import { basename, dirname, normalize } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { tryOrUndefined } from "../../base/safe-read.js";
import { expandSpecifier, isFile, listCandidates } from "./app-paths.js";

export const RUNTIME_KEY = "drizzle-queue.loader";

export const IS_NODE: boolean = !("bun" in process.versions || "deno" in process.versions);

/** Converts a path or URL that is written in the bundle to where the file is now. */
type Relocate = (path: string) => string;

/** @param hasPreloads Whether a tracer may have been loaded without a flag of Node. */
export const installRuntime = (
  relocate: Relocate = (path) => path,
  hasPreloads: boolean = false,
): boolean =>
  Reflect.set(globalThis, Symbol.for(RUNTIME_KEY), {
    scopeOf: (file: string, resolve: (specifier: string) => string) =>
      scopeOf(relocate(file), resolve, relocate),
    loadAtOnce: (url: string) => hasPreloads || loadAtOnce(relocate(url)),
    loadPackage: (url: string, names: readonly ImportedName[]) => loadPackage(relocate(url), names),
    linkPackage: (url: string, standIn: object) => linkPackage(relocate(url), standIn),
    relocate,
    unset: (name: string, file: string) => new Unset(name, file),
    assertSet: Unset.reject,
    assertImports,
  });

/** The value of a constant in an import cycle, until its file sets it. See early-reads.ts. */
class Unset {
  readonly #message: string;

  constructor(name: string, file: string) {
    this.#message = `Cannot access '${name}' before initialization. ${file} declares it, and is in an import cycle. Move it to a file outside the cycle.`;
  }

  /** Unlike `instanceof`, this test runs no trap of a proxy, such as a lazy `db`. */
  static reject(this: void, value: unknown): void {
    if (typeof value === "object" && value !== null && #message in value)
      throw new ReferenceError(value.#message);
  }
}

/** The bundled files that one computed import may mean, by path and by alias. */
type ImportTable = Readonly<Record<string, () => unknown>>;

/** Returns what depends on a file's location. The file knows it as `__source`. */
function scopeOf(
  file: string,
  resolveInBundle: (specifier: string) => string,
  relocate: Relocate,
): object {
  const nativeRequire = createRequire(file);
  const url = pathToFileURL(file).href;
  const findFile = (specifier: string, table: ImportTable = {}): string | undefined =>
    (isBuiltin(specifier) ? [] : expandSpecifier(specifier, file))
      .flatMap(listCandidates)
      .find((path) => path in table || isFile(path));
  const findBundled = (
    specifier: string,
    written: ImportTable,
  ): ImportTable[string] | undefined => {
    const table = Object.fromEntries(
      Object.entries(written).map(([path, load]) => [relocate(path), load]),
    );
    // A built folder has no tsconfig.json with which to expand an alias.
    const aliased = listCandidates(specifier)
      .map(normalize)
      .find((name) => Object.hasOwn(table, name));
    return table[findFile(specifier, table) ?? aliased ?? ""];
  };
  const resolvePath = (specifier: string, options?: { paths?: string[] }): string =>
    nativeRequire.resolve((!options && findFile(specifier)) || specifier, options);
  const resolveUrl = (specifier: string): string => {
    const found = specifier.endsWith("/") ? undefined : findFile(specifier);
    if (found !== undefined) return pathToFileURL(found).href;
    if (specifier.startsWith(".")) return new URL(specifier, url).href;
    // `require` finds this file's own version of a package, but not its entry for `import`.
    const required = tryOrUndefined(() => pathToFileURL(resolvePath(specifier)).href);
    if (required === undefined || isBuiltin(specifier)) return resolveInBundle(specifier);
    const imported = tryOrUndefined(() => resolveInBundle(specifier)) ?? "";
    return toInstallFolder(imported) === toInstallFolder(required) ? imported : required;
  };
  // `require` also finds a file without its extension.
  const importUnbundled = (specifier: string, options?: object): Promise<object> =>
    importFrom(file, specifier, options).catch((error: unknown) => {
      if (!/^ERR_(MODULE_NOT_FOUND|UNSUPPORTED_DIR)/.test(Object(error).code)) throw error;
      const path = tryOrUndefined(() => resolvePath(specifier));
      if (path === undefined) throw error;
      return import(pathToFileURL(path).href);
    });
  return {
    meta: {
      url,
      filename: file,
      dirname: dirname(file),
      resolve: resolveUrl,
      env: META_ENV,
      // Bun's names.
      path: file,
      dir: dirname(file),
      file: basename(file),
      require: nativeRequire,
    },
    nativeRequire: Object.assign((path: string) => nativeRequire(relocate(path)), nativeRequire),
    resolvePath: Object.assign(resolvePath, nativeRequire.resolve),
    require(table: ImportTable, specifier: string): unknown {
      const bundled = findBundled(specifier, table);
      if (bundled !== undefined) return bundled();
      const path = findFile(specifier) ?? "";
      return nativeRequire(path.endsWith(".json") ? path : specifier);
    },
    async import(table: ImportTable, target: string | URL, options?: object): Promise<unknown> {
      const specifier = String(target);
      const bundled = findBundled(specifier.replace(/\?raw$/, ""), table);
      if (bundled !== undefined) return bundled();
      if (!specifier.endsWith(".json")) return importUnbundled(specifier, options);
      const data: object = nativeRequire(resolvePath(specifier));
      return { ...data, default: data };
    },
  };
}

/** Runs `import()` as if in `file`. Node has no stable function for that. */
function importFrom(file: string, specifier: string, options?: object): Promise<object> {
  const module = new Module(file) as Module & { _compile(code: string, file: string): void };
  module.filename = file;
  module._compile("module.exports = (specifier, options) => import(specifier, options);", file);
  return module.exports(specifier, options);
}

function readViteConstants(): Record<string, unknown> {
  const MODE = process.env["NODE_ENV"] || "development";
  return { MODE, PROD: MODE === "production", DEV: MODE !== "production", SSR: true };
}

/** `import.meta.env` is the live `process.env`, as in Bun, with the constants that Vite adds. */
const META_ENV: Record<string, unknown> = new Proxy(
  {},
  {
    get: (_, name: string) => process.env[name] ?? readViteConstants()[name],
    set: (_, name, value) => Reflect.set(process.env, name, value),
    deleteProperty: (_, name) => Reflect.deleteProperty(process.env, name),
    has: (_, name: string) => META_ENV[name] !== undefined,
    // While a built worker loads, `process.env` inherits the values of the build.
    ownKeys: () =>
      Object.keys({
        ...readViteConstants(),
        ...Object.getPrototypeOf(process.env),
        ...process.env,
      }),
    getOwnPropertyDescriptor: (_, name: string) =>
      name in META_ENV
        ? { value: META_ENV[name], enumerable: true, configurable: true, writable: true }
        : undefined,
  },
);

const loadedPackages = new Map<string, object>();
/** The error of each lazily imported file that imports a name which a package lacks. */
const missingImports = new Map<string, string>();

export const warn = (text: string): boolean => process.stderr.write(`Warning: ${text}\n`);

/** A name that a file imports from a package. */
export interface ImportedName {
  readonly name: string;
  readonly file: string;
  /** Whether only a lazy import reaches the file, which may then never run. */
  readonly isLazy: boolean;
}

/**
 * Tries to load an ES module without letting timers fire between two of the app's files. `require`
 * rejects top-level await, and would bypass the hooks of a preloaded tracer.
 */
function loadAtOnce(url: string): void {
  const flags = [...process.execArgv, process.env["NODE_OPTIONS"]].join(" ");
  if (/(^|\s)(-r|--import|--require|--(experimental-)?loader)\b/.test(flags)) return;
  const path = fileURLToPath(url);
  // `loadPackage` follows, and reports any error.
  if (IS_NODE) tryOrUndefined(() => createRequire(path)(path));
}

/** Imports an installed ES module, by the name after the "#" of its URL if there is one. */
async function loadPackage(url: string, imported: readonly ImportedName[]): Promise<object> {
  const [, specifier] = url.split("#");
  const neighbour = fileURLToPath(`${toInstallFolder(url)}neighbour.cjs`);
  const namespace: object = await (specifier
    ? importFrom(neighbour, decodeURI(specifier))
    : import(url));
  for (const { name, file, isLazy } of imported.filter((each) => !(each.name in namespace))) {
    const text = `${file}: "${specifier ?? url}" does not provide an export named "${name}".`;
    if (!isLazy) throw new SyntaxError(text);
    missingImports.set(file, text);
  }
  loadedPackages.set(url, namespace);
  return namespace;
}

/** Runs first in a lazily imported file. As in Node, a missing export fails only its import. */
function assertImports(file: string): void {
  if (missingImports.has(file)) throw new SyntaxError(missingImports.get(file));
}

/** Shortens the URL of a package's file to that of the node_modules that holds the package. */
const toInstallFolder = (url: string): string => url.replace(/^(.*\/node_modules\/).*/, "$1");

/** Gives the bundle's stand-in for an installed ES module that module's live exports. */
function linkPackage(url: string, standIn: object): void {
  const path = fileURLToPath(url);
  const namespace: object = loadedPackages.get(url) ?? createRequire(path)(path);
  Object.setPrototypeOf(standIn, null);
  for (const name of Reflect.ownKeys(namespace))
    Object.defineProperty(standIn, name, {
      get: () => Reflect.get(namespace, name),
      enumerable: typeof name === "string",
    });
}
