import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { workerRegistry } from "../../../src/engine/listen/sql.js";
import { createWakeUpListener } from "../../../src/engine/listen/wake-up.js";
import { createTestContext, stubConnection } from "../../support/worker-context.js";

beforeEach(() =>
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance"] }),
);
afterEach(() => vi.useRealTimers());

interface WakeUpOverrides {
  readonly queues?: readonly string[];
  readonly register?: ReturnType<typeof workerRegistry>["register"];
  readonly hasFreeSlot?: () => boolean;
  readonly onPoll?: () => void;
}

/** Starts the notification listener task of a mostly idle worker. */
function startWakeUp({
  queues = ["default"],
  register,
  hasFreeSlot = () => true,
  onPoll,
}: WakeUpOverrides) {
  const woken: unknown[] = [];
  let deliver = (_payload: string): void => {};
  const listen: typeof stubConnection = {
    ...stubConnection,
    async listen(_, onNotification) {
      deliver = onNotification;
      return true;
    },
  };
  const context = createTestContext({
    settings: { queues },
    connections: { listen },
    loops: { poll: () => onPoll?.() },
    reportError: () => expect.unreachable(),
  });
  const loops = {
    wake: (job: unknown) => void woken.push(job),
    updatePauses: context.pauses.update,
  };
  createWakeUpListener(
    context,
    [],
    { lifecycle: { hasFreeSlot }, loops },
    {
      register: register ?? (async () => ({ isListening: true, paused: [] })),
      unregister: async () => undefined,
      deleteDead: async () => undefined,
    },
  );
  context.tasks.start();
  return {
    needsFastPolling: context.arrivals.needsFastPolling,
    notify: (payload: string) => deliver(payload),
    woken,
  };
}

test("a worker polls for missed jobs whenever it turns notifications on or off", async () => {
  const slots = { hasFree: true };
  const written: boolean[] = [];
  let polls = 0;
  const wakeUp = startWakeUp({
    async register(_, { isWaiting }) {
      written.push(isWaiting);
      return { isListening: true, paused: [] };
    },
    hasFreeSlot: () => slots.hasFree,
    onPoll: () => (polls += 1),
  });
  // The grace period covers open transactions, and enqueues that reused a cached check for waiting
  // workers.
  await vi.advanceTimersByTimeAsync(1_199);
  expect([written, polls, wakeUp.needsFastPolling()]).toEqual([[true], 1, true]);
  await vi.advanceTimersByTimeAsync(1);
  expect([written, polls, wakeUp.needsFastPolling()]).toEqual([[true], 2, false]);
  await vi.advanceTimersByTimeAsync(3_000);
  expect([written, polls]).toEqual([[true], 2]);
  slots.hasFree = false;
  await vi.advanceTimersByTimeAsync(3_000);
  expect([written, polls]).toEqual([[true, false], 3]);
  slots.hasFree = true;
  await vi.advanceTimersByTimeAsync(4_000);
  expect([written, polls]).toEqual([[true, false, true], 5]);
});

test("polls rapidly after a late heartbeat, since enqueues may have considered the worker dead", async () => {
  let polls = 0;
  let response = Promise.resolve();
  const wakeUp = startWakeUp({
    async register() {
      await response;
      return { isListening: true, paused: [] };
    },
    onPoll: () => (polls += 1),
  });
  await vi.advanceTimersByTimeAsync(9_000);
  expect([polls, wakeUp.needsFastPolling()]).toEqual([2, false]);
  // The next heartbeat is sent at ten seconds, and hangs until this promise resolves.
  response = new Promise((resolve) => setTimeout(resolve, 20_000));
  await vi.advanceTimersByTimeAsync(20_000);
  expect([polls, wakeUp.needsFastPolling()]).toEqual([3, true]);
});

test("parses the job id and queue from a notification, if present", async () => {
  const wakeUp = startWakeUp({
    queues: ["two words"],
  });
  await vi.advanceTimersByTimeAsync(0);
  for (const payload of ["w 7 two words", "another 8 two words", "w"]) wakeUp.notify(payload);
  expect(wakeUp.woken).toEqual([{ id: 7, queue: "two words" }, undefined]);
});

test("a worker stays registered for a paused queue, and turns notifications off if its jobs are frequent", async () => {
  const rows: unknown[] = [];
  const queues = ["mails", "reports"];
  const wakeUp = startWakeUp({
    queues,
    async register(_, row) {
      rows.push([row.queues, row.isWaiting]);
      return { isListening: true, paused: ["mails"] };
    },
  });
  await vi.advanceTimersByTimeAsync(3_000);
  for (let id = 0; id < 5; id += 1) wakeUp.notify(`w ${id} mails`);
  await vi.advanceTimersByTimeAsync(3_000);
  expect([rows, wakeUp.woken]).toEqual([[[queues, true]], []]);
  for (let id = 0; id < 100; id += 1) wakeUp.notify(`w ${id} mails`);
  await vi.advanceTimersByTimeAsync(2_000);
  expect(rows.slice(1)).toEqual([[queues, false]]);
  await vi.advanceTimersByTimeAsync(5_000);
  expect(rows.slice(2)).toEqual([[queues, true]]);
});

test("while a name is paused, frequent notifications turn themselves off, although no claim returns a job", async () => {
  const waiting: boolean[] = [];
  const wakeUp = startWakeUp({
    async register(_, row) {
      waiting.push(row.isWaiting);
      return { isListening: true, paused: [], pausedNames: ["mail"] };
    },
  });
  await vi.advanceTimersByTimeAsync(3_000);
  for (let id = 0; id < 100; id += 1) wakeUp.notify(`w ${id} default`);
  await vi.advanceTimersByTimeAsync(2_000);
  expect([waiting, wakeUp.woken.length]).toEqual([[true, false], 100]);
});
