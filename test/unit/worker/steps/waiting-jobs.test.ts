import { expect, test, vi } from "vitest";
import { createAlarm } from "../../../../src/time/alarm.js";
import {
  createWaitingJobs,
  type WaitingJobsOptions,
} from "../../../../src/worker/steps/waiting-jobs.js";

const waitingWith = (given: Partial<WaitingJobsOptions>) =>
  createWaitingJobs({
    alarm: createAlarm(),
    inUse: async () => true,
    onInUse: () => undefined,
    wakeParents: async () => [],
    wakeWatched: async () => [],
    watchPollMs: 1,
    stepsInHand: () => new Set(),
    deliver: async () => ({ last: null, hasLeftOut: false }),
    messagePollMs: Number.POSITIVE_INFINITY,
    rounds: [],
    onError: () => undefined,
    ...given,
  });

test("a step that is taken while the worker asks whether there are any is not forgotten", async () => {
  const waiting = waitingWith({
    async inUse() {
      // The answer is from before this step was committed.
      waiting.use();
      return false;
    },
  });
  const ended = waiting.run();
  await new Promise((resolve) => void setImmediate(resolve));
  expect(waiting.isInUse()).toBe(true);
  waiting.finish();
  await ended;
});

test("a parent is not woken while the worker holds another of its children", async () => {
  const inHand = new Set([1]);
  const woken: number[] = [];
  const waiting = waitingWith({
    async wakeParents(ids) {
      woken.push(...ids);
      return [];
    },
    stepsInHand: () => inHand,
  });
  waiting.childEnded(1);
  waiting.childEnded(2);
  const ended = waiting.run();
  await expect.poll(() => woken).toEqual([2]);
  inHand.clear();
  waiting.childEnded(1);
  await expect.poll(() => woken).toEqual([2, 1]);
  waiting.finish();
  await ended;
});

test("a watched step is looked at until it has ended, also after an error", async () => {
  const wakeWatched = vi
    .fn<WaitingJobsOptions["wakeWatched"]>(async () => [])
    .mockRejectedValueOnce(new Error("Cut off."))
    .mockResolvedValueOnce([2]);
  const waiting = waitingWith({ wakeWatched });
  waiting.watch(1);
  waiting.watch(2);
  const ended = waiting.run();
  await expect.poll(() => wakeWatched.mock.calls.length, { timeout: 10_000 }).toBe(3);
  waiting.finish();
  await ended;
  expect(wakeWatched.mock.calls.map(([ids]) => ids)).toEqual([[1, 2], [1, 2], [2]]);
});

test.for([
  { afterMs: 0, looks: 2 },
  { afterMs: 61_000, looks: 1 },
])("a worker that stops $afterMs ms after a step began has looked $looks times", async (given) => {
  const wakeWatched = vi.fn<WaitingJobsOptions["wakeWatched"]>(async (ids) => ids);
  const waiting = waitingWith({ wakeWatched, watchPollMs: 3_600_000 });
  waiting.watch(1);
  const ended = waiting.run();
  await expect.poll(() => wakeWatched.mock.calls.length).toBe(1);
  const laterMs = performance.now() + given.afterMs;
  using _clock = vi.spyOn(performance, "now").mockReturnValue(laterMs);
  waiting.finish();
  await ended;
  expect(wakeWatched).toHaveBeenCalledTimes(given.looks);
});
