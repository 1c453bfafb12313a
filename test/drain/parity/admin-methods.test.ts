import { createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { expect, test } from "vitest";
import { ROWS } from "./cells.js";
import type { Operator } from "./operator.js";

const READ_ONLY_METHODS = [
  "activity",
  "countJobs",
  "countTaggedJobs",
  "explainJob",
  "findJob",
  "findJobs",
  "getJob",
  "getStepDetails",
  "listBacklogs",
  "listBlockedKeys",
  "listFailures",
  "listJobIds",
  "listJobs",
  "listJournal",
  "listOpenChildren",
  "listOverrides",
  "listPausedJobs",
  "listPausedQueues",
  "listProblems",
  "listSaturatedKeys",
  "listSchedules",
  "listSteps",
  "listThrottles",
  "listUserSchedules",
  "listWorkers",
  "readOutput",
];

/** Plays each row's change with an operator that only records which admin methods it calls. */
async function recordAdminCalls(): Promise<ReadonlySet<string>> {
  const called = new Set<string>();
  const admin = new Proxy({}, { get: (_, name: string) => async () => void called.add(name) });
  const db = { transaction: (action: () => Promise<unknown>) => action() };
  const parts: Record<string, object> = { admin, db };
  const op = new Proxy({}, { get: (_, name: string) => parts[name] ?? (async () => {}) });
  for (const { change } of ROWS) await change(op as Operator);
  return called;
}

test("each admin method is the change of a row in the parity table, or is listed as read-only", async () => {
  const methods = Object.keys(createAdmin({ queue: createQueue({ jobs: {} }) }));
  const called = await recordAdminCalls();
  expect(methods.filter((method) => !called.has(method)).sort()).toEqual(READ_ONLY_METHODS);
});
