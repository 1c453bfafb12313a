import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { createWakeableTimer } from "../../src/base/time.js";
import {
  type BackgroundTask,
  BackgroundTasks,
  type TaskRun,
} from "../../src/engine/background-tasks.js";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const advance = (ms = 5): Promise<unknown> => vi.advanceTimersByTimeAsync(ms);

/** Starts one task. Each of its runs stays in flight until the test calls `endRun`. */
function startTask(options: Partial<BackgroundTask> = {}) {
  const onError = vi.fn<() => void>();
  const runner = new BackgroundTasks({ createWakeableTimer, onError });
  const runs: TaskRun[] = [];
  let settle: (result: number | Error) => void;
  const task = runner.add({
    name: "task",
    run: (run) =>
      new Promise((resolve, reject) => {
        runs.push(run);
        settle = (result) => (result instanceof Error ? reject(result) : resolve(result));
      }),
    ...options,
  });
  runner.start();
  const endRun = async (result: number | Error = Infinity): Promise<void> => {
    settle(result);
    await advance();
  };
  return { runner, task, runs, endRun, onError };
}

test("hasWork() stays false during a background task that was started by its timer or by wake()", async () => {
  const { runner, task, runs, endRun } = startTask();
  await endRun(1_000);
  expect(runs).toHaveLength(1);
  await advance(1_000);
  expect([runs.length, runner.hasWork()]).toEqual([2, false]);
  task.wake();
  await endRun();
  expect([runs.length, runner.hasWork()]).toEqual([3, false]);
});

test("requesting a running background task keeps hasWork() true until the task has run once more", async () => {
  const { runner, task, runs, endRun } = startTask();
  task.request();
  task.request();
  expect([runner.hasWork(), task.hasPendingRequest()]).toEqual([true, true]);
  await endRun();
  expect([runner.hasWork(), task.hasPendingRequest()]).toEqual([true, false]);
  await endRun();
  expect(runner.hasWork()).toBe(false);
  expect(runs).toMatchObject([{ isRequested: false }, { isRequested: true }]);
});

test("hasWork() is true from a background task's call to markBusy() until that run ends", async () => {
  const { runner, runs, endRun } = startTask();
  runs[0]?.markBusy();
  expect(runner.hasWork()).toBe(true);
  await endRun();
  expect(runner.hasWork()).toBe(false);
});

test("hasWork() is true between runs of a background task that still has work queued in memory", async () => {
  const { runner, endRun } = startTask({ hasWork: () => true });
  await endRun();
  expect(runner.hasWork()).toBe(true);
});

test("hasWork() is false while a failed background task waits for its retry", async () => {
  const { runner, task, runs, endRun, onError } = startTask({ isBusyUntilFirstRun: true });
  expect(runner.hasWork()).toBe(true);
  const error = new Error("connection refused");
  await endRun(error);
  expect(onError).toHaveBeenCalledExactlyOnceWith("task", error, expect.any(Number));
  task.wake();
  await advance();
  expect([runs.length, runner.hasWork()]).toEqual([1, false]);
  await advance(100);
  expect(runs[1]?.isRequested).toBe(true);
  task.request();
  await endRun();
  expect(runner.hasWork()).toBe(true);
});

test.for([
  { pollsForWork: true, names: undefined, count: 1 },
  { pollsForWork: true, names: ["task"], count: 1 },
  { pollsForWork: true, names: ["other"], count: 0 },
  { pollsForWork: false, names: undefined, count: 0 },
])(
  "runNow(names) runs a background task only if the task polls for work and the names select it: %j",
  async ({ pollsForWork, names, count }) => {
    const resetTimers = vi.fn<() => void>();
    const { runner, runs, endRun } = startTask({ pollsForWork, runNow: resetTimers });
    await endRun();
    runner.runNow(names);
    expect(runner.hasWork()).toBe(count > 0);
    await advance();
    expect(runs).toHaveLength(1 + count);
    expect(resetTimers).toHaveBeenCalledTimes(count);
  },
);

test("shutdown waits for a running background task before calling flush(), whose error it reports", async () => {
  const error = new Error("connection lost");
  const stop = vi.fn<() => void>();
  const { runner, runs, endRun, onError } = startTask({ stop, flush: () => Promise.reject(error) });
  runner.stop();
  expect(runner.isStopping()).toBe(true);
  expect(stop).toHaveBeenCalledOnce();
  const finished = runner.finish();
  await advance();
  expect(onError).not.toHaveBeenCalled();
  await endRun(0);
  await finished;
  expect(onError).toHaveBeenCalledExactlyOnceWith("task", error, 0);
  expect(runs).toHaveLength(1);
});

test("shutdown does not wait for a task that has nothing to flush", async () => {
  await expect(startTask().runner.finish()).resolves.toBeUndefined();
});
