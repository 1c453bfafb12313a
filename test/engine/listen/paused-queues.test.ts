import { expect, test } from "vitest";
import type { QueueEvent } from "../../../src/base/events.js";
import { createPausedQueues } from "../../../src/engine/listen/arrivals.js";

function createTestPauses() {
  const events: string[] = [];
  const pauses = createPausedQueues({
    workerId: "w",
    queues: ["mails", "reports"],
    emit: (event: QueueEvent) =>
      void events.push(`${event.type} ${"queue" in event ? event.queue : ""}`),
  });
  return { pauses, events };
}

test("emits queue.paused and queue.resumed once per change", () => {
  const { pauses, events } = createTestPauses();
  pauses.update([], 0);
  expect(pauses.update(["mails"], 1)).toEqual({ paused: new Set(["mails"]), hasResumed: false });
  expect(pauses.update(["mails"], 2)).toEqual({ paused: new Set(), hasResumed: false });
  expect(events).toEqual(["queue.paused mails"]);
  expect([pauses.isPaused("mails"), pauses.unpaused()]).toEqual([true, ["reports"]]);
  expect(pauses.update(["reports"], 3)).toEqual({ paused: new Set(["reports"]), hasResumed: true });
  expect(events.slice(1)).toEqual(["queue.paused reports", "queue.resumed mails"]);
  expect(pauses.unpaused()).toEqual(["mails"]);
});

test("ignores a stale pause state that arrives out of order", () => {
  const { pauses, events } = createTestPauses();
  pauses.update(["mails"], 5);
  pauses.update([], 4);
  expect(pauses.isPaused("mails")).toBe(true);
  expect(events).toHaveLength(1);
  pauses.update([], 5);
  expect(pauses.isPaused("mails")).toBe(false);
});

test("refreshing the pause state of some queues leaves that of the other queues unchanged", () => {
  const { pauses, events } = createTestPauses();
  pauses.update(["mails"], 1);
  pauses.update([], 2, ["reports"]);
  expect([pauses.isPaused("mails"), events.length]).toEqual([true, 1]);
  pauses.update([], 3, ["mails"]);
  expect(pauses.isPaused("mails")).toBe(false);
});
