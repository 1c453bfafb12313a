/** Imports the bundles of a folder that `build` wrote. */
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { inspect } from "node:util";
import { UsageError } from "../usage-error.js";
import { type BuiltApp, LOAD_ADVICE } from "./built-app.js";
import type { LoadOptions, ModuleExports } from "./import-modules.js";
import { installRuntime, warn } from "./runtime.js";

/** @throws {UsageError} If a variable is missing, or a bundle fails. */
export async function importBuiltApp(
  { url, origin, appFolder, bundles, variables, publicVariables }: BuiltApp,
  options: LoadOptions,
): Promise<readonly ModuleExports[]> {
  if (options["no-bundle"])
    throw new UsageError("Omit --no-bundle: a built folder has no source files.");
  const missing = variables.filter((name) => !(name in process.env));
  if (missing.length > 0)
    throw new UsageError(
      `Set ${missing.join(", ")} for this process. A built worker reads $env/static when it starts.`,
    );
  const [before, now] = [fileURLToPath(origin), fileURLToPath(url)];
  installRuntime((path) => {
    const [from, to] = path.startsWith("file:") ? [origin, url] : [before, now];
    return path.startsWith(from) ? to + path.slice(from.length) : path;
  }, bundles.length > 1);
  // The app's relative paths must lead to the copies of its data files.
  process.chdir(join(now, appFolder));
  process.setSourceMapsEnabled?.(true);
  let modules: readonly ModuleExports[] = [];
  try {
    for (const name of bundles)
      modules = (await import(pathToFileURL(join(now, appFolder, name)).href)).default;
  } catch (error) {
    throw new UsageError(
      `The built worker could not be loaded:\n${inspect(error)}\n${LOAD_ADVICE}`,
    );
  }
  // The app may have set them while it loaded, as with dotenv.
  const unset = publicVariables.filter((name) => !process.env[name]);
  if (unset.length > 0)
    warn(
      `Your code reads variables that were defined at the build, but are unset or empty here: ${unset.join(", ")}. Unlike your web app, the worker has no inlined values. Set those that your jobs need, unless they are empty on purpose. In Docker, repeat their ARG and ENV lines in the worker's stage, and pass --build-arg.`,
    );
  return modules;
}
