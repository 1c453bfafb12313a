import { spawnSync } from "node:child_process";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cacheFolder } from "./install-fixture.js";

/**
 * Installs a package from conda-forge, unless an earlier call has.
 *
 * @param spec A conda match spec, such as `nodejs=26`.
 * @returns Its `bin` folder, or undefined if micromamba is missing or cannot install that version.
 */
export function installFromCondaForge(
  spec: string,
  folder: string = cacheFolder,
): string | undefined {
  const prefix = join(folder, `conda-${spec.replaceAll(/[^\w.]+/g, "-")}`);
  // An environment contains its own path, so it cannot be built elsewhere and then renamed.
  const marker = join(prefix, ".installed");
  if (!existsSync(marker)) {
    rmSync(prefix, { recursive: true, force: true });
    const channel = ["--override-channels", "--channel", "conda-forge"];
    const args = ["create", "--yes", "--prefix", prefix, ...channel, spec];
    if (spawnSync("micromamba", args, { stdio: "ignore" }).status !== 0) return undefined;
    writeFileSync(marker, "");
  }
  return join(prefix, "bin");
}
