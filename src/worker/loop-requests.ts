import type { Alarm } from "../time/alarm.js";
import type { ClaimPlans } from "./claim/claim-plans.js";

/** The alarms on which the claim loop and the settle loop sleep. */
export interface LoopAlarms {
  readonly claim: Alarm;
  readonly settle: Alarm;
}

/**
 * What any part of a worker may ask of the two job loops. A request is noted in the claim plan, and an alarm is rung.
 * So no part has to know the loops, which are made last.
 */
export interface LoopRequests extends Pick<ClaimPlans, "pairs" | "yieldsTo"> {
  /** There may be an outcome to write, or room for jobs. */
  notice(): void;
  /** Looks at once for jobs that no notification has named. */
  poll(): void;
  /** Looks at once for jobs that may lie anywhere before the scan positions. */
  scanFully(): void;
  /** A job is due at `dueMs`, and a claim under way may not see it. */
  expect(dueMs: number): void;
}

/** Wakes both loops. */
export function ringLoops({ claim, settle }: LoopAlarms): void {
  claim.ring();
  settle.ring();
}

/** Creates the requests to the loops that follow this plan and sleep on these alarms. */
export const createLoopRequests = (plan: ClaimPlans, alarms: LoopAlarms): LoopRequests => ({
  pairs: plan.pairs,
  yieldsTo: plan.yieldsTo,
  notice: () => ringLoops(alarms),
  poll() {
    plan.poll();
    ringLoops(alarms);
  },
  scanFully() {
    plan.scanFully();
    ringLoops(alarms);
  },
  expect(dueMs) {
    plan.expect(dueMs);
    alarms.claim.ring();
  },
});
