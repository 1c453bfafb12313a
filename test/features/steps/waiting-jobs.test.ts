import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createJobWaker } from "../../../src/features/steps/worker.js";
import { createUnsettledJob } from "../../support/outcomes.js";
import { type ContextOverrides, createTestContext } from "../../support/worker-context.js";

type Statements = NonNullable<Parameters<typeof createJobWaker>[1]>;

function setUpWaitingJobs(overrides: Partial<Statements>, change: ContextOverrides = {}) {
  const context = createTestContext({ settings: { pollIntervalMs: 1 }, ...change });
  const waiting = createJobWaker(context, {
    inUse: async () => true,
    wakeParents: async () => [],
    pollParents: async () => [],
    deliver: async () => ({ last: null, hasLockedJobs: false }),
    sweep: async () => null,
    ...overrides,
  });
  return { waiting, tasks: context.tasks };
}

test.for([
  { app: "without messages", messages: {}, withinMs: 72_001, maxPolls: 1 },
  { app: "with messages", messages: { paid: z.null() }, withinMs: 1_201, maxPolls: 10 },
])(
  "a running worker notices when jobs in its database first start using steps (app $app)",
  async (given) => {
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance"] });
    onTestFinished(() => void vi.useRealTimers());
    const inUse = vi.fn<Statements["inUse"]>(async () => false);
    const { waiting, tasks } = setUpWaitingJobs(
      { inUse },
      { messages: given.messages, settings: {} },
    );
    tasks.start();
    await vi.advanceTimersByTimeAsync(9_900);
    expect(inUse.mock.calls.length).toBeLessThanOrEqual(given.maxPolls);
    inUse.mockResolvedValue(true);
    await vi.advanceTimersByTimeAsync(given.withinMs);
    expect(waiting.isInUse()).toBe(true);
  },
);

test("a worker that just recorded a step ignores an older query result saying that no job uses steps", async () => {
  const { waiting, tasks } = setUpWaitingJobs({
    async inUse() {
      // A step is recorded while the poll is in flight, so the poll's result is stale.
      waiting.markInUse();
      return false;
    },
  });
  tasks.start();
  await new Promise((resolve) => void setImmediate(resolve));
  expect(waiting.isInUse()).toBe(true);
  await tasks.finish();
});

test("a worker does not resume a parent job while it is still running another of that job's children", async () => {
  const leasedChildren = new Set([createUnsettledJob(7, { parentId: 1 })]);
  const woken: number[] = [];
  const { waiting, tasks } = setUpWaitingJobs(
    {
      async wakeParents(_, _tables, ids) {
        woken.push(...ids);
        return [];
      },
    },
    { leasedJobs: { all: () => leasedChildren } },
  );
  waiting.childEnded(1);
  waiting.childEnded(2);
  tasks.start();
  await expect.poll(() => woken).toEqual([2]);
  leasedChildren.clear();
  waiting.childEnded(1);
  await expect.poll(() => woken).toEqual([2, 1]);
  await tasks.finish();
});

test("a worker keeps checking whether suspended parent jobs can resume after one check fails", async () => {
  const pollParents = vi
    .fn<Statements["pollParents"]>(async () => [])
    .mockRejectedValueOnce(new Error("Cut off."))
    .mockResolvedValueOnce([2]);
  const { waiting, tasks } = setUpWaitingJobs({ pollParents });
  waiting.watch(1);
  waiting.watch(2);
  tasks.start();
  await expect.poll(() => pollParents.mock.calls.length, { timeout: 10_000 }).toBe(3);
  await tasks.finish();
  expect(pollParents.mock.calls.map(([, , ids]) => ids)).toEqual([[1, 2], [1, 2], [2]]);
});

test.for([
  { afterMs: 0, polls: 2 },
  { afterMs: 61_000, polls: 1 },
])(
  "shutdown rechecks only parent jobs suspended for under a minute (after $afterMs ms: $polls queries)",
  async (given) => {
    const pollParents = vi.fn<Statements["pollParents"]>(async (_, _tables, ids) => ids);
    const { waiting, tasks } = setUpWaitingJobs(
      { pollParents },
      { settings: { pollIntervalMs: 3_600_000 } },
    );
    waiting.watch(1);
    tasks.start();
    await expect.poll(() => pollParents.mock.calls.length).toBe(1);
    const laterMs = performance.now() + given.afterMs;
    using _clock = vi.spyOn(performance, "now").mockReturnValue(laterMs);
    await tasks.finish();
    expect(pollParents).toHaveBeenCalledTimes(given.polls);
  },
);

test("retrying to resume a parent job whose row is locked does not keep the worker from being idle", async () => {
  const wakeParents = vi.fn<Statements["wakeParents"]>(async (_, _tables, ids) => ids);
  const { waiting, tasks } = setUpWaitingJobs({ wakeParents });
  waiting.childEnded(1);
  expect(tasks.hasWork()).toBe(true);
  tasks.start();
  await expect.poll(() => wakeParents.mock.calls.length, { timeout: 10_000 }).toBeGreaterThan(2);
  expect(tasks.hasWork()).toBe(false);
  await tasks.finish();
});

test.for([
  { worker: "an app's", isSingleVersion: false, least: 80, most: 130 },
  { worker: "a test's", isSingleVersion: true, least: 3, most: 6 },
])("$worker worker polls for messages $least to $most times a second", async (given) => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance"] });
  onTestFinished(() => void vi.useRealTimers());
  const deliver = vi.fn<Statements["deliver"]>(async () => ({ last: null, hasLockedJobs: false }));
  const { isSingleVersion } = given;
  const { tasks } = setUpWaitingJobs(
    { deliver },
    { messages: { paid: z.null() }, settings: { pollIntervalMs: 10 }, isSingleVersion },
  );
  tasks.start();
  await vi.advanceTimersByTimeAsync(1_000);
  expect(deliver.mock.calls.length).toBeGreaterThanOrEqual(given.least);
  expect(deliver.mock.calls.length).toBeLessThanOrEqual(given.most);
});
