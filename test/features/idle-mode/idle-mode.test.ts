import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { createIdleMode, type IdleModeOptions } from "../../../src/features/idle-mode/worker.js";

const HOUR_MS = 3_600_000;

beforeEach(() =>
  vi.useFakeTimers({
    toFake: [
      "setTimeout",
      "clearTimeout",
      "setInterval",
      "clearInterval",
      "setImmediate",
      "performance",
      "Date",
    ],
    now: Date.UTC(2026, 0, 1),
  }),
);
afterEach(() => vi.useRealTimers());

/**
 * Starts idle mode with a loop that ticks every second. `events` records each idle duration and
 * wake-up reason.
 */
function startIdleMode(options: Partial<IdleModeOptions> = {}) {
  const events: (string | number)[] = [];
  const due: number[] = [];
  const idleMode = createIdleMode(HOUR_MS);
  const timer = idleMode.createWakeableTimer();
  let rounds = 0;
  const loop = async (): Promise<void> => {
    for (;;) {
      rounds += 1;
      await timer.sleep(1_000);
    }
  };
  void loop();
  idleMode.start({
    hasWork: () => false,
    isReady: () => true,
    prepare: async () => due.shift() ?? Number.POSITIVE_INFINITY,
    onIdle: (forMs) => void events.push(forMs),
    onAwake: (by) => void events.push(by),
    onError: () => expect.unreachable(),
    ...options,
  });
  return { idleMode, timer, events, due, rounds: () => rounds };
}

const advance = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms);

test("a worker that has been idle for 30 seconds polls only once an hour", async () => {
  const { idleMode, events, rounds } = startIdleMode();
  await advance(10_000);
  idleMode.markActive();
  await advance(29_000);
  expect(events).toEqual([]);
  expect(rounds()).toBeGreaterThan(37);
  await advance(2_000);
  expect(events).toHaveLength(1);
  const before = rounds();
  await advance(HOUR_MS - 42_000);
  expect(rounds()).toBe(before);
  await advance(1_500);
  expect([events[1], rounds()]).toEqual(["time", before + 1]);
  // The poll found no work, so idle mode resumes immediately.
  await advance(1_000);
  expect(events).toHaveLength(3);
  idleMode.stop();
});

test("a worker that wakes for due work stays awake 30 seconds, in case a scheduler enqueues late", async () => {
  const { idleMode, events, due } = startIdleMode();
  due.push(60_000);
  await advance(31_000);
  expect(events).toEqual([60_000]);
  await advance(60_000);
  expect(events).toEqual([60_000, "time"]);
  await advance(29_000);
  expect(events).toHaveLength(2);
  await advance(2_000);
  expect(events).toHaveLength(3);
  idleMode.stop();
});

test("a worker leaves idle mode when one of its timers is woken early or it uses the database", async () => {
  const { idleMode, timer, events, rounds } = startIdleMode();
  await advance(31_000);
  const before = rounds();
  timer.wake();
  await advance(100);
  expect([events.at(-1), rounds()]).toEqual(["notification", before + 1]);
  // There is no work, as if another worker had claimed the job, so idle mode resumes.
  await advance(1_000);
  expect(events).toHaveLength(3);
  idleMode.markActive();
  await advance(29_000);
  expect([events.at(-1), events.length]).toEqual(["use", 4]);
  idleMode.stop();
});

test("does not enter idle mode while work is due, and backs off its checks", async () => {
  let checks = 0;
  const { idleMode, events, rounds } = startIdleMode({
    async prepare() {
      checks += 1;
      return 0;
    },
  });
  await advance(10 * 60_000);
  expect(events).toEqual([]);
  expect(rounds()).toBeGreaterThan(590);
  expect(checks).toBeGreaterThan(15);
  expect(checks).toBeLessThan(30);
  idleMode.stop();
});

test("wakes the worker when the machine resumes from suspend", async () => {
  const { idleMode, events } = startIdleMode();
  await advance(31_000);
  vi.setSystemTime(Date.now() + 2 * HOUR_MS);
  await advance(10_000);
  expect(events[1]).toBe("time");
  idleMode.stop();
});
