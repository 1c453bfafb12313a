import { expect, test } from "vitest";
import { createPrunePass } from "../../../src/engine/prune/prune-pass.js";
import type { ExpiredRow } from "../../../src/engine/prune/sql.js";

const FOREIGN_KEY_ERROR = new Error("a foreign key holds it");

/**
 * Simulates a table of prunable rows, some of them protected from deletion. The clock advances only
 * with simulated work.
 *
 * With `byTrigger`, a trigger protects the rows instead of a foreign key, so only a failed delete
 * reveals them.
 */
function simulateTable(options: {
  rows: number;
  protectedIds?: readonly number[];
  rowMs?: number;
  byTrigger?: boolean;
}) {
  const { protectedIds = [], rowMs = 0, byTrigger = false } = options;
  const rows = new Set(Array.from({ length: options.rows }, (_, index) => index + 1));
  const searches: { readonly from: number; readonly limit: number }[] = [];
  const deletes: (readonly number[])[] = [];
  const sleeps: number[] = [];
  const pruned: number[] = [];
  const reportedErrors: unknown[] = [];
  const failedDeletes: (readonly number[])[] = [];
  const state = { nowMs: 0, findMs: 0, isStopped: false, error: undefined as Error | undefined };
  const pruning = createPrunePass({
    async find(after, limit) {
      expect(Number.isInteger(limit)).toBe(true);
      state.nowMs += state.findMs;
      searches.push({ from: after?.id ?? 0, limit });
      const found = [...rows].filter((id) => id > (after?.id ?? 0)).slice(0, limit);
      return found.map((id): ExpiredRow => ({ id, timestampUs: id }));
    },
    async remove(ids) {
      expect(ids).not.toEqual([]);
      deletes.push(ids);
      state.nowMs += ids.length * rowMs;
      if (state.error !== undefined) throw state.error;
      if (ids.some((id) => protectedIds.includes(id))) {
        failedDeletes.push(ids);
        throw FOREIGN_KEY_ERROR;
      }
      for (const id of ids) rows.delete(id);
      return ids.length;
    },
    filterUnreferenced: async (ids) =>
      byTrigger ? ids : ids.filter((id) => !protectedIds.includes(id)),
    onUndeletableRows: (error) => reportedErrors.push(error),
    isRowError: (error) => error === FOREIGN_KEY_ERROR,
    onPruned: (count) => pruned.push(count),
    isStopped: () => state.isStopped,
    startTurn: () => () => state.isStopped,
    serverMs: () => state.nowMs,
    async sleep(delayMs) {
      sleeps.push(delayMs);
    },
    nowMs: () => state.nowMs,
  });
  return { pruning, rows, searches, deletes, sleeps, pruned, reportedErrors, failedDeletes, state };
}

test("deletes all old rows in batches that grow to 1,000", async () => {
  const { pruning, rows, deletes, pruned } = simulateTable({ rows: 5_000 });
  await pruning();
  expect(rows.size).toBe(0);
  expect(deletes.map(({ length }) => length)).toEqual([
    20, 40, 80, 160, 320, 640, 1_000, 1_000, 1_000, 740,
  ]);
  expect(pruned.reduce((sum, count) => sum + count, 0)).toBe(5_000);
});

test("pruning halves its batch size after each slow query, to a minimum of 20, and regrows it after fast ones", async () => {
  const { pruning, searches, state } = simulateTable({ rows: 0 });
  for (let pass = 0; pass < 7; pass += 1) await pruning();
  state.findMs = 101;
  for (let pass = 0; pass < 8; pass += 1) await pruning();
  state.findMs = 0;
  await pruning();
  await pruning();
  expect(searches.slice(6).map(({ limit }) => limit)).toEqual([
    1_000, 1_000, 500, 250, 125, 62, 31, 20, 20, 20, 40,
  ]);
});

test("each query for expired rows resumes after the last row of the previous one", async () => {
  const { pruning, searches, rows } = simulateTable({ rows: 50 });
  await pruning();
  rows.add(51);
  await pruning();
  expect(searches.map(({ from }) => from)).toEqual([0, 20, 50]);
  expect(rows.size).toBe(0);
});

