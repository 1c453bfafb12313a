import { expect, test, vi } from "vitest";
import { SMALL_MIXED_VERSION_LEVEL as level } from "../../tools/crash/plan/level.js";
import { makeFaultPlan } from "../../tools/crash/plan/make-plan.js";
import { describeFailure, runAndCheck } from "../../tools/crash/run-and-check.js";
import { PREVIOUS_VERSION } from "../compatibility/versions.js";

vi.setConfig({ testTimeout: 600_000 });

/** `npm run crash-test -- --level T1 --beside <version>` runs a larger fleet. */
test(`no job is lost, duplicated or reordered during an upgrade from ${PREVIOUS_VERSION} and a rollback`, async () => {
  const run = await runAndCheck({ level, seed: 1, plan: makeFaultPlan(level, 1) });
  const { isGreen, verdicts } = run;
  expect(isGreen, describeFailure(run)).toBe(true);
  // A run in which nothing happened would prove nothing.
  const idle = verdicts.filter(
    ({ id, checked }) => /^(V|K1|K2|I8|D1|D6)/.test(id) && checked === 0,
  );
  expect(idle).toEqual([]);
});
