import { expect, test } from "vitest";
import { buildJobHistories } from "../../tools/crash/checker/history.js";
import {
  checkStateTransitions,
  checkWritesFenced,
} from "../../tools/crash/checker/invariants/versions.js";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";

const QUEUED = { status: "queued", version: 0, attempts: 0, maxAttempts: 9, isUnwanted: false };
const RUNNING = { ...QUEUED, status: "running", version: 1, attempts: 1, lockedBy: "w1" };
const RELEASED = { ...QUEUED, version: 1 };

/** The violations of a job that was claimed and released by w1, and then updated once more. */
function findViolations(last: object): readonly string[] {
  const audit = [
    { op: "INSERT", old: null, new: QUEUED },
    { old: QUEUED, new: RUNNING },
    { old: RUNNING, new: RELEASED },
    { old: RELEASED, new: RELEASED, ...last },
  ].map((entry, seq) =>
    Object.assign({ seq, xid: `${seq}`, jobId: 1, op: "UPDATE", who: "w1" }, entry),
  );
  const ledger = { audit, attempts: [], effects: [], outside: [] } as unknown as Ledger;
  return [checkStateTransitions, checkWritesFenced].flatMap(
    (invariant) => invariant(ledger, buildJobHistories(ledger)).violations,
  );
}

test("the invariant checker accepts progress for a released job only from the worker that had claimed it", () => {
  expect(findViolations({ writesProgress: true })).toEqual([]);
  expect(findViolations({ writesProgress: true, who: "w2" })).toEqual([
    "job 1, claimed by w1, got progress from w2",
  ]);
  expect(findViolations({ writesProgress: true, new: { ...RELEASED, attempts: 1 } })).toHaveLength(
    1,
  );
  expect(findViolations({ writesProgress: false })).toHaveLength(1);
});
