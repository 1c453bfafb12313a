import { defineJob } from "drizzle-queue";
import { expect, test } from "vitest";
import { z } from "zod";
import { monotonicMs } from "../../../src/base/time.js";
import type { WorkerContext } from "../../../src/engine/context.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { createThrottleHooks } from "../../../src/features/limits/throttle.js";
import { claimedJob, claimRequest, claimResult } from "../../support/claims.js";

const definition = defineJob({ payload: z.object({}) });
const leasedJob = (limitKey: string | null, queue = "llm"): LeasedJob =>
  new LeasedJob(claimedJob({ queue, limitKey }), definition, performance.now());

/**
 * A worker that has prefetched jobs of two limit keys, one without a key, and one of another queue.
 */
function createWorker() {
  const jobs = [leasedJob("a"), leasedJob("b"), leasedJob(null), leasedJob("a", "other")];
  const hooks = createThrottleHooks({
    leasedJobs: { all: () => jobs },
  } as unknown as WorkerContext);
  return {
    hooks,
    releasedFlags: () => jobs.map((leased) => !leased.mayStart()),
    /** Whether a job with limit key "a" may start if its claim was sent at `sentAtMs`. */
    mayStart(sentAtMs: number): boolean {
      const leased = leasedJob("a");
      hooks.beforeRun([leased], { request: claimRequest(), result: claimResult(), sentAtMs });
      return leased.mayStart();
    },
  };
}

test("throttling a queue releases all its prefetched jobs", () => {
  const { hooks, releasedFlags } = createWorker();
  hooks.onThrottle(leasedJob("a"), { kind: "snooze", delayMs: 1, throttle: "queue" });
  expect(releasedFlags()).toEqual([true, true, true, false]);
});

test("a worker that throttles a limit key does not start that key's jobs from a claim already in flight", () => {
  const { hooks, releasedFlags, mayStart } = createWorker();
  const snoozingJob = leasedJob("a");
  hooks.onThrottle(snoozingJob, { kind: "snooze", delayMs: 3_600_000, throttle: "limitKey" });
  expect(releasedFlags()).toEqual([true, false, false, false]);
  expect(mayStart(monotonicMs() + 1_000)).toBe(false);
  const beforeMs = monotonicMs() - 1;
  hooks.onJobEnd(snoozingJob);
  // Once the throttle is written, the database enforces it, so an operator can end it early.
  expect([mayStart(beforeMs), mayStart(monotonicMs() + 1)]).toEqual([false, true]);
});
