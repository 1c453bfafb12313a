import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { BATCH_MUTANTS } from "../../tools/crash/mutants/batch-mutants.js";
import { LIMIT_ORDER_MUTANTS } from "../../tools/crash/mutants/limit-mutants.js";
import { sourceOf } from "../../tools/crash/mutants/mutant.js";
import { FENCE_MUTANTS, OTHER_MUTANTS } from "../../tools/crash/mutants/mutants.js";
import {
  STEP_MUTANTS,
  STEP_ORDER_MUTANTS,
  STEP_POINT_MUTANTS,
  STEP_RACE_MUTANTS,
} from "../../tools/crash/mutants/step-mutants.js";

const mutants = [
  ...FENCE_MUTANTS,
  ...OTHER_MUTANTS,
  ...STEP_MUTANTS,
  ...STEP_ORDER_MUTANTS,
  ...STEP_POINT_MUTANTS,
  ...STEP_RACE_MUTANTS,
  ...BATCH_MUTANTS,
  ...LIMIT_ORDER_MUTANTS,
];

/** `npm run crash-mutants` takes an hour; that it could run is seen here. */
test.each(mutants)("there is still what to replace: $name", (mutant) => {
  for (const [file, from, to] of mutant.changes) {
    expect(readFileSync(sourceOf(file), "utf8")).toContain(from);
    expect(to).not.toBe(from);
  }
});
