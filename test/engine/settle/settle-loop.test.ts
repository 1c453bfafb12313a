import { expect, test } from "vitest";
import { createWakeableTimer } from "../../../src/base/time.js";
import { createSettleLoop } from "../../../src/engine/settle/outcomes.js";
import type { SettleItem } from "../../../src/engine/settle/sql.js";
import { createSilentOutcomes, createUnsettledJob } from "../../support/outcomes.js";
import { waitUntil } from "../../support/wait-until.js";

const doneOutcome = { kind: "done", result: null, by: "handler" } as const;
const allSettled = { unsettled: new Map(), rows: [] };

/** Creates a settle loop that writes outcomes with `send`. */
function createLoop(send: (items: readonly SettleItem[]) => Promise<typeof allSettled>) {
  const outcomes = createSilentOutcomes();
  const errors: number[] = [];
  const timer = createWakeableTimer();
  const loop = createSettleLoop({
    timer,
    outcomes,
    send,
    onSettled: () => undefined,
    onError: (_, retryInMs) => void errors.push(retryInMs),
  });
  const completeJob = (id: number): void => {
    outcomes.add(createUnsettledJob(id), doneOutcome);
    timer.wake();
  };
  return { loop, outcomes, errors, completeJob };
}

test("outcomes that arrive while a batch is in flight are sent together after it", async () => {
  const sent: number[] = [];
  const resolvers: (() => void)[] = [];
  const { loop, completeJob } = createLoop(
    (items) =>
      new Promise((resolve) => {
        sent.push(items.length);
        resolvers.push(() => resolve(allSettled));
      }),
  );
  const ended = loop.run();
  completeJob(1);
  await waitUntil("the first batch is sent", () => sent.length === 1);
  for (const id of [2, 3, 4]) completeJob(id);
  resolvers[0]?.();
  await waitUntil("the second batch is sent", () => sent.length === 2);
  loop.finish();
  resolvers[1]?.();
  await ended;
  expect(sent).toEqual([1, 3]);
});

test("resends outcomes after a connection error and backoff, and shutdown waits for them", async () => {
  let tries = 0;
  const { loop, outcomes, errors, completeJob } = createLoop(async () => {
    tries += 1;
    if (tries === 1) throw new Error("Connection terminated");
    return allSettled;
  });
  completeJob(1);
  loop.finish();
  await loop.run();
  expect([tries, outcomes.size()]).toEqual([2, 0]);
  expect(errors).toHaveLength(1);
  expect(errors[0]).toBeGreaterThanOrEqual(50);
});

test("shutdown skips the retry delay of a job outcome whose write hit a lock timeout", async () => {
  let isLocked = true;
  let tries = 0;
  const { loop, outcomes, completeJob } = createLoop(async () => {
    tries += 1;
    if (isLocked) throw Object.assign(new Error("lock timeout"), { code: "55P03" });
    return allSettled;
  });
  const ended = loop.run();
  completeJob(1);
  await waitUntil("the first write was attempted", () => tries === 1);
  isLocked = false;
  loop.finish();
  await ended;
  expect([tries, outcomes.size()]).toEqual([2, 0]);
});

test("sends pending job outcomes along with a claim once 1,000 are waiting for an earlier write to finish", async () => {
  const resolvers: (() => void)[] = [];
  const sent: string[] = [];
  const createSender = (label: string) => (items: readonly SettleItem[]) =>
    new Promise<typeof allSettled>((resolve) => {
      sent.push(`${label} ${items.length}`);
      resolvers.push(() => resolve(allSettled));
    });
  const { loop, completeJob } = createLoop(createSender("by itself"));
  const ended = loop.run();
  completeJob(1);
  await waitUntil("the first batch is sent", () => sent.length === 1);
  for (let id = 2; id <= 1_000; id += 1) completeJob(id);
  loop.piggybackOutcomes(createSender("with a claim"));
  expect(sent).toEqual(["by itself 1"]);
  completeJob(1_001);
  loop.piggybackOutcomes(createSender("with a claim"));
  expect(sent).toEqual(["by itself 1", "with a claim 1000"]);
  loop.finish();
  for (const respond of resolvers) respond();
  await ended;
  expect(sent).toHaveLength(2);
});
