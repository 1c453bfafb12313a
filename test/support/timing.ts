import { onTestFinished } from "vitest";
import { timing } from "../../src/base/time.js";

/** Ten minutes, which no test outlasts: what happens in a test has not waited for this time. */
export const NEVER_MS = 600_000;

/** Changes built-in times of this process until the test ends. */
export function setTiming(times: Partial<typeof timing>): void {
  const before = { ...timing };
  Object.assign(timing, times);
  onTestFinished(() => void Object.assign(timing, before));
}

/**
 * Fails unless a timer that is already set ends `work` within `ms`. Timers fire in the order of
 * their times however busy the machine is, so this compares two timers and measures nothing.
 */
export function beforeTimerOf<T>(ms: number, work: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`A timer of ${ms} ms came first.`)), ms);
    void work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
