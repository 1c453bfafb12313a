import fc from "fast-check";
import { expect, test } from "vitest";
import { z } from "zod";
import { defineJob } from "../../../src/define/define-job.js";
import { type AttemptPhase, LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { claimedJob } from "../../support/claims.js";

const definition = defineJob({ payload: z.object({}) });
const createLeasedJob = () => new LeasedJob(claimedJob(), definition, 0);

const TRANSITIONS = {
  start: (leased: LeasedJob) => leased.start(1),
  end: (leased: LeasedJob) => leased.end(),
  endByCommit: (leased: LeasedJob) => leased.end(true),
  drop: (leased: LeasedJob) => leased.markFinished(),
};

type Transition = keyof typeof TRANSITIONS;

const PHASE_ORDER: Readonly<Record<AttemptPhase, number>> = {
  waiting: 0,
  running: 1,
  settling: 2,
  finished: 3,
};

test("a leased job never returns to an earlier state, unless its commit succeeds after the lease seemed lost", () => {
  fc.assert(
    fc.property(
      fc.array(fc.constantFrom(...(Object.keys(TRANSITIONS) as Transition[]))),
      (steps) => {
        const leased = createLeasedJob();
        let started = 0;
        for (const step of steps) {
          const before = leased.phase;
          const isAllowed = TRANSITIONS[step](leased);
          if (step === "start" && isAllowed) started += 1;
          expect(leased.phase !== before).toBe(isAllowed);
          const goesBack = PHASE_ORDER[leased.phase] < PHASE_ORDER[before];
          expect(goesBack).toBe(isAllowed && before === "finished" && step === "endByCommit");
        }
        expect(started).toBeLessThanOrEqual(1);
      },
    ),
    { numRuns: 300 },
  );
});

test("the signal keeps the first abort reason, even if it is first accessed after the abort", () => {
  const leased = createLeasedJob();
  expect([leased.loseLease(), leased.loseLease()]).toEqual([true, false]);
  leased.abort("WORKER_STOPPING", "the worker is stopping.");
  expect(leased.signal.reason).toBe(leased.abortReason);
  expect(leased.abortReason?.code).toBe("LEASE_LOST");
});
