import fc from "fast-check";
import { expect, test, vi } from "vitest";
import { tableNames } from "../../../src/db/table-names.js";
import type { BackgroundTask } from "../../../src/engine/background-tasks.js";
import type { WorkerContext } from "../../../src/engine/context.js";
import type { BacklogCursor } from "../../../src/features/limits/per-key/backlog-sql.js";
import {
  addCursorScanTask,
  createCursorScanner,
} from "../../../src/features/limits/per-key/cursor-scan.js";

const sharedCursorAt = (at: number, id: number): readonly BacklogCursor[] => [
  { priority: 5, key: null, at: `${at}`, id },
];

test("claims with per-key limits read the index from its start as long as that is fast", () => {
  const scanner = createCursorScanner("sync");
  scanner.onClaim(249);
  expect(scanner.dueMs()).toBe(Infinity);
  scanner.onClaim(1);
  expect(scanner.dueMs()).toBe(0);
  scanner.onScanStart();
  expect(scanner.onResult({ cursors: sharedCursorAt(0, 0), backlogs: 1, tookMs: 9 }, 1_000)).toBe(
    false,
  );
  scanner.onClaim(1);
  expect([scanner.cursors(), scanner.dueMs()]).toEqual([undefined, Infinity]);
});

test("a worker spends at most 10% of its time recomputing where in the index each limit key's jobs start", () => {
  const scanner = createCursorScanner("sync");
  scanner.onResult({ cursors: sharedCursorAt(0, 0), backlogs: 1, tookMs: 100 }, 1_000);
  expect([scanner.cursors(), scanner.dueMs()]).toEqual([sharedCursorAt(0, 0), Infinity]);
  scanner.onClaim(0);
  expect(scanner.dueMs()).toBe(1_900);
});

test("a scan that is slow only because there are many limit keys is not mistaken for index bloat", () => {
  const scanner = createCursorScanner("sync");
  scanner.onResult({ cursors: sharedCursorAt(0, 0), backlogs: 1_000, tookMs: 25 }, 0);
  scanner.onClaim(1_249);
  expect([scanner.cursors(), scanner.dueMs()]).toEqual([undefined, Infinity]);
  scanner.onClaim(1);
  expect(scanner.dueMs()).toBe(225);
  scanner.onResult({ cursors: sharedCursorAt(0, 0), backlogs: 1_000, tookMs: 50 }, 0);
  expect(scanner.cursors()).toEqual(sharedCursorAt(0, 0));
});

test("if recomputing index cursors fails, the worker claims again from the start of the index", async () => {
  const added: BackgroundTask[] = [];
  const loops = { claimAt: vi.fn<() => void>() };
  const send = addCursorScanTask({
    tables: tableNames(),
    tasks: { add: (task: BackgroundTask) => added.push(task) && { wake: () => undefined } },
    connectionFor: () => ({ run: () => Promise.reject(new Error("too long")) }),
    loops,
  } as unknown as WorkerContext);
  const scanner = createCursorScanner("sync");
  scanner.onResult({ cursors: sharedCursorAt(0, 0), backlogs: 1, tookMs: 10 }, -1_000);
  scanner.onClaim(1);
  send(scanner);
  await expect(added[0]?.run({ isRequested: false, markBusy: () => undefined })).rejects.toThrow(
    "too long",
  );
  expect(scanner.cursors()).toBeUndefined();
  expect(loops.claimAt).toHaveBeenCalledOnce();
});

const events = fc.array(
  fc.oneof(
    // A job is committed, and its notification triggers a claim.
    fc.record({ what: fc.constant("commit" as const), age: fc.nat({ max: 50 }) }),
    fc.record({ what: fc.constantFrom("claim" as const, "startScan" as const, "reset" as const) }),
    fc.record({ what: fc.constant("finishScan" as const), tookMs: fc.constantFrom(1, 50, 50, 50) }),
  ),
  { maxLength: 60, size: "max" },
);

test("claims that resume from saved index positions miss no job, however they interleave with commits", () => {
  fc.assert(
    fc.property(events, (list) => {
      const scanner = createCursorScanner("sync");
      let now = 100;
      /** Unclaimed jobs, sorted by due time. */
      let jobs: readonly { readonly at: number; readonly id: number }[] = [];
      let isClaimRequested = false;
      /** The cursors that the in-flight scan will return. */
      let pendingCursors: readonly BacklogCursor[] | undefined;

      const claim = (): void => {
        const cursorAt = Number(scanner.cursors()?.[0]?.at ?? -Infinity);
        jobs = jobs.filter(({ at }) => at < cursorAt);
        isClaimRequested = false;
        scanner.onClaim(250);
      };
      const startScan = (): void => {
        if (pendingCursors !== undefined || scanner.dueMs() === Infinity) return;
        scanner.onScanStart();
        pendingCursors = sharedCursorAt(jobs[0]?.at ?? now, jobs[0]?.id ?? 0);
      };
      const finishScan = (tookMs: number): void => {
        if (
          pendingCursors !== undefined &&
          scanner.onResult({ cursors: pendingCursors, backlogs: 1, tookMs }, now)
        )
          isClaimRequested = true;
        pendingCursors = undefined;
      };

      for (const event of list) {
        now += 1;
        if (event.what === "commit") {
          jobs = [...jobs, { at: now - event.age, id: now }].toSorted((a, b) => a.at - b.at);
          isClaimRequested = true;
        } else if (event.what === "finishScan") finishScan(event.tookMs);
        else if (event.what === "claim") claim();
        else if (event.what === "startScan") startScan();
        else {
          scanner.resetCursors();
          isClaimRequested = true;
        }
      }
      for (let round = 0; round < 5; round += 1) {
        if (isClaimRequested) claim();
        startScan();
        finishScan(50);
      }
      expect([jobs, isClaimRequested, scanner.dueMs()]).toEqual([[], false, Infinity]);
    }),
    { numRuns: 500 },
  );
});
