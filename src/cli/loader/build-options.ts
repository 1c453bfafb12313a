/**
 * Configures esbuild to bundle the app's own files, each with its own tsconfig.json. Installed
 * packages stay outside the bundle, and the runtime loads them.
 */
import { resolve } from "node:path";
import process from "node:process";
import type * as esbuild from "esbuild";
import { setUpAssets } from "./assets.js";
import { setUpFrameworkModules } from "./framework-modules.js";
import { createResolver, type Resolver, setUpPackages } from "./packages.js";
import { RUNTIME_KEY } from "./runtime.js";
import { createSourceLoader, SOURCE_DEFINES, type SourceLoader } from "./source-files.js";

export const ENTRY_NAME = "drizzle-queue-entry.js";

/** What builds of the same files share. Both functions remember their results. */
export interface BuildCache {
  /** If false, the bundle omits the lazy imports that esbuild cannot resolve by itself. */
  readonly followsAllImports: boolean;
  readonly resolve: Resolver;
  readonly loadSource: SourceLoader;
  /** These take precedence over the loader's own. */
  readonly plugins: readonly esbuild.Plugin[];
}

export const createBuildCache = (
  followsAllImports: boolean = true,
  plugins: readonly esbuild.Plugin[] = [],
): BuildCache => ({
  plugins,
  followsAllImports,
  resolve: createResolver(),
  loadSource: createSourceLoader(followsAllImports),
});

/** @param shared Without it, each rebuild sees the files as they are then. */
export function buildOptions(files: readonly string[], shared?: BuildCache): esbuild.BuildOptions {
  const paths = files.map((file) => JSON.stringify(resolve(file)));
  const imports = paths.map((path, index) => `import * as module${index} from ${path};`);
  const contents = `${imports.join("")} export default [${paths.map((_, index) => `module${index}`).join()}];`;
  return {
    stdin: { contents, resolveDir: process.cwd(), sourcefile: ENTRY_NAME },
    absWorkingDir: process.cwd(),
    bundle: true,
    write: false,
    format: "esm",
    platform: "node",
    target: `node${process.versions.node}`,
    conditions: listConditions(),
    jsx: "automatic",
    // The queue stores the names of error classes, which the bundle might otherwise change.
    keepNames: true,
    ignoreAnnotations: true,
    logLevel: "silent",
    banner: {
      js: `var __runtime = globalThis[Symbol.for("${RUNTIME_KEY}")], __source = __runtime.scopeOf(${paths[0]}), require = __source.nativeRequire, __bundleResolve = (name) => import.meta.resolve(name), __sourceModule;`,
    },
    define: SOURCE_DEFINES,
    plugins: [
      ...(shared?.plugins ?? []),
      { name: "drizzle-queue", setup: (build) => setUpPlugin(build, shared) },
    ],
  };
}

/** The conditions of `exports` that this process adds to "node". */
export function listConditions(): string[] {
  const flags = [...process.execArgv, process.env["NODE_OPTIONS"] ?? ""].join(" ");
  const conditions = [...flags.matchAll(/(?:--conditions|-C)[= ](\S+)/g)].map(([, name]) => name);
  return [
    "bun" in process.versions ? "bun" : "module-sync",
    "node-addons",
    ...(conditions as string[]),
  ];
}

function setUpPlugin(build: esbuild.PluginBuild, shared: BuildCache | undefined): void {
  let cache: BuildCache;
  build.onStart(() => {
    cache = shared ?? createBuildCache();
  });
  setUpAssets(build);
  setUpFrameworkModules(build);
  setUpPackages(build, (args) => cache.resolve(build, args), shared?.followsAllImports ?? true);
  build.onLoad({ filter: /\.[cm]?[jt]sx?$/, namespace: "file" }, ({ path }) =>
    cache.loadSource(path, build),
  );
}
