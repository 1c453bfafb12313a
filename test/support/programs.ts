/** Finds the programs that tests need and npm does not install. .ci/programs.sh installs them. */
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import process from "node:process";

/** Returns every path on PATH that these program names could have, in the order of PATH. */
export const pathsOf = (...names: readonly string[]): readonly string[] =>
  (process.env["PATH"] ?? "")
    .split(delimiter)
    .flatMap((folder) => names.map((name) => join(folder, name)));

/**
 * Returns the first of the paths whose program answers `--version`. That excludes Ubuntu's
 * `chromium-browser`, which only tells you to install a snap.
 */
export const findProgram = (paths: readonly string[]): string | undefined =>
  paths.find((path) => existsSync(path) && spawnSync(path, ["--version"]).status === 0);

/**
 * Returns `isInstalled`, for use as a skip condition.
 *
 * @throws If the program is missing and `CI` is set, because CI must not pass without its tests.
 */
export function requireInCi(debianPackage: string, isInstalled: boolean): boolean {
  if (!isInstalled && process.env["CI"])
    throw new Error(`CI must not skip the tests that need ${debianPackage}. Install that package.`);
  return isInstalled;
}
