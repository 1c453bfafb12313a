import { expect, test } from "vitest";
import { buildJobHistories } from "../../tools/crash/checker/history.js";
import { checkOrderingKeys } from "../../tools/crash/checker/invariants/ordering.js";
import type { AuditEntry, AuditedRow } from "../../tools/crash/ledger/entries.js";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";
import { KEY_COUNT } from "../../tools/crash/plan/workload.js";

const QUEUED: AuditedRow = {
  status: "queued",
  version: 0,
  attempts: 0,
  maxAttempts: 10,
  queue: "default",
  priority: 5,
  dueMs: 0,
  leaseMs: null,
  lockedBy: null,
  expired: 0,
  isUnwanted: false,
  isBlocked: false,
  limitKey: null,
  round: 0,
};
const RUNNING: AuditedRow = { ...QUEUED, status: "running", version: 1, attempts: 1, leaseMs: 1 };
const WAITING: AuditedRow = { ...QUEUED, isBlocked: true };
const DONE: AuditedRow = { ...RUNNING, status: "done", leaseMs: null };

type Step = readonly [jobId: number, from: AuditedRow | null, to: AuditedRow];

/** Returns the ordering violations for these row changes of one ordering key, `apartMs` apart. */
function findViolations(steps: readonly Step[], apartMs = 1): readonly string[] {
  const audit = steps.map(
    ([jobId, from, to], seq): AuditEntry => ({
      seq,
      atMs: seq * apartMs,
      statementMs: seq * apartMs,
      xid: `${seq}`,
      who: "w1.1",
      app: "",
      op: from === null ? "INSERT" : "UPDATE",
      jobId,
      no: KEY_COUNT,
      name: "ordered",
      old: from,
      new: to,
      hasSteps: false,
      hasLine: false,
      isConverted: false,
      writesProgress: false,
    }),
  );
  const ledger = { audit, attempts: [], effects: [], outside: [] } as unknown as Ledger;
  return checkOrderingKeys(ledger, buildJobHistories(ledger)).violations;
}

// The naive-queue run has too few ordered jobs to trigger these violations reliably.
test("the invariant checker flags jobs with the same ordering key that overlap or are unblocked out of order", () => {
  const two: Step[] = [
    [1, null, QUEUED],
    [2, null, QUEUED],
    [1, QUEUED, RUNNING],
  ];
  expect(findViolations([...two, [1, RUNNING, DONE], [2, QUEUED, RUNNING]])).toEqual([]);
  expect(findViolations([...two, [2, QUEUED, RUNNING]])).toEqual([
    "job 2 was claimed while 1 of the same key was in progress",
  ]);
  const waiting: Step[] = [
    [1, null, QUEUED],
    [2, null, WAITING],
    [3, null, WAITING],
    [1, QUEUED, RUNNING],
  ];
  expect(findViolations([...waiting, [1, RUNNING, DONE], [2, WAITING, RUNNING]], 20_000)).toEqual(
    [],
  );
  expect(findViolations([...waiting, [1, RUNNING, DONE], [3, WAITING, RUNNING]], 20_000)).toEqual([
    "job 3 was unblocked before 2 of the same key, which had waited for 80000 ms",
  ]);
  expect(findViolations([...waiting, [2, WAITING, RUNNING]])).toEqual([
    "job 2 was claimed while 1 of the same key was in progress",
  ]);
  const freed: Step[] = [
    [1, null, WAITING],
    [2, null, WAITING],
    [2, WAITING, QUEUED],
  ];
  expect(findViolations(freed)).toEqual([]);
  expect(findViolations(freed, 20_000)).toEqual([
    "job 2 was unblocked before 1 of the same key, which had waited for 40000 ms",
  ]);
});
