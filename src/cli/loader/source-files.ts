/** Prepares each file of the app, so that it sees its own location instead of the bundle's. */
import { readFileSync } from "node:fs";
import type * as esbuild from "esbuild";
import { followComputedImports } from "./computed-imports.js";
import { mayLoadFilesItself } from "./import-calls.js";
import { memoize } from "./memoize.js";

/** `createPreamble` declares these names in each file that needs them. */
export const SOURCE_DEFINES: Readonly<Record<string, string>> = {
  __dirname: "__source.meta.dirname",
  __filename: "__source.meta.filename",
  "import.meta": "__source.meta",
  "require.resolve": "__source.resolvePath",
  // This applies only to ES modules. esbuild gives a CommonJS file its own.
  module: "__sourceModule",
};

export type SourceLoader = (
  path: string,
  build: esbuild.PluginBuild,
) => Promise<esbuild.OnLoadResult>;

/** @param followsAllImports See `followComputedImports`. */
export const createSourceLoader = (followsAllImports: boolean): SourceLoader =>
  memoize(async (path, build: esbuild.PluginBuild): Promise<esbuild.OnLoadResult> => {
    const text = readFileSync(path, "utf8");
    const compiled = mayLoadFilesItself(text) ? await compile(path, build) : undefined;
    const followed = compiled && followComputedImports(compiled, path, followsAllImports);
    const { contents = text, ...result } = followed || {};
    const source = contents.replace(/^\uFEFF?(#!.*)?/, "");
    // Next.js allows JSX in .js files.
    const loader = path.endsWith(".tsx") ? "tsx" : /\.[cm]?ts$/.test(path) ? "ts" : "jsx";
    return { ...result, contents: createPreamble(source, path) + source, loader };
  });

/** Returns a file as plain JavaScript, or undefined after an error, which the bundle will report. */
export async function compile(
  path: string,
  build: esbuild.PluginBuild,
): Promise<string | undefined> {
  const { target = [] } = build.initialOptions;
  const result = await build.esbuild
    .build({
      entryPoints: [path],
      outfile: `${path}.js`,
      write: false,
      target,
      platform: "node",
      loader: { ".js": "jsx" },
      jsx: "automatic",
      keepNames: true,
      sourcemap: "inline",
      logLevel: "silent",
    })
    .catch(() => undefined);
  return result?.outputFiles[0]?.text;
}

function createPreamble(source: string, path: string): string {
  const parts = [
    /__(dirname|filename|source)|import\s*\.meta|require\s*\??\.resolve/.test(source) &&
      `var __source = __runtime.scopeOf(${JSON.stringify(path)}, __bundleResolve);`,
    // A file that doubles as a script must see that it was imported. Other files may test
    // `typeof module` to learn that they are ES modules.
    /require\??\.main|module\.parent/.test(source) && "var __sourceModule = {};",
    /!\s*module\.parent|module\.parent\s*[=!)]/.test(source) && "module.parent = {};",
  ];
  return parts.filter(Boolean).join("");
}
