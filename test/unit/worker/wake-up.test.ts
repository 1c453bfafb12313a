import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { Connection } from "../../../src/postgres/connection.js";
import { createWakeUp, type WakeUpOptions } from "../../../src/worker/listen/wake-up.js";

beforeEach(() => vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance"] }));
afterEach(() => vi.useRealTimers());

/** One connection that is always there. */
const connection: Connection = {
  run: async () => [],
  listen: async () => true,
  isConnected: () => true,
  isFree: () => true,
  isListening: () => true,
  renew: () => undefined,
  close: async () => undefined,
};

/** Of a worker that always asks for notifications, and hears none. */
const options: WakeUpOptions = {
  connection,
  channel: "channel",
  openQueues: () => ["default"],
  onPaused: () => undefined,
  registration: {
    workerId: "w",
    served: ["default"],
    names: ["note"],
    cancelNames: [],
    pollIntervalMs: 60_000,
  },
  register: async () => ({ isListening: true, paused: [] }),
  unregister: async () => undefined,
  announceRest: async () => true,
  isResting: () => false,
  wantsNotifications: () => true,
  arrivalsAreFrequent: () => false,
  onMessage: () => undefined,
  onChildCancelled: () => undefined,
  onCancelled: () => undefined,
  onWake: () => expect.unreachable(),
  onPoll: () => undefined,
  onError: () => expect.unreachable(),
};

test("looks for jobs whenever it begins or ends to ask for notifications, once more when late transactions have committed, and not in between", async () => {
  const wanted = { wants: true };
  const written: boolean[] = [];
  let looks = 0;
  const wakeUp = createWakeUp({
    ...options,
    async register(_, { isWaiting }) {
      written.push(isWaiting);
      return { isListening: true, paused: [] };
    },
    wantsNotifications: () => wanted.wants,
    arrivalsAreFrequent: () => !wanted.wants,
    onPoll: () => (looks += 1),
  });
  wakeUp.start();
  // A second for transactions that stay open, and for enqueues that relied on the look of another one.
  await vi.advanceTimersByTimeAsync(1_199);
  expect([written, looks, wakeUp.pollsClosely()]).toEqual([[true], 1, true]);
  await vi.advanceTimersByTimeAsync(1);
  expect([written, looks, wakeUp.pollsClosely()]).toEqual([[true], 2, false]);
  await vi.advanceTimersByTimeAsync(3_000);
  expect([written, looks]).toEqual([[true], 2]);
  wanted.wants = false;
  await vi.advanceTimersByTimeAsync(3_000);
  expect([written, looks]).toEqual([[true, false], 3]);
  expect(wakeUp.pollsClosely()).toBe(true);
  wanted.wants = true;
  await vi.advanceTimersByTimeAsync(4_000);
  expect([written, looks]).toEqual([[true, false, true], 5]);
  await wakeUp.stop(100);
});

test("looks, and polls closely, when its row was too old for a while, so that enqueues took it for dead", async () => {
  let looks = 0;
  let answer = Promise.resolve();
  const wakeUp = createWakeUp({
    ...options,
    async register() {
      await answer;
      return { isListening: true, paused: [] };
    },
    onPoll: () => (looks += 1),
  });
  wakeUp.start();
  await vi.advanceTimersByTimeAsync(9_000);
  expect([looks, wakeUp.pollsClosely()]).toEqual([2, false]);
  // The next one is sent after ten seconds, and hangs for as long again.
  answer = new Promise((resolve) => setTimeout(resolve, 20_000));
  await vi.advanceTimersByTimeAsync(20_000);
  expect([looks, wakeUp.pollsClosely()]).toEqual([3, true]);
  await wakeUp.stop(100);
});

test("hears which job was enqueued, and in which queue, where one was", async () => {
  const told: unknown[] = [];
  let notify = (_payload: string): void => {};
  const wakeUp = createWakeUp({
    ...options,
    connection: {
      ...connection,
      async listen(_, onNotification) {
        notify = onNotification;
        return true;
      },
    },
    openQueues: () => ["two words"],
    registration: {
      workerId: "w",
      served: ["two words"],
      names: [],
      cancelNames: [],
      pollIntervalMs: 60_000,
    },
    onWake: (job) => void told.push(job),
  });
  wakeUp.start();
  await vi.advanceTimersByTimeAsync(0);
  for (const payload of ["w 7 two words", "another 8 two words", "w"]) notify(payload);
  expect(told).toEqual([{ id: 7, queue: "two words" }, undefined]);
  await wakeUp.stop(100);
});

test("leaves a paused queue out of its row, puts it back, and polls closely then: who did not see it notifies nobody", async () => {
  let open = ["mails", "reports"];
  let paused: string[] = [];
  const rows: (readonly string[])[] = [];
  let notify = (_payload: string): void => {};
  const wakeUp = createWakeUp({
    ...options,
    connection: {
      ...connection,
      async listen(_, onNotification) {
        notify = onNotification;
        return true;
      },
    },
    openQueues: () => open,
    onPaused: (told) => {
      open = ["mails", "reports"].filter((queue) => !told.includes(queue));
    },
    registration: {
      workerId: "w",
      served: ["mails", "reports"],
      names: [],
      cancelNames: [],
      pollIntervalMs: 60_000,
    },
    async register(_, { queues }) {
      rows.push(queues);
      return { isListening: true, paused };
    },
    onWake: () => undefined,
  });
  wakeUp.start();
  await vi.advanceTimersByTimeAsync(5_000);
  expect(wakeUp.pollsClosely()).toBe(false);
  paused = ["mails"];
  notify("controls");
  await vi.advanceTimersByTimeAsync(3_000);
  expect(rows).toEqual([["mails", "reports"], ["mails", "reports"], ["reports"]]);
  expect(wakeUp.pollsClosely()).toBe(false);
  paused = [];
  notify("controls");
  await vi.advanceTimersByTimeAsync(2_000);
  expect(rows.at(-1)).toEqual(["mails", "reports"]);
  expect(wakeUp.pollsClosely()).toBe(true);
  await vi.advanceTimersByTimeAsync(3_000);
  expect(wakeUp.pollsClosely()).toBe(false);
  await wakeUp.stop(100);
});
