/** Finds the files that `--include` names. */
import { existsSync, readdirSync, realpathSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import { findInstalled } from "../project/packages.js";
import { UsageError } from "../usage-error.js";
import { contains } from "./paths.js";

/** @throws {UsageError} If the name is neither a path nor an installed package. */
export function listIncluded(name: string, out: string): readonly string[] {
  const path = existsSync(name) ? resolve(name) : findInstalled(name)?.folder;
  if (path === undefined)
    throw new UsageError(
      `--include ${name} is not a file, a folder or an installed package. Name one, without wildcards.`,
    );
  return listFiles(path, out, []);
}

/** Follows links, except those that lead back to a folder above. */
function listFiles(path: string, out: string, above: readonly string[]): readonly string[] {
  if (!existsSync(path) || contains(out, path) || above.includes(realpathSync(path))) return [];
  const stats = statSync(path);
  if (!stats.isDirectory()) return stats.isFile() ? [path] : [];
  return readdirSync(path)
    .filter((name) => name !== "node_modules" && name !== ".git")
    .flatMap((name) => listFiles(join(path, name), out, [...above, realpathSync(path)]));
}
