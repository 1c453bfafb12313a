import { rmSync } from "node:fs";
import { expect, test } from "vitest";
import {
  type ProductionOptions,
  runProduction,
} from "../../tools/crash/production/run-production.js";
import { hasPgBouncer } from "../support/pgbouncer.js";

type Control = readonly [bug: string, Omit<ProductionOptions, "seed">, violations: string[]];

const CONTROLS: readonly Control[] = [
  [
    "writes that are lost and falsely confirmed",
    { mutant: "trusted-commit", crashes: 6, promotions: 4 },
    ["P1 step.commit of", "P4 step.commit of", "P4 commit of"],
  ],
  [
    "a sick worker that keeps its jobs",
    {
      mutant: "endless-wait",
      crashes: 0,
      promotions: 0,
      sick: ["rotated-password"],
      leaseSeconds: 10,
    },
    ["P7 rotated-password"],
  ],
];

test.skipIf(!hasPgBouncer()).for(CONTROLS)(
  "the production profile catches %s",
  async ([, options, expected]) => {
    const run = await runProduction({ ...options, seed: 1 });
    const found = run.verdicts.flatMap(({ id, violations }) =>
      violations.map((text) => `${id} ${text}`),
    );
    for (const violation of expected)
      expect(found, run.markdown).toContainEqual(expect.stringContaining(violation));
    if (run.folder !== undefined) rmSync(run.folder, { recursive: true });
  },
);
