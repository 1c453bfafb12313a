import { expect, test } from "vitest";
import type { ClaimedJob, ClaimResult } from "../../../src/engine/claim/result.js";
import { createScanCursors } from "../../../src/engine/claim/scan-cursors.js";
import { claimedJob, claimResult } from "../../support/claims.js";

const SECOND_US = 1_000_000;
const NOW_US = 1_000 * SECOND_US;

function job(priority: number, atUs: number, id: number, queue = "default"): ClaimedJob {
  return claimedJob({ id, queue, priority, position: { atUs, id } });
}

/** Builds the result of a claim that reached its limit. */
function fullResult(...jobs: ClaimedJob[]): ClaimResult {
  return claimResult({ jobs, nowUs: NOW_US, isFull: true });
}

const partialResult = (...jobs: ClaimedJob[]): ClaimResult => ({
  ...fullResult(...jobs),
  isFull: false,
});

const getCursor = (cursors: ReturnType<typeof createScanCursors>, priority: number) =>
  cursors.nextPairs().find((pair) => pair.priority === priority)?.cursor;

test("a new worker has no saved index position to resume claims from, for any priority", () => {
  const pairs = createScanCursors(["default"]).nextPairs();
  expect(pairs.map((pair) => pair.priority)).toEqual([0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
  expect(pairs.every((pair) => pair.cursor === null)).toBe(true);
});

test("after a claim reaches its row limit, the next claim resumes after the last job claimed", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), fullResult(job(5, 10, 1), job(5, 10, 7)));
  expect(getCursor(cursors, 5)).toEqual({ atUs: 10, id: 7 });
});

test("resumes claims from at least one second before the current time, to allow for late commits", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), fullResult(job(5, NOW_US - 10, 3)));
  expect(getCursor(cursors, 5)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
});

test("claims from the start of the index if the server's clock jumps back, so that no new job is missed", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), partialResult());
  const resultAt = (seconds: number) => ({
    ...partialResult(),
    nowUs: NOW_US + seconds * SECOND_US,
  });
  // A small step back can be the stale timestamp of a slow scan.
  cursors.onResult(cursors.nextPairs(), resultAt(-10));
  expect(getCursor(cursors, 5)).not.toBeNull();
  cursors.onResult(cursors.nextPairs(), resultAt(-60));
  expect(getCursor(cursors, 5)).toBeNull();
});

test("after a claim finds fewer jobs than requested, claims of every priority resume from one second ago", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), partialResult(job(5, 10, 1)));
  expect(getCursor(cursors, 0)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
  expect(getCursor(cursors, 9)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
});

test("a claim filled by high-priority jobs does not advance the saved index positions of lower priorities", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), fullResult(job(5, 10, 1)));
  expect(getCursor(cursors, 4)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
  expect(getCursor(cursors, 6)).toBeNull();
});

test("claiming late-committed jobs does not move the saved index position for later claims backwards", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), fullResult(job(5, 500, 9)));
  cursors.onResult(cursors.nextPairs(), fullResult(job(5, 20, 2)));
  expect(getCursor(cursors, 5)).toEqual({ atUs: 500, id: 9 });
});

test("rotates queues round-robin within each priority", () => {
  const cursors = createScanCursors(["a", "b"]);
  const first = cursors.nextPairs();
  const second = cursors.nextPairs();
  expect(first.slice(0, 2).map((pair) => pair.queue)).not.toEqual(
    second.slice(0, 2).map((pair) => pair.queue),
  );
  expect(second.map((pair) => pair.priority)).toEqual(first.map((pair) => pair.priority));
});

test("never moves the index position from which claims resume past a job that was left unclaimed", () => {
  const cursors = createScanCursors(["default"]);
  const passedOver = { position: { atUs: 20, id: 7 }, priority: 5, needsScan: false };
  cursors.onResult(cursors.nextPairs(), {
    ...fullResult(job(5, 10, 1), job(5, 30, 9)),
    passedOver,
  });
  expect(getCursor(cursors, 5)).toEqual({ atUs: 20, id: 6 });
  expect(getCursor(cursors, 0)).toEqual({ atUs: 20, id: 6 });
});

test("saves no index position to resume from if a claim hits its row limit without claiming a job", () => {
  const cursors = createScanCursors(["default"]);
  cursors.onResult(cursors.nextPairs(), fullResult());
  expect(cursors.nextPairs().every((pair) => pair.cursor === null)).toBe(true);
});

test("reclaiming an expired lease does not advance the index position from which later claims resume", () => {
  const cursors = createScanCursors(["default"]);
  const recovered = { ...job(5, 10, 1), isRecovered: true };
  cursors.onResult(cursors.nextPairs(), { ...fullResult(recovered), hasScanned: true });
  expect([4, 5, 6].map((priority) => getCursor(cursors, priority))).toEqual([
    { atUs: NOW_US - SECOND_US, id: 0 },
    null,
    null,
  ]);
  cursors.onResult(cursors.nextPairs(), {
    ...fullResult(recovered, job(5, 20, 2)),
    hasScanned: true,
  });
  expect(getCursor(cursors, 5)).toEqual({ atUs: 20, id: 2 });
});

test("a claim filled from one queue does not advance the index position from which another queue resumes", () => {
  const cursors = createScanCursors(["a", "b"]);
  const pairs = cursors.nextPairs();
  const [first, second] = pairs.filter(({ priority }) => priority === 5);
  cursors.onResult(pairs, { ...fullResult(job(5, 10, 1, second?.queue)), hasScanned: true });
  const getQueueCursor = (queue: string | undefined, priority: number) =>
    cursors.nextPairs().find((pair) => pair.queue === queue && pair.priority === priority)?.cursor;
  expect(getQueueCursor(first?.queue, 5)).toBeNull();
  expect(getQueueCursor(first?.queue, 4)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
});

test("reclaiming a low-priority job does not make later claims skip higher priorities that were not read", () => {
  const cursors = createScanCursors(["default"]);
  const poisonSuspect = { ...job(7, 10, 2), expiredLeases: 2 };
  cursors.onResult(cursors.nextPairs(), {
    ...fullResult(job(2, 10, 1), poisonSuspect),
    hasScanned: true,
  });
  expect(getCursor(cursors, 1)).toEqual({ atUs: NOW_US - SECOND_US, id: 0 });
  expect([3, 5, 7].map((priority) => getCursor(cursors, priority))).toEqual([null, null, null]);
});
