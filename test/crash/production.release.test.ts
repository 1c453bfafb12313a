import { rmSync } from "node:fs";
import { expect, test } from "vitest";
import {
  type ProductionOptions,
  runProduction,
} from "../../tools/crash/production/run-production.js";
import { hasPgBouncer } from "../support/pgbouncer.js";

/** @param violations The start of each violation that the run must report. */
async function expectViolations(
  options: ProductionOptions,
  violations: readonly string[],
): Promise<void> {
  const run = await runProduction(options);
  const found = run.verdicts.flatMap((verdict) =>
    verdict.violations.map((text) => `${verdict.id} ${text}`),
  );
  for (const violation of violations)
    expect(found, run.markdown).toContainEqual(expect.stringContaining(violation));
  if (run.folder !== undefined) rmSync(run.folder, { recursive: true });
}

test.skipIf(!hasPgBouncer())(
  "the production profile catches writes that are lost and falsely confirmed",
  () =>
    expectViolations({ mutant: "trusted-commit", crashes: 6, promotions: 4, seed: 1 }, [
      "P1 step.commit of",
      "P4 step.commit of",
      "P4 commit of",
    ]),
);

test.skipIf(!hasPgBouncer())(
  "the production profile catches a sick worker that keeps its jobs",
  () =>
    expectViolations(
      {
        mutant: "endless-wait",
        crashes: 0,
        promotions: 0,
        sick: ["rotated-password"],
        leaseSeconds: 10,
        seed: 1,
      },
      ["P7 rotated-password"],
    ),
);
