/** Reads the "drizzle-queue" section of the app's package.json, which `init` writes. */

import { existsSync } from "node:fs";
import { isObject } from "../../base/options.js";
import { UsageError } from "../usage-error.js";
import { readTextFile } from "./text-files.js";

export interface Settings {
  /** The file that exports the worker or the drain. */
  readonly worker?: string;
  /** The default of `--schema`. */
  readonly schema?: string;
  /** The default of `--prefix`. */
  readonly prefix?: string;
  /** The environment variable that holds the URL of the app's database. */
  readonly urlVariable?: string;
  /** A further folder with env files, such as another package of a monorepo. */
  readonly envFolder?: string;
}

const SETTING_NAMES = ["worker", "schema", "prefix", "urlVariable", "envFolder"];

/** @throws {UsageError} If the section is invalid. */
export function readSettings(): Settings {
  const text = existsSync("package.json") ? readTextFile("package.json") : "";
  if (!/"drizzle-queue"\s*:\s*\{/.test(text)) return {};
  let section: unknown;
  try {
    section = JSON.parse(text)["drizzle-queue"];
  } catch (error) {
    throw new UsageError(`package.json is not valid JSON: ${(error as Error).message}`);
  }
  if (!isObject(section)) return {};
  for (const [name, value] of Object.entries(section))
    if (!SETTING_NAMES.includes(name) || typeof value !== "string")
      throw new UsageError(
        `package.json has an invalid setting "${name}" under "drizzle-queue". The settings are "worker", "schema", "prefix", "urlVariable" and "envFolder", and each is a string.`,
      );
  return section;
}

/** @throws {UsageError} Unless the arguments or the settings name exactly one file. */
export function findWorkerModule(command: string, args: readonly string[]): string {
  if (args.length > 1) throw new UsageError(`${command} takes one file, got ${args.length}.`);
  const file = args[0] ?? readSettings().worker;
  if (file !== undefined) return file;
  throw new UsageError(
    `${command} requires the file that exports your worker. Run it in the package where you ran drizzle-queue init, or name the file: drizzle-queue ${command} src/worker.ts`,
  );
}
