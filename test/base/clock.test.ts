import { afterEach, expect, test, vi } from "vitest";
import { startTimer } from "../../src/base/time.js";

afterEach(() => void vi.useRealTimers());

// Like Cloudflare's timers, the fake timers truncate a delay to whole milliseconds and advance the
// clock by only that much.
test.each([0.25, 1, 7.5])(
  "a timer of %s ms does not fire early on a runtime that truncates fractional delays",
  (aheadMs) => {
    vi.useFakeTimers({ toFake: ["setTimeout", "performance"], loopLimit: 10 });
    const untilMs = performance.now() + aheadMs;
    const sleep = vi.fn<() => void>(() => {
      if (performance.now() < untilMs) startTimer(untilMs - performance.now(), sleep);
    });
    sleep();
    vi.runAllTimers();
    expect(sleep).toHaveBeenCalledTimes(2);
  },
);

test("waits for the full delay even if it exceeds the maximum of setTimeout", () => {
  vi.useFakeTimers();
  const action = vi.fn<() => void>();
  startTimer(5_000_000_000, action);
  vi.advanceTimersByTime(4_999_999_999);
  expect(action).not.toHaveBeenCalled();
  vi.advanceTimersByTime(1);
  expect(action).toHaveBeenCalledOnce();
});
