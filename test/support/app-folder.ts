import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  realpathSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { getBuiltPackage } from "./built-package.js";

const projectFolder = fileURLToPath(new URL("../..", import.meta.url));
const nodeModules = join(projectFolder, "node_modules");

const CLI_PACKAGES = ["@exodus/bytes", "acorn", "dotenv", "get-tsconfig", "string-width"];

/** Every package that this project has installed. A scope stands for all of its packages. */
export const allPackages = (): readonly string[] =>
  readdirSync(nodeModules).filter((name) => !name.startsWith("."));

/**
 * Creates a temporary app folder that links only the given `packages` from this project. esbuild
 * stands for all the packages that only the command line needs.
 *
 * @returns The folder's path. The caller must remove it.
 */
export function createAppFolder(packages: readonly string[]): string {
  // Only the native function expands the short names of Windows, such as RUNNER~1.
  const folder = mkdtempSync(join(realpathSync.native(tmpdir()), "drizzle-queue-app-"));
  writeFileSync(join(folder, "package.json"), JSON.stringify({ type: "module" }));
  const cliPackages = packages.includes("esbuild") ? CLI_PACKAGES : [];
  for (const name of [...packages, ...cliPackages]) {
    const link = join(folder, "node_modules", name);
    if (existsSync(link)) continue;
    mkdirSync(dirname(link), { recursive: true });
    symlinkSync(join(nodeModules, name), link, "junction");
  }
  return folder;
}

/** Copies a build of drizzle-queue into the app's `node_modules`, without type declarations. */
export async function installOwnPackage(folder: string): Promise<void> {
  cpSync(await getBuiltPackage(), join(folder, "node_modules/drizzle-queue"), { recursive: true });
}

/** Writes files into an app, creating their folders. */
export function writeAppFiles(
  folder: string,
  files: Readonly<Record<string, string | Uint8Array>>,
): void {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), text);
  }
}
