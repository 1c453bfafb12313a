import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { msUntilIntervalBoundary } from "../../src/base/time.js";

const HOUR_MS = 3_600_000;

beforeEach(() => void vi.useFakeTimers({ toFake: ["Date"] }));
afterEach(() => void vi.useRealTimers());

test.each([
  ["12:00:00", 60 * 60],
  ["12:20:00", 40 * 60],
  ["12:59:30", 30],
  // A boundary this close is skipped, so a timer that fires slightly early does not poll twice.
  ["12:59:58", 60 * 60 + 2],
])(
  "at %s, returns %i seconds until the next full hour, skipping one that is only moments away",
  (time, seconds) => {
    vi.setSystemTime(`2026-01-01T${time}Z`);
    expect(msUntilIntervalBoundary(HOUR_MS)).toBe(seconds * 1_000);
  },
);
