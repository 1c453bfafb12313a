/** Examines the app's code without running it. */
import * as esbuild from "esbuild";
import { buildOptions, createBuildCache } from "./build-options.js";

/** Allows the decorated parameters of NestJS, and returns the text itself after a syntax error. */
const transform = (code: string, options: esbuild.TransformOptions): Promise<string> =>
  esbuild
    .transform(code, {
      tsconfigRaw: { compilerOptions: { experimentalDecorators: true } },
      ...options,
    })
    .then(
      (result) => result.code,
      () => code,
    );

/** Returns JavaScript with double quotes and semicolons. */
export const normalizeCode = (code: string): Promise<string> => transform(code, { loader: "ts" });

/** Also removes types and optional spaces. Unlike a pattern, it is not misled by `/\/\//`. */
export const removeComments = (code: string, path: string): Promise<string> =>
  transform(code, {
    loader: /\.[cm]?ts$/.test(path) ? "ts" : "tsx",
    minifyWhitespace: true,
    legalComments: "none",
  });

/** Lists `files` and the app's modules and JSON files that they import, even if an import fails. */
export async function listImportedFiles(files: readonly string[]): Promise<string[]> {
  const found: string[] = [];
  const setup = (build: esbuild.PluginBuild): void =>
    build.onLoad({ filter: /\.([cm]?[jt]sx?|json)$/, namespace: "file" }, ({ path }) => {
      if (!path.includes("node_modules")) found.push(path);
      return undefined;
    });
  const cache = createBuildCache(true, [{ name: "list-files", setup }]);
  await esbuild.build(buildOptions(files, cache)).catch(() => undefined);
  return found;
}

/** Finds an import such as `cloudflare:workers` that the file needs, and the loader cannot supply. */
export async function findFrameworkImport(file: string): Promise<string | undefined> {
  const { errors = [] } = await esbuild
    .build({ ...buildOptions([file]), sourcemap: false })
    .catch((failure: Partial<esbuild.BuildFailure>) => failure);
  return errors
    .map(
      ({ location }) => /["']((?:[#$~]|@\/|[\w-]+:)[^"']+)["']/.exec(location?.lineText ?? "")?.[1],
    )
    .find((specifier) => specifier !== undefined);
}
