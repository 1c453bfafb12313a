import { expect, test } from "vitest";
import { createAlarm } from "../../../../src/time/alarm.js";
import { createWaitingJobs } from "../../../../src/worker/steps/waiting-jobs.js";

test("a step that is taken while the worker asks whether there are any is not forgotten", async () => {
  const waiting = createWaitingJobs({
    alarm: createAlarm(),
    async inUse() {
      // The answer is from before this step was committed.
      waiting.use();
      return false;
    },
    wakeParents: async () => [],
    stepsInHand: () => new Set(),
    deliver: async () => ({ last: null, hasLeftOut: false }),
    messagePollMs: Number.POSITIVE_INFINITY,
    rounds: [],
    onError: () => undefined,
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
  const waiting = createWaitingJobs({
    alarm: createAlarm(),
    inUse: async () => true,
    async wakeParents(ids) {
      woken.push(...ids);
      return [];
    },
    stepsInHand: () => inHand,
    deliver: async () => ({ last: null, hasLeftOut: false }),
    messagePollMs: Number.POSITIVE_INFINITY,
    rounds: [],
    onError: () => undefined,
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
