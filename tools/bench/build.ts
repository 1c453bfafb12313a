import { readdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import { buildPackage } from "../build/bundle.js";

const benchFolder = fileURLToPath(new URL(".", import.meta.url));
const outdir = join(benchFolder, "dist");

const RELEASE_PACKAGE = `drizzle-queue-${PREVIOUS_VERSION}`;

/** Builds the published package into the `node_modules` folder of the benchmark programs. */
async function installLibrary(): Promise<void> {
  // Any other package in this folder would shadow the project's.
  rmSync(join(outdir, "node_modules"), { recursive: true, force: true });
  await buildPackage(join(outdir, "node_modules/drizzle-queue"));
  // Without a package.json here, "drizzle-queue" would resolve to this checkout.
  writeFileSync(join(outdir, "package.json"), JSON.stringify({ type: "module", private: true }));
}

/**
 * Precompiles the measured programs, so that results exclude the cost of a TypeScript loader.
 *
 * @returns The output folder.
 */
export async function buildContenders(): Promise<string> {
  await installLibrary();
  const contenders = readdirSync(join(benchFolder, "contenders")).map(
    (file) => `contenders/${file}`,
  );
  const options = {
    absWorkingDir: benchFolder,
    outdir,
    bundle: true,
    packages: "external",
    platform: "node",
    format: "esm",
    target: "node20",
    // Ignore the project's tsconfig, whose `paths` point to src/.
    tsconfigRaw: {},
    sourcemap: true,
  } as const;
  await build({
    ...options,
    entryPoints: ["bench-process.ts", "soak/app.ts", ...contenders],
    splitting: true,
  });
  // Build the same programs against the last release.
  await build({
    ...options,
    entryPoints: ["drizzle-queue", "app-drizzle-queue", "kinds"].map(
      (name) => `contenders/${name}.ts`,
    ),
    entryNames: `contenders/[name]-${PREVIOUS_VERSION}`,
    alias: { "drizzle-queue": RELEASE_PACKAGE },
  });
  return outdir;
}
