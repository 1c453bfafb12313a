/** Bundles the app's files, warns where the bundle would differ from them, and imports it. */
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import * as esbuild from "esbuild";
import { type BuildCache, buildOptions, createBuildCache } from "./build-options.js";
import { checkCycles } from "./cycles.js";
import { type Draft, orderedBuildOptions } from "./load-order.js";
import { installRuntime } from "./runtime.js";

export type ModuleExports = Readonly<Record<string, unknown>>;

export async function importBundle(files: readonly string[]): Promise<readonly ModuleExports[]> {
  const folder = createBundleFolder(resolve(files[0] ?? ""));
  try {
    const outfile = join(folder, "app.mjs");
    await writeBundle(files, outfile);
    // Otherwise its process would stay in memory for as long as a worker runs.
    await esbuild.stop();
    installRuntime();
    process.setSourceMapsEnabled?.(true);
    return ((await import(pathToFileURL(outfile).href)) as { default: ModuleExports[] }).default;
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

async function writeBundle(files: readonly string[], outfile: string): Promise<void> {
  // A computed import may match a file that does not compile and is never used.
  const draft = await buildDraft(files, createBuildCache()).catch(() =>
    buildDraft(files, createBuildCache(false)),
  );
  checkCycles(draft).forEach(warn);
  await esbuild.build({
    ...orderedBuildOptions(files, draft),
    outfile,
    write: true,
    sourcemap: "inline",
    sourcesContent: false,
  });
}

async function buildDraft(files: readonly string[], cache: BuildCache): Promise<Draft> {
  const result = await esbuild.build({
    ...buildOptions(files, cache),
    write: false,
    metafile: true,
  });
  for (const { id, pluginName, location, text } of result.warnings) {
    // esbuild's own warnings are about style, and the user cannot change an installed package.
    if (id !== "" || pluginName === "" || location?.file.includes("node_modules")) continue;
    warn(location === null ? text : `${location.file}: ${text}`);
  }
  return { code: result.outputFiles[0]?.text ?? "", inputs: result.metafile.inputs, cache };
}

export const warn = (text: string): boolean => process.stderr.write(`Warning: ${text}\n`);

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
