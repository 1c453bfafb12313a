/** Watches the files that a module of the app imports. */
import { resolve } from "node:path";
import process from "node:process";
import * as esbuild from "esbuild";
import { buildOptions, ENTRY_NAME } from "./build-options.js";
import { assertExists } from "./import-modules.js";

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
  // While it is watching, the process of esbuild can outlive its parent.
  process.once("exit", () => void esbuild.stop());
  await context.watch();
}
