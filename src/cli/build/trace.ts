/** Asks `@vercel/nft` which files the bundles need at run time. */
import { readFileSync, realpathSync } from "node:fs";
import { basename, dirname, join, relative, sep } from "node:path";
import process from "node:process";
import type * as Nft from "@vercel/nft";
import { tryOrUndefined } from "../../base/safe-read.js";
import { listConditions } from "../loader/build-options.js";
import { findFolderWith } from "../project/folders.js";
import { formatInstall, LOCK_FILES } from "../project/packages.js";
import { UsageError } from "../usage-error.js";
import type { Source } from "./bundle-app.js";
import { contains, findCommonFolder, isCode, isInstalled } from "./paths.js";
import { getTracerHints } from "./untraceable-packages.js";

/** @throws {UsageError} If it is not installed. */
export const importTracer = (): Promise<typeof Nft> =>
  import("@vercel/nft").catch((error: unknown) => {
    if (Object(error).code !== "ERR_MODULE_NOT_FOUND") throw error;
    throw new UsageError(
      `build needs @vercel/nft to find the files that your worker uses.\nRun: ${formatInstall(["-D", "@vercel/nft"])}`,
    );
  });

export interface TraceRequest {
  readonly sources: readonly Source[];
  /** Files that are loaded as they are. */
  readonly entries: readonly string[];
  /** The file that exports the worker. */
  readonly worker: string;
  /** The executable of the command line. */
  readonly main: string;
  readonly out: string;
}

export interface Trace {
  /** The folder that the build mirrors. */
  readonly root: string;
  /** The folder that has the lock file. */
  readonly project: string;
  /** Each file or link, with the files that refer to it. An entry refers to itself. */
  readonly files: ReadonlyMap<string, readonly string[]>;
  /** Files of the app to which only a package refers. */
  readonly skipped: readonly string[];
  /** The path of a source, once for each data file that was traced from it. */
  readonly readers: readonly string[];
  readonly warnings: readonly string[];
}

/** The tracer sees a source under another name, since a thread may also load the file itself. */
const SOURCE_SUFFIX = ".bundled.mjs";

const NEVER_COPIED = /\.([cm]?tsx?|[cm]?[jt]s\.map)$/;

/** What the command line imports only for other commands. */
const UNUSED_BY_WORKER =
  /^(esbuild|acorn|@vercel\/nft|pg|postgres|drizzle-orm\/(node-postgres|postgres-js))$|^\.\/commands\/(?!worker)/;

/** The `.env` that dotenv names is not needed: a worker reads its env files where it is started. */
const isDotenvDefault = (path: string, parents: readonly string[]): boolean =>
  basename(path).startsWith(".env") &&
  parents.length > 0 &&
  parents.every((parent) => /[\\/]node_modules[\\/]dotenv[\\/]/.test(parent));

