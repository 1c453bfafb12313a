/**
 * Imports the app's modules (ADR 0066). esbuild bundles the app's own files, each with its own
 * tsconfig.json. Installed packages stay outside the bundle, and the runtime loads them.
 */
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire, isBuiltin } from "node:module";
import { tmpdir } from "node:os";
import { dirname, extname, join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { inspect } from "node:util";
import * as esbuild from "esbuild";
import { UsageError } from "./command.js";

export type ModuleExports = Readonly<Record<string, unknown>>;

const IS_BUN = "bun" in process.versions;

/** @throws {UsageError} If the file cannot be imported. The message has the cause. */
export const importModule = async (file: string): Promise<ModuleExports> =>
  (await importModules([file]))[0] ?? {};

/**
 * Imports several files, which share the modules that they import.
 *
 * @throws {UsageError} If a file cannot be imported. The message has the cause.
 */
export async function importModules(files: readonly string[]): Promise<readonly ModuleExports[]> {
  for (const file of files) assertExists(file);
  try {
    return await importBundle(files).catch((error: unknown) => {
      if (!isBeyondEsbuild(error)) throw error;
      return importUnbundled(files).catch(() => Promise.reject(error));
    });
  } catch (error) {
    throw new UsageError(`${files.join(", ")} could not be imported:\n${await describe(error)}`);
  }
}

async function importBundle(files: readonly string[]): Promise<readonly ModuleExports[]> {
  const folder = createBundleFolder(resolve(files[0] ?? ""));
  try {
    const outfile = join(folder, "app.mjs");
    await esbuild.build({ ...buildOptions(files), outfile, write: true }).finally(esbuild.stop);
    process.setSourceMapsEnabled?.(true);
    return ((await import(pathToFileURL(outfile).href)) as { default: ModuleExports[] }).default;
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

/**
 * Prefers the app's node_modules, because some libraries, such as pino, resolve package names from
 * the file that calls them.
 */
function createBundleFolder(file: string): string {
  const packages = createRequire(file).resolve.paths("drizzle-queue")?.find(existsSync);
  try {
    if (packages !== undefined) return mkdtempSync(join(packages, ".drizzle-queue-"));
  } catch {
    // A container's files may be read-only.
  }
  return mkdtempSync(join(tmpdir(), "drizzle-queue-"));
}

/** esbuild cannot follow every computed import, such as of each file in a folder. */
const isBeyondEsbuild = (error: unknown): boolean =>
  /MODULE_NOT_FOUND|ERR_UNKNOWN_FILE_EXTENSION|not found in bundle|No loader is configured/.test(
    inspect(error),
  );

/** Lets the runtime load the files, with the app's tsx if it has that. */
async function importUnbundled(files: readonly string[]): Promise<readonly ModuleExports[]> {
  await registerTsx(resolve(files[0] ?? ""));
  const modules: ModuleExports[] = [];
  for (const file of files) modules.push(await import(pathToFileURL(file).href));
  return modules;
}

/**
 * Calls `onChange` once at the start, and then whenever `file`, something that it imports or one of
 * `otherFiles` changes. That includes the creation of a file that was missing.
 */
export async function watchModule(
  file: string,
  otherFiles: readonly string[],
  onChange: () => void,
): Promise<void> {
  assertExists(file);
  const { plugins = [], ...options } = buildOptions([file]);
  const watchFiles = otherFiles.map((other) => resolve(other));
  const watcher: esbuild.Plugin = {
    name: "watcher",
    setup(build) {
      build.onResolve({ filter: /^/, namespace: "" }, ({ importer }) =>
        importer.endsWith(ENTRY_NAME) ? { watchFiles } : undefined,
      );
      build.onEnd(onChange);
    },
  };
  const context = await esbuild.context({ ...options, plugins: [watcher, ...plugins] });
  await context.watch();
}

function assertExists(file: string): void {
  if (!existsSync(file)) throw new UsageError(`File not found: ${resolve(file)}.`);
}

const ENTRY_NAME = "drizzle-queue-entry.js";

function buildOptions(files: readonly string[]): esbuild.BuildOptions {
  const paths = files.map((file) => JSON.stringify(resolve(file)));
  const imports = paths.map((path, index) => `import * as module${index} from ${path};`);
  const contents = `${imports.join("")} export default [${paths.map((_, index) => `module${index}`).join()}];`;
  const flags = [...process.execArgv, process.env["NODE_OPTIONS"] ?? ""].join(" ");
  const conditions = [...flags.matchAll(/(?:--conditions|-C)[= ](\S+)/g)].map(([, name]) => name);
  return {
    stdin: { contents, resolveDir: process.cwd(), sourcefile: ENTRY_NAME },
    bundle: true,
    write: false,
    format: "esm",
    platform: "node",
    target: `node${process.versions.node}`,
    conditions: [IS_BUN ? "bun" : "module-sync", "node-addons", ...(conditions as string[])],
    jsx: "automatic",
    // The queue stores the names of error classes, which the bundle might otherwise change.
    keepNames: true,
    ignoreAnnotations: true,
    sourcemap: "inline",
    sourcesContent: false,
    logLevel: "silent",
    banner: {
      js: `import { createRequire as __createRequire } from "node:module"; const require = __createRequire(${paths[0]});`,
    },
    define: LOCATION_DEFINES,
    plugins: [{ name: "drizzle-queue", setup: setUpPlugin }],
  };
}

/** Each file sees its own location instead of the bundle's. `withLocation` declares these. */
const LOCATION_DEFINES = {
  __dirname: "__sourceFolder",
  __filename: "__sourceFile",
  "import.meta.dirname": "__sourceFolder",
  "import.meta.dir": "__sourceFolder",
  "import.meta.filename": "__sourceFile",
  "import.meta.path": "__sourceFile",
  "import.meta.url": "__sourceUrl",
};

function withLocation({ path }: esbuild.OnLoadArgs): esbuild.OnLoadResult {
  const source = readFileSync(path, "utf8").replace(/^\uFEFF?(#!.*)?/, "");
  const [folder, file, url] = [dirname(path), path, pathToFileURL(path).href].map((text) =>
    JSON.stringify(text),
  );
  const location = /__dirname|__filename|import\.meta/.test(source)
    ? `const __sourceFolder = ${folder}, __sourceFile = ${file}, __sourceUrl = ${url};`
    : "";
  // Next.js allows JSX in .js files.
  const loader = /\.tsx$/.test(path) ? "tsx" : /\.[cm]?ts$/.test(path) ? "ts" : "jsx";
  return { contents: location + source, loader };
}

function setUpPlugin(build: esbuild.PluginBuild): void {
  // A worker runs on a server, but the `react-server` condition would break `react-dom/server`.
  build.onResolve({ filter: /^server-only$|\.css$/ }, ({ path }) => ({ path, namespace: "empty" }));
  build.onLoad({ filter: /^/, namespace: "empty" }, () => ({ contents: "", loader: "js" }));
  build.onResolve({ filter: /^/, namespace: "commonjs" }, ({ path }) => ({ path, external: true }));
  // Through `require`, all of a package's exports can be imported by name, as with any bundler.
  build.onLoad({ filter: /^/, namespace: "commonjs" }, ({ path }) => ({
    contents: `module.exports = require(${JSON.stringify(path)});`,
  }));
  build.onResolve({ filter: /^[^.]|\.node$/ }, (args) => resolvePackage(build, args));
  build.onLoad({ filter: /\.[cm]?[jt]sx?$/, namespace: "file" }, withLocation);
}

/** Keeps an installed package out of the bundle. Returns undefined for the app's own files. */
async function resolvePackage(
  build: esbuild.PluginBuild,
  { path: specifier, kind, importer, resolveDir, pluginData }: esbuild.OnResolveArgs,
): Promise<esbuild.OnResolveResult | undefined> {
  if (pluginData === resolvePackage) return undefined;
  if (isBuiltin(specifier) || /^(bun$|(bun|npm|jsr):)/.test(specifier)) return { external: true };
  const options = { kind, importer, resolveDir, pluginData: resolvePackage };
  const { path, errors, external } = await build.resolve(specifier, options);
  // An optional package fails only if the code that needs it runs.
  if (errors.length > 0) return kind === "import-statement" ? undefined : { external: true };
  const isInstalled =
    /[\\/]node_modules[\\/]|\.node$/.test(path) || /^drizzle-queue(\/|$)/.test(specifier);
  if (external || !isInstalled || !/\.([cm]?js|node)$/.test(path)) return undefined;
  const manifest = readManifest(dirname(path));
  if (needsBundler(manifest) && kind !== "require-resolve") return undefined;
  // An absolute path works from the bundle's folder, and with pnpm's isolated packages.
  if (kind.startsWith("require")) return { path, external: true };
  if (isEsModule(path, manifest)) return { path: pathToFileURL(path).href, external: true };
  return { path, namespace: "commonjs" };
}

interface Manifest {
  readonly type?: string;
  readonly dependencies?: object;
  readonly peerDependencies?: object;
}

function readManifest(folder: string): Manifest {
  const file = join(folder, "package.json");
  if (existsSync(file)) return JSON.parse(readFileSync(file, "utf8").replace(/^\uFEFF/, ""));
  return dirname(folder) === folder ? {} : readManifest(dirname(folder));
}

const needsBundler = ({ dependencies, peerDependencies }: Manifest): boolean =>
  "server-only" in { ...dependencies, ...peerDependencies };

const isEsModule = (path: string, { type }: Manifest): boolean =>
  extname(path) === ".js"
    ? type === "module" || /^(import|export)\s*[\s{*]/m.test(readFileSync(path, "utf8"))
    : extname(path) === ".mjs";

async function registerTsx(resolveFrom: string): Promise<void> {
  if (IS_BUN || "deno" in process.versions) return;
  let loader: string;
  try {
    loader = createRequire(resolveFrom).resolve("tsx");
  } catch {
    return;
  }
  await import(pathToFileURL(loader).href);
}

async function describe(error: unknown): Promise<string> {
  const { errors, warnings } = Object(error) as Partial<esbuild.BuildFailure>;
  if (errors !== undefined && warnings !== undefined) {
    // esbuild's notes advise changing its options, which the user cannot do.
    const messages = errors.map((message) => ({ ...message, notes: [] }));
    return (await esbuild.formatMessages(messages, { kind: "error" })).join("").trimEnd();
  }
  const text = inspect(error).replace(
    /\n\s+at .*(\bnode:|drizzle-queue-\w+[\\/]app\.mjs|[\\/]dist[\\/]cli[\\/]).*?( \{)?$/gm,
    "$2",
  );
  const needsBun = /\bBun is not defined|'bun'|'bun:/.test(text);
  return needsBun ? `${text}\nThis app needs Bun. Run: bunx --bun drizzle-queue` : text;
}
