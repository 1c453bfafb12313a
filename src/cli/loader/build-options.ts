/**
 * Configures esbuild to bundle the app's own files, each with its own tsconfig.json. Installed
 * packages stay outside the bundle, and the runtime loads them.
 */
import { existsSync, readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import { dirname, extname, join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import type * as esbuild from "esbuild";
import { resolveFrameworkModule, setUpFrameworkModules } from "./framework-modules.js";

export const ENTRY_NAME = "drizzle-queue-entry.js";

export function buildOptions(files: readonly string[]): esbuild.BuildOptions {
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
    conditions: [
      "bun" in process.versions ? "bun" : "module-sync",
      "node-addons",
      ...(conditions as string[]),
    ],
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
  const loader = path.endsWith(".tsx") ? "tsx" : /\.[cm]?ts$/.test(path) ? "ts" : "jsx";
  return { contents: location + source, loader };
}

function setUpPlugin(build: esbuild.PluginBuild): void {
  setUpFrameworkModules(build);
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
  args: esbuild.OnResolveArgs,
): Promise<esbuild.OnResolveResult | undefined> {
  const { path: specifier, kind, importer, resolveDir, pluginData } = args;
  if (pluginData === resolvePackage) return undefined;
  if (isBuiltin(specifier) || /^(bun$|(bun|npm|jsr):)/.test(specifier)) return { external: true };
  const options = { kind, importer, resolveDir, pluginData: resolvePackage };
  const { path, errors, external } = await build.resolve(specifier, options);
  // An optional package fails only if the code that needs it runs.
  if (errors.length > 0)
    return (
      (await resolveFrameworkModule(build, args)) ??
      (kind === "import-statement" ? undefined : { external: true })
    );
  const isInstalled =
    /[\\/]node_modules[\\/]|\.node$/.test(path) || /^drizzle-queue(\/|$)/.test(specifier);
  if (external || !isInstalled || !/\.([cm]?js|node)$/.test(path)) return undefined;
  return linkInstalled(path, kind);
}

function linkInstalled(
  path: string,
  kind: esbuild.ImportKind,
): esbuild.OnResolveResult | undefined {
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
