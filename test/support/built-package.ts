import { existsSync, mkdirSync, mkdtempSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { inject } from "vitest";
import { publish } from "./matrix/install-fixture.js";

let built: Promise<string> | undefined;

/**
 * Returns the folder of the package and its CLI as published, without declarations and docs. All
 * processes of a run share it, so callers must not change it. With `FROZEN_RELEASE`, it is that
 * release.
 */
export const getBuiltPackage = (): Promise<string> => (built ??= buildIfMissing());

async function buildIfMissing(): Promise<string> {
  const { FROZEN_RELEASE } = process.env;
  if (FROZEN_RELEASE)
    return fileURLToPath(
      new URL(`../../node_modules/drizzle-queue-${FROZEN_RELEASE}`, import.meta.url),
    );
  const target = join(inject("sharedBuildsFolder"), "package");
  if (existsSync(target)) return target;
  const { buildPackage } = await import("../../tools/build/bundle.js");
  mkdirSync(dirname(target), { recursive: true });
  const stagingFolder = mkdtempSync(`${target}-`);
  await buildPackage(stagingFolder);
  publish(stagingFolder, target);
  return target;
}
