import { expect, test, vi } from "vitest";
import {
  countQueueStatements,
  findUnfencedWrites,
  findUnqualifiedNames,
} from "../../tools/crash/gates/sql-gates.js";
import { LEVELS } from "../../tools/crash/plan/level.js";
import { makeFaultPlan } from "../../tools/crash/plan/make-plan.js";
import { describeFailure, runAndCheck } from "../../tools/crash/run-and-check.js";
import { SEED } from "../support/seed.js";

vi.setConfig({ testTimeout: 600_000 });

/** `npm run crash-test -- --level T1` makes a larger run. */
test("a short run with process kills, connection faults and server restarts violates no invariant", async () => {
  const level = LEVELS["T0"];
  if (level === undefined) throw new Error("There is no level T0.");
  const plan = makeFaultPlan(level, SEED);
  const run = await runAndCheck({ level, seed: SEED, plan });
  const { isGreen, verdicts, statements } = run;
  expect(isGreen, describeFailure(run)).toBe(true);
  // A run in which nothing happened would prove nothing.
  for (const { id, checked } of verdicts) expect(checked, id).toBeGreaterThan(0);

  // Check the SQL that the proxy captured during the run.
  expect(countQueueStatements(statements)).toBeGreaterThan(20);
  expect(findUnfencedWrites(statements)).toEqual([]);
  expect(findUnqualifiedNames(statements)).toEqual([]);
});