test("pruning limits its load by pausing four times as long as each batch took and shrinking slow batches", async () => {
  const { pruning, searches, sleeps } = simulateTable({ rows: 190, rowMs: 3 });
  await pruning();
  expect(searches.map(({ limit }) => limit)).toEqual([20, 40, 20, 40, 20, 40, 20]);
  expect(sleeps.slice(0, 2)).toEqual([240, 480]);
});

test.each([false, true])(
  "an undeletable row does not block pruning of other rows (protected by a trigger: %s)",
  async (byTrigger) => {
    const { pruning, rows, reportedErrors } = simulateTable({
      rows: 500,
      protectedIds: [7, 8, 333],
      byTrigger,
    });
    await pruning();
    expect([...rows]).toEqual([7, 8, 333]);
    expect(reportedErrors).toEqual([]);
  },
);

test("retries undeletable rows after an hour", async () => {
  const protectedIds = [3];
  const { pruning, rows, state, searches } = simulateTable({ rows: 10, protectedIds });
  await pruning();
  protectedIds.pop();
  state.nowMs = 3_500_000;
  await pruning();
  expect([...rows]).toEqual([3]);
  state.nowMs = 3_600_000;
  await pruning();
  await pruning();
  expect(rows.size).toBe(0);
  expect(searches.at(-1)?.from).toBe(0);
});

test("pruning skips 5,000 rows referenced by a foreign key after only one failed delete", async () => {
  const protectedIds = Array.from({ length: 5_000 }, (_, index) => 2 * index + 1);
  const { pruning, rows, reportedErrors, failedDeletes, state } = simulateTable({
    rows: 12_000,
    protectedIds,
  });
  await pruning();
  expect([...rows]).toEqual(protectedIds);
  expect(failedDeletes).toHaveLength(1);
  state.nowMs += 3_600_000;
  await pruning();
  await pruning();
  expect(failedDeletes).toHaveLength(1);
  expect(reportedErrors).toEqual([FOREIGN_KEY_ERROR]);
});

test("eventually prunes the rows after those that a trigger protects, with few failed deletes per pass", async () => {
  const protectedIds = Array.from({ length: 5_000 }, (_, index) => index + 1);
  const { pruning, rows, reportedErrors, failedDeletes, state } = simulateTable({
    rows: 10_000,
    protectedIds,
    byTrigger: true,
  });
  let passes = 0;
  // Allow for deletable rows that share a batch with the last protected rows.
  for (; rows.size > protectedIds.length + 1_000; passes += 1) {
    await pruning();
    // Pruning runs once a minute.
    state.nowMs += 60_000;
  }
  expect(passes).toBeLessThan(60);
  // Each pass fails on ten protected rows, plus the batches that it splits to find them.
  expect(failedDeletes.length).toBeLessThan(30 * passes);
  expect(reportedErrors).toEqual([FOREIGN_KEY_ERROR]);
});

test("eventually prunes all deletable rows even if a trigger blocks deleting the rows between them", async () => {
  const protectedIds = Array.from({ length: 400 }, (_, index) => index + 1).filter(
    (id) => id % 8 !== 0,
  );
  const { pruning, rows, state } = simulateTable({ rows: 400, protectedIds, byTrigger: true });
  for (let hour = 0; rows.size > protectedIds.length && hour < 10_000; hour += 1) {
    for (let pass = 0; pass < 10; pass += 1) await pruning();
    state.nowMs += 3_600_000;
  }
  expect([...rows]).toEqual(protectedIds);
});

test("aborts the pass on an unexpected error, and retries the same rows in the next pass", async () => {
  const { pruning, rows, deletes, state } = simulateTable({ rows: 60 });
  state.error = new Error("connection lost");
  await expect(pruning()).rejects.toBe(state.error);
  expect(deletes).toHaveLength(1);
  state.error = undefined;
  await pruning();
  expect(rows.size).toBe(0);
});

test("sends no further deletes after a stop, even while splitting a failed batch", async () => {
  const { pruning, deletes, state } = simulateTable({ rows: 100, protectedIds: [1], rowMs: 1 });
  const currentPass = pruning();
  state.isStopped = true;
  await currentPass;
  expect(deletes.length).toBeLessThanOrEqual(1);
});
