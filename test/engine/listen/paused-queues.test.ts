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
  pauses.update({ paused: [] }, 0);
  expect(pauses.update({ paused: ["mails"] }, 1)).toEqual({ hasPaused: true, hasResumed: false });
  expect(pauses.update({ paused: ["mails"] }, 2)).toEqual({ hasPaused: false, hasResumed: false });
  expect(events).toEqual(["queue.paused mails"]);
  expect([pauses.isPaused("mails"), pauses.unpaused()]).toEqual([true, ["reports"]]);
  expect(pauses.update({ paused: ["reports"] }, 3)).toEqual({ hasPaused: true, hasResumed: true });
  expect(events.slice(1)).toEqual(["queue.paused reports", "queue.resumed mails"]);
  expect(pauses.unpaused()).toEqual(["mails"]);
});

test("ignores a stale pause state that arrives out of order", () => {
  const { pauses, events } = createTestPauses();
  pauses.update({ paused: ["mails"] }, 5);
  pauses.update({ paused: [] }, 4);
  expect(pauses.isPaused("mails")).toBe(true);
  expect(events).toHaveLength(1);
  pauses.update({ paused: [] }, 5);
  expect(pauses.isPaused("mails")).toBe(false);
});

test("refreshing the pause state of some queues leaves that of the other queues unchanged", () => {
  const { pauses, events } = createTestPauses();
  pauses.update({ paused: ["mails"] }, 1);
  pauses.update({ paused: [] }, 2, ["reports"]);
  expect([pauses.isPaused("mails"), events.length]).toEqual([true, 1]);
  pauses.update({ paused: [] }, 3, ["mails"]);
  expect(pauses.isPaused("mails")).toBe(false);
});

test.each([
  { pausedNames: ["a"], hasPaused: false, hasResumed: false, isPaused: true },
  { pausedNames: ["a", "b"], hasPaused: true, hasResumed: false, isPaused: true },
  { pausedNames: ["b"], hasPaused: true, hasResumed: true, isPaused: false },
  { pausedNames: null, hasPaused: false, hasResumed: true, isPaused: false },
  // A poll does not report names.
  { pausedNames: undefined, hasPaused: false, hasResumed: false, isPaused: true },
])("compares the paused name a with $pausedNames", ({ pausedNames, isPaused, ...changes }) => {
  const { pauses } = createTestPauses();
  pauses.update({ paused: [], pausedNames: ["a"] }, 1);
  const report = { paused: [], ...(pausedNames !== undefined && { pausedNames }) };
  expect(pauses.update(report, 2)).toEqual(changes);
  expect([pauses.isPaused("mails", "a"), pauses.isPaused("mails", "c")]).toEqual([isPaused, false]);
});
