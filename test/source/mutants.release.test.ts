import { readFileSync } from "node:fs";
import ts from "typescript";
import { expect, test } from "vitest";
import { BACKLOG_MUTANTS } from "../../tools/crash/mutants/backlog-mutants.js";
import { BATCH_MUTANTS } from "../../tools/crash/mutants/batch-mutants.js";
import { CONVERSION_MUTANTS } from "../../tools/crash/mutants/conversion-mutants.js";
import { JOURNAL_MUTANTS } from "../../tools/crash/mutants/journal-mutants.js";
import { LIMIT_MUTANTS } from "../../tools/crash/mutants/limit-mutants.js";
import { PRESSURE_MUTANT, SCENARIO_MUTANTS } from "../../tools/crash/mutants/model-mutants.js";
import { mutatedFiles } from "../../tools/crash/mutants/mutant.js";
import { CANCEL_MUTANTS, FENCE_MUTANTS, OTHER_MUTANTS } from "../../tools/crash/mutants/mutants.js";
import { PRODUCTION_MUTANTS } from "../../tools/crash/mutants/production-mutants.js";
import { RATE_MUTANTS } from "../../tools/crash/mutants/rate-mutants.js";
import { SCHEDULE_MUTANTS } from "../../tools/crash/mutants/schedule-mutants.js";
import {
  STEP_INTERLEAVING_MUTANTS,
  STEP_MUTANTS,
  STEP_POINT_MUTANTS,
  STEP_RACE_MUTANTS,
} from "../../tools/crash/mutants/step-mutants.js";
import { SUCCESSOR_MUTANTS } from "../../tools/crash/mutants/successor-mutants.js";

const mutants = [
  ...FENCE_MUTANTS,
  ...OTHER_MUTANTS,
  ...STEP_MUTANTS,
  ...STEP_INTERLEAVING_MUTANTS,
  ...STEP_POINT_MUTANTS,
  ...STEP_RACE_MUTANTS,
  ...BATCH_MUTANTS,
  ...CANCEL_MUTANTS,
  ...SUCCESSOR_MUTANTS,
  ...CONVERSION_MUTANTS,
  ...BACKLOG_MUTANTS,
  ...JOURNAL_MUTANTS,
  ...SCHEDULE_MUTANTS,
  ...LIMIT_MUTANTS,
  ...RATE_MUTANTS,
  ...SCENARIO_MUTANTS,
  PRESSURE_MUTANT,
  ...Object.values(PRODUCTION_MUTANTS),
];

const CANNOT_FIND_NAME = new Set([2304, 2552]);

/**
 * Returns the identifiers that a file uses without declaring or importing them, including globals.
 */
function findUndeclaredNames(text: string): string[] {
  const file = ts.createSourceFile("file.ts", text, ts.ScriptTarget.Latest);
  const options = { noLib: true, noResolve: true, types: [] };
  const host = { ...ts.createCompilerHost(options), getSourceFile: () => file };
  return ts
    .createProgram(["file.ts"], options, host)
    .getSemanticDiagnostics(file)
    .filter(({ code }) => CANNOT_FIND_NAME.has(code))
    .map(({ start = 0, length = 0 }) => text.slice(start, start + length));
}

/**
 * If you change source text that a mutant patches, update the mutant so that it injects the same
 * bug.
 */
test.each(mutants)(
  "the patch that injects a bug for mutation testing still applies: $name",
  (mutant) => {
    for (const [path, text] of mutatedFiles(mutant)) {
      const source = readFileSync(path, "utf8");
      expect(text).not.toBe(source);
      // A mutant that throws a `ReferenceError` would be caught for the wrong reason.
      const originalNames = findUndeclaredNames(source);
      expect(
        findUndeclaredNames(text).filter(
          (name) => !originalNames.includes(name) && !(name in globalThis),
        ),
      ).toEqual([]);
    }
  },
);
