import { randomUUID } from "node:crypto";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { expect, inject, test } from "vitest";
import { PRESSURE_MUTANT, SCENARIO_MUTANTS } from "../../tools/crash/mutants/model-mutants.js";
import { type Mutant, mutation } from "../../tools/crash/mutants/mutant.js";
import type { Library } from "./app.js";
import { type Invariant, Ledger } from "./ledger.js";
import { PRESSURE_CASES, type PressureCase, runUnderPressure } from "./pressure.js";
import { runScenario } from "./scenario.js";

async function importMutant(mutant: Mutant): Promise<Library> {
  const outfile = join(inject("sharedBuildsFolder"), `model-${randomUUID()}.mjs`);
  await build({
    entryPoints: [fileURLToPath(new URL("library.ts", import.meta.url))],
    outfile,
    bundle: true,
    platform: "node",
    target: "node20",
    format: "esm",
    // The `paths` of tsconfig.json resolve the library itself to `src`.
    packages: "external",
    plugins: [mutation(mutant)],
    logLevel: "error",
  });
  return import(outfile);
}

test.each(SCENARIO_MUTANTS)("random scenarios expose an injected bug: $name", async (mutant) => {
  const library = await importMutant(mutant);
  const expected = mutant.expects[0] as Invariant;
  const violated = new Set<Invariant>();
  for (let seed = 10; seed < 40 && !violated.has(expected); seed++) {
    const { violations } = await runScenario({ library, runner: "drains", seed });
    for (const invariant of violations.keys()) violated.add(invariant);
  }
  expect([...violated]).toContain(expected);
});

test(`pressure exposes an injected bug: ${PRESSURE_MUTANT.name}`, async () => {
  const library = await importMutant(PRESSURE_MUTANT);
  const setup = PRESSURE_CASES.get(
    "node-postgres, read committed, a pool that is busy for three leases",
  ) as PressureCase;
  const ledger = new Ledger();
  await expect(runUnderPressure(library, setup, ledger)).rejects.toThrow("to deeply equal []");
  expect([...ledger.violations.keys()]).toContain(PRESSURE_MUTANT.expects[0]);
});