export async function traceFiles(
  nft: typeof Nft,
  { sources, entries, worker, main, out }: TraceRequest,
): Promise<Trace> {
  const virtual = new Map(sources.map((source) => [source.path + SOURCE_SUFFIX, source]));
  const starts = [...new Set([main, ...entries, ...virtual.keys()])];
  const project = findFolderWith(LOCK_FILES) ?? process.cwd();
  const root = findCommonFolder(project, [...starts, ...entries.map((path) => realpathSync(path))]);
  // A linked copy of the library is outside node_modules.
  const isPackaged = (path: string): boolean =>
    isInstalled(path) || contains(join(main, "../.."), path);
  const isWanted = (path: string, isConfiguration: boolean): boolean =>
    isPackaged(path) ||
    basename(path) === "package.json" ||
    (contains(project, path) && !isConfiguration);
  const unresolved: { readonly id: string; readonly parent: string }[] = [];
  const spansApp = createGlobTest(root, worker);
  let hasAppGlob = false;
  const readFile = async (path: string): Promise<string | null> =>
    virtual.get(path)?.code ??
    tryOrUndefined(() => untagStrings(readFileSync(path, "utf8")) + getTracerHints(path)) ??
    null;
  const result = await nft.nodeFileTrace(starts, {
    base: root,
    processCwd: process.cwd(),
    conditions: ["node", ...listConditions()],
    mixedModules: true,
    ignore: (name) => {
      if (contains(out, join(root, name)) || NEVER_COPIED.test(name)) return true;
      hasAppGlob ||= spansApp(name);
      return spansApp(name);
    },
    readFile,
    resolve: async (id, parent, job, isRequire) => {
      const source = virtual.get(parent);
      if (
        source?.bundled.includes(id) ||
        (contains(dirname(main), parent) && UNUSED_BY_WORKER.test(id))
      )
        return [];
      // Like a bundler, `require` finds a file without its extension.
      return nft
        .resolve(id, parent, job, isRequire)
        .catch(() => nft.resolve(id, parent, job, true))
        .catch(() => {
          // Packages try many optional dependencies, and included TypeScript is only read as text.
          if (!isPackaged(parent) && !/\.[cm]?tsx?$/.test(parent)) unresolved.push({ id, parent });
          return [];
        });
    },
  });
  const skipped: string[] = [];
  const files = new Map<string, readonly string[]>();
  for (const [name, { type, parents: names }] of result.reasons) {
    const path = join(root, name);
    const parents = [...names].map((parent) => join(root, parent));
    if (virtual.has(path) || !result.fileList.has(name) || isDotenvDefault(path, parents)) continue;
    // What a package finds in the app's folder is configuration, which may hold secrets.
    const isConfiguration = type.includes("asset") && parents.every(isInstalled);
    if (type.includes("initial")) files.set(path, [path, ...parents]);
    else if (isWanted(path, isConfiguration)) files.set(path, parents);
    else skipped.push(path);
  }
  const toName = (path: string): string => relative(".", virtual.get(path)?.path ?? path);
  const ownCode = [...virtual.keys(), ...files.keys()].filter(
    (path) => hasAppGlob && isCode(path) && !isPackaged(path),
  );
  const globbers = await findGlobbers(nft, ownCode, { root, readFile, spansApp });
  const warnings = [
    ...unresolved.map(
      ({ id, parent }) =>
        `${toName(parent)}: "${id}" was not found. If the worker needs it, install it and build again.`,
    ),
    ...globbers.map(
      (path) =>
        `${toName(path)} has a path that can lead anywhere in your app, so nothing was copied for it. If it reads files that belong in the build, such as templates, pass --include for each file, or for a folder that has nothing private. Files on a volume need nothing.`,
    ),
  ];
  return {
    root,
    project,
    files,
    skipped: skipped.filter((path) => contains(project, path)),
    readers: [...files]
      .filter(([path]) => !isInstalled(path) && !isCode(path) && basename(path) !== "package.json")
      .flatMap(([, parents]) => parents.flatMap((parent) => virtual.get(parent)?.path ?? [])),
    warnings,
  };
}

/**
 * wasm-bindgen tags file names with `String.raw`, which hides them from the tracer. Without a
 * backslash, the tag has no effect.
 */
const untagStrings = (code: string): string =>
  code.replaceAll(/(?<![\w$.])String\.raw(?=\s*`([^`\\$]|\$\{\w+\}){1,300}`)/g, "");

/**
 * The tracer turns `join(process.cwd(), folder, name)` into a glob that spans the app, and would
 * copy private files. The test takes a path or a glob, relative to `root`.
 */
function createGlobTest(root: string, worker: string): (name: string) => boolean {
  const ownPackage = findFolderWith(["package.json"], dirname(worker));
  const apps = [process.cwd(), ownPackage ?? process.cwd()].map((folder) => join(folder, sep));
  return (name) => {
    const [fixed = "", ...rest] = join(root, name).split("*");
    return rest.length > 0 && apps.some((app) => app.startsWith(fixed));
  };
}

interface GlobSearch {
  readonly root: string;
  readonly readFile: (path: string) => Promise<string | null>;
  readonly spansApp: (name: string) => boolean;
}

/** The tracer does not say where a glob comes from, so this shows it one file at a time. */
async function findGlobbers(
  nft: typeof Nft,
  paths: readonly string[],
  { root, readFile, spansApp }: GlobSearch,
): Promise<readonly string[]> {
  const found = new Set<string>();
  for (const path of paths)
    await nft.nodeFileTrace([path], {
      base: root,
      processCwd: process.cwd(),
      mixedModules: true,
      ignore: (name) => {
        if (spansApp(name) && !NEVER_COPIED.test(name)) found.add(path);
        return name.includes("*");
      },
      readFile: async (each) => (each === path ? readFile(path) : ""),
      resolve: async () => [],
    });
  return [...found];
}
