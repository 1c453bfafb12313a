/** Imports the app's modules (ADR 0066). */
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { inspect } from "node:util";
import * as esbuild from "esbuild";
import { UsageError } from "../command.js";
import { buildOptions } from "./build-options.js";

export type ModuleExports = Readonly<Record<string, unknown>>;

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
    await esbuild.build({ ...buildOptions(files), outfile, write: true });
    // Otherwise its process would stay in memory for as long as a worker runs.
    await esbuild.stop();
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

export function assertExists(file: string): void {
  if (!existsSync(file)) throw new UsageError(`File not found: ${resolve(file)}.`);
}

async function registerTsx(resolveFrom: string): Promise<void> {
  if ("bun" in process.versions || "deno" in process.versions) return;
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
