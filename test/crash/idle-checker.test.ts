import { expect, test } from "vitest";
import { checkIdleWorkers } from "../../tools/crash/checker/invariants/idleness.js";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";

/** Runs the idle check on three seconds of statements from a worker that pruned `batches` times. */
function isIdle(byLabel: Record<string, number>, batches = 0) {
  const who = "w1.1";
  const statements = Object.values(byLabel).reduce((sum, count) => sum + count);
  const rest = {
    what: "rest",
    who,
    starts: 0,
    heapBytes: 0,
    firstHeapBytes: 0,
    resources: {},
    objects: {},
  };
  const pruned = { what: "event", who, event: { type: "jobs.pruned" } };
  const ledger = {
    facts: { idle: [{ who, spanMs: 3_000, statements, onJobs: statements, byLabel }] },
    attempts: [rest, ...Array(batches).fill(pruned)],
  };
  return checkIdleWorkers(ledger as unknown as Ledger).violations.length === 0;
}

test("the idle-worker check does not count statements that delete old jobs as wasted queries", () => {
  expect(isIdle({ scan: 15, find_old_children: 11, prune_children: 9 }, 9)).toBe(true);
});

test("the idle-worker check flags repeated cleanup queries that delete nothing", () => {
  expect(isIdle({ scan: 15, find_old_children: 11, prune_children: 9 })).toBe(false);
});

test("the check for excessive queries by an idle worker still fires if the worker also deleted old jobs", () => {
  expect(isIdle({ scan: 18, find_old_children: 1 }, 9)).toBe(true);
  expect(isIdle({ scan: 19, find_old_children: 1 }, 9)).toBe(false);
});
