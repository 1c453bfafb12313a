/** Examines the app's code without running it. */
import * as esbuild from "esbuild";
import { buildOptions } from "./build-options.js";

/** Returns JavaScript with double quotes and semicolons, or nothing after a syntax error. */
export const normalizeCode = (code: string): Promise<string> =>
  esbuild.transform(code, { loader: "ts" }).then(
    (result) => result.code,
    () => "",
  );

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
