import { existsSync, mkdirSync, mkdtempSync } from "node:fs";
import { dirname, join } from "node:path";
import { inject } from "vitest";
import { publish } from "./matrix/install-fixture.js";

let built: Promise<string> | undefined;

/**
 * Returns the folder of the package and its CLI as published, without declarations and docs. All
 * processes of a run share it, so callers must not change it.
 */
export const getBuiltPackage = (): Promise<string> => (built ??= buildIfMissing());

async function buildIfMissing(): Promise<string> {
  const target = join(inject("sharedBuildsFolder"), "package");
  if (existsSync(target)) return target;
  const { buildPackage } = await import("../../tools/build/bundle.js");
  mkdirSync(dirname(target), { recursive: true });
  const stagingFolder = mkdtempSync(`${target}-`);
  await buildPackage(stagingFolder);
  publish(stagingFolder, target);
  return target;
}
