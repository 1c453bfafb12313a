/** Imports the bundles of a folder that `build` wrote. */
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { inspect } from "node:util";
import { UsageError } from "../usage-error.js";
import { type BuiltApp, LOAD_ADVICE } from "./built-app.js";
import type { LoadOptions, ModuleExports } from "./import-modules.js";
import { installRuntime } from "./runtime.js";

/** @throws {UsageError} If a variable is missing, or a bundle fails. */
export async function importBuiltApp(
  { url, origin, appFolder, bundles, variables, defaults }: BuiltApp,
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
  const settleDefaults = offerDefaults(defaults);
  try {
    for (const name of bundles)
      modules = (await import(pathToFileURL(join(now, appFolder, name)).href)).default;
  } catch (error) {
    throw new UsageError(
      `The built worker could not be loaded:\n${inspect(error)}\n${LOAD_ADVICE}`,
    );
  } finally {
    settleDefaults();
  }
  return modules;
}

/**
 * The app may set variables while it loads, but dotenv overwrites none. So `process.env` only
 * inherits the defaults, until the returned function sets those that are still needed.
 */
function offerDefaults(defaults: BuiltApp["defaults"]): () => void {
  const { env } = process;
  const prototype: object = Object.getPrototypeOf(env);
  // Docker and Compose make a variable empty if nobody supplies its value.
  const unset = Object.keys(defaults).filter((name) => !env[name]);
  for (const name of unset) delete env[name];
  Object.setPrototypeOf(env, Object.assign(Object.create(prototype), defaults));
  // In Deno, `process.env` inherits nothing.
  for (const name of unset) env[name] ??= defaults[name];
  return () => {
    Object.setPrototypeOf(env, prototype);
    for (const name of unset) env[name] ||= defaults[name];
    const used = unset.filter((name) => env[name] === defaults[name]);
    if (used.length > 0) process.stderr.write(`Using the build's values of ${used.join(", ")}.\n`);
  };
}
