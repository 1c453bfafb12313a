/** Finds the app's installed packages and its package manager. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { UsageError } from "../usage-error.js";
import { foldersUpwards } from "./folders.js";
import { readTextFile } from "./text-files.js";

interface Manifest {
  readonly version?: string;
  readonly type?: string;
  readonly packageManager?: string;
  readonly workspaces?: unknown;
  readonly bin?: Readonly<Record<string, string>>;
  readonly dependencies?: object;
  readonly devDependencies?: object;
}

export const LOCK_FILES: readonly string[] = [
  "pnpm-lock.yaml",
  "bun.lock",
  "bun.lockb",
  "yarn.lock",
  "package-lock.json",
];

function readManifest(folder: string): Manifest {
  try {
    return Object(JSON.parse(readTextFile(join(folder, "package.json"))));
  } catch (error) {
    if (error instanceof UsageError) throw error;
    // Most folders have none, and the package manager reports an invalid one.
    return {};
  }
}

/** Finds the copy of a package that a file in the folder `from` would import. */
export function findInstalled(
  name: string,
  from?: string,
): (Manifest & { readonly folder: string }) | undefined {
  const folder = foldersUpwards(from)
    .map((parent) => join(parent, "node_modules", name))
    .find((path) => existsSync(join(path, "package.json")));
  return folder === undefined ? undefined : { ...readManifest(folder), folder };
}

export function isDeclaredIn(folder: string, name: string): boolean {
  const { dependencies, devDependencies } = readManifest(folder);
  return name in { ...dependencies, ...devDependencies };
}

/** Whether the app or its monorepo's root lists the package. */
export const isDeclared = (name: string): boolean =>
  foldersUpwards().some((folder) => isDeclaredIn(folder, name));

export const isEsmApp = (): boolean => readManifest(".").type === "module";

/** The nearest `packageManager` or lock file decides. */
export function detectManager(): string {
  const hints = foldersUpwards().flatMap((folder) => [
    readManifest(folder).packageManager,
    [...LOCK_FILES, "pnpm-workspace.yaml"].find((name) => existsSync(join(folder, name))),
  ]);
  const hint = hints.find(Boolean) ?? process.env["npm_config_user_agent"] ?? "";
  return /^(pnpm|yarn|bun)/.exec(hint)?.[0] ?? "npm";
}

/** Without `-D`, a package that is already a development dependency remains one. */
export function formatInstall(packages: readonly string[]): string {
  const manager = detectManager();
  const isYarn1 = manager === "yarn" && !existsSync(".yarnrc.yml");
  return [
    manager === "npm" ? "npm install" : `${manager} add`,
    manager === "pnpm" && existsSync("pnpm-workspace.yaml") && "-w",
    isYarn1 && readManifest(".").workspaces !== undefined && "-W",
    packages.every((name) => name.startsWith("drizzle-kit")) && "-D",
    ...packages,
  ]
    .filter(Boolean)
    .join(" ");
}
