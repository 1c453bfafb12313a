import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { cpSync, existsSync, mkdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { basename, join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";

const projectFolder = fileURLToPath(new URL("../../..", import.meta.url));
export const cacheFolder: string = join(projectFolder, "node_modules/.cache/drizzle-queue");

/**
 * Runs `npm install` for a fixture's package.json. The result is cached across processes until that
 * file changes.
 *
 * @param folder Relative to the project, such as `test/support/matrix/postgres-14`.
 * @returns The folder that contains a copy of package.json and its `node_modules`.
 */
export function installFixture(folder: string): string {
  const manifest = readFileSync(join(projectFolder, folder, "package.json"));
  const hash = createHash("sha256").update(manifest).digest("hex").slice(0, 12);
  const target = join(cacheFolder, `${basename(folder)}-${hash}`);
  if (existsSync(target)) return target;

  // Install in a staging folder and rename it, so other processes never see a partial install.
  const stagingFolder = `${target}.${process.pid}`;
  rmSync(stagingFolder, { recursive: true, force: true });
  mkdirSync(stagingFolder, { recursive: true });
  cpSync(join(projectFolder, folder, "package.json"), join(stagingFolder, "package.json"));
  npmInstall(stagingFolder);
  publish(stagingFolder, target);
  return target;
}

/** Runs `npm install` in a folder of its own, outside of this project's settings. */
export function npmInstall(folder: string, ...packages: string[]): void {
  const args = [
    "install",
    "--no-audit",
    "--no-fund",
    "--prefer-offline",
    "--ignore-scripts",
    ...packages,
  ];
  const install = spawnSync("npm", args, {
    cwd: folder,
    encoding: "utf8",
    shell: process.platform === "win32",
  });
  if (install.status !== 0) {
    throw new Error(`npm install failed in ${folder}: ${install.stderr || String(install.error)}`);
  }
}

/** Moves a finished folder into place, where other processes may use it. */
export function publish(stagingFolder: string, target: string): void {
  try {
    renameSync(stagingFolder, target);
  } catch (error) {
    // If another process won the race, use its identical copy.
    if (!existsSync(target)) throw error;
    rmSync(stagingFolder, { recursive: true, force: true });
  }
}
