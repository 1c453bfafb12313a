/** Runs the examples and the tutorial in an app that has installed a build of the source. */
import { cpSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterAll, beforeAll, inject, vi } from "vitest";
import { expectExampleOutput, type Program, startNode } from "../../../examples/run-program.js";
import { followTutorial } from "../../../examples/tutorial.js";
import { allPackages, createAppFolder, installOwnPackage } from "../../../support/app-folder.js";
import { EXAMPLE_OUTPUTS } from "./example-outputs.js";
import { testEachProgram } from "./intended-breaks.js";
import { readReleasedPage, releaseFolder } from "./manual.js";

// As much as the heavy tests of today's examples get.
vi.setConfig({ testTimeout: 120_000 });

let folder: string;
beforeAll(async () => {
  folder = createAppFolder(allPackages());
  await installOwnPackage(folder);
  cpSync(join(releaseFolder, "examples"), join(folder, "examples"), { recursive: true });
});
afterAll(() => rmSync(folder, { recursive: true, force: true }));

const start = (...args: readonly string[]): Program =>
  startNode(["--import", "tsx", ...args], folder, {
    ...process.env,
    DATABASE_URL: inject("databaseUrl"),
  });

const TUTORIAL = "docs/guide/getting-started.md";

const runs = new Map<string, () => Promise<void>>([
  [TUTORIAL, () => followTutorial(readReleasedPage(TUTORIAL))],
]);
for (const [name, output] of Object.entries(EXAMPLE_OUTPUTS)) {
  const path = `examples/${name}/main.ts`;
  runs.set(path, () => expectExampleOutput(start(path), output));
}

testEachProgram("runs", runs, (run) => run());
