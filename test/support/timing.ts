import { onTestFinished, vi } from "vitest";
import type { QueueEvent } from "../../src/base/events.js";
import { timing } from "../../src/base/time.js";
import type { EventSpy } from "./events.js";
import { waitUntil } from "./wait-until.js";

/** Longer than any test, so a timer with this delay never fires. */
export const NEVER_MS = 600_000;

/** Overrides the library's internal intervals and timeouts until the test ends. */
export function setTiming(overrides: Partial<typeof timing>): void {
  const before = { ...timing };
  Object.assign(timing, overrides);
  onTestFinished(() => void Object.assign(timing, before));
}

/**
 * Lifts the two limits that follow a worker's grace period: one second for aborted handlers, and
 * half a second for their outcomes. On a busy machine, they would leave jobs running. Every handler
 * must end and every outcome must be writable, or `stop` never returns.
 */
export async function withPatientShutdown<T>(stop: () => Promise<T>): Promise<T> {
  const { afterAbortMs, finalWriteMs } = timing;
  setTiming({ afterAbortMs: NEVER_MS, finalWriteMs: NEVER_MS });
  return stop().finally(() => Object.assign(timing, { afterAbortMs, finalWriteMs }));
}

/**
 * Moves the monotonic clock forward, once per test. A worker then renews a long lease or enforces a
 * long timeout at once. Short ones would expire by themselves on a busy machine.
 */
export function skipTime(ms: number): void {
  const now = performance.now.bind(performance);
  const spy = vi.spyOn(performance, "now").mockImplementation(() => now() + ms);
  onTestFinished(() => spy.mockRestore());
}

/** Enough to cause a renewal. A lease survives two skips, in case we saw an earlier renewal. */
const LEASES_PER_SKIP = 0.4;

const ATTEMPT_END = /^(job\.(done|failed|cancelled|released|snoozed|waits)|attempt\.errored)$/;

/** A renewal that finds a row locked is repeated, unless the lock was for the attempt's outcome. */
function hasRenewed(events: readonly QueueEvent[]): boolean {
  const ended = events.filter(({ type }) => ATTEMPT_END.test(type)).length;
  return events.some((event) => event.type === "leases.renewed" && event.busy <= ended);
}

/** Like `skipTime`, but for several skips. `events` must listen to the worker. */
export function createSkippableClock(events: EventSpy) {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  const spy = vi.spyOn(performance, "now").mockImplementation(() => now() + skippedMs);
  onTestFinished(() => spy.mockRestore());
  return {
    skip: (ms: number): void => void (skippedMs += ms),
    /** Lets time pass without a lease expiring. The worker must have a job until `isOver`. */
    async passLeases(count: number, leaseMs: number, isOver = () => false): Promise<void> {
      for (let passed = 0; passed < count && !isOver(); passed += LEASES_PER_SKIP) {
        const seen = events.all().length;
        skippedMs += leaseMs * LEASES_PER_SKIP;
        await waitUntil("a renewal", () => isOver() || hasRenewed(events.all().slice(seen)));
      }
    },
  };
}

/**
 * Rejects unless an already scheduled timer settles `work` within `ms`. Timers fire in deadline
 * order, so racing two timers is reliable on a busy machine, unlike measuring elapsed time.
 */
export function raceAgainstTimer<T>(ms: number, work: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`A timer of ${ms} ms came first.`)), ms);
    void work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
