import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { BACKLOG_MUTANTS } from "../../tools/crash/mutants/backlog-mutants.js";
import { BATCH_MUTANTS } from "../../tools/crash/mutants/batch-mutants.js";
import { JOURNAL_MUTANTS } from "../../tools/crash/mutants/journal-mutants.js";
import { LIMIT_ORDER_MUTANTS } from "../../tools/crash/mutants/limit-mutants.js";
import { mutatedFiles } from "../../tools/crash/mutants/mutant.js";
import { FENCE_MUTANTS, OTHER_MUTANTS } from "../../tools/crash/mutants/mutants.js";
import { SCHEDULE_MUTANTS } from "../../tools/crash/mutants/schedule-mutants.js";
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
  ...BACKLOG_MUTANTS,
  ...JOURNAL_MUTANTS,
  ...SCHEDULE_MUTANTS,
  ...LIMIT_ORDER_MUTANTS,
];

/** Whoever rewrites a text that a mutant replaces rewrites the mutant too, so that it seeds the same fault. */
test.each(mutants)("the source holds each text once for the mutant: $name", (mutant) => {
  const changed = [...mutatedFiles(mutant)];
  expect(changed.some(([path, text]) => text !== readFileSync(path, "utf8"))).toBe(true);
});
