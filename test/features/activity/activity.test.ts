import { defineJob } from "drizzle-queue";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import type { Outcome } from "../../../src/engine/attempt/outcome.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import type { MinuteActivity } from "../../../src/features/activity/sql.js";
import { percentileMs } from "../../../src/features/activity/sql.js";
import { createActivityRecorder } from "../../../src/features/activity/worker.js";
import { claimedJob, claimRequest, claimResult } from "../../support/claims.js";
import { createTestContext } from "../../support/worker-context.js";

/** The server's clock is an hour ahead of this machine's. */
const SERVER_AHEAD_MS = 3_600_000;
const MINUTE_MS = 60_000;
const NOON_MS = Date.UTC(2026, 5, 1, 12);

beforeEach(() => {
  vi.useFakeTimers({
    toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance", "Date"],
  });
  vi.setSystemTime(NOON_MS - SERVER_AHEAD_MS + 20_000);
});
afterEach(() => vi.useRealTimers());

const definition = defineJob({ payload: z.object({}) });
const done: Outcome = { kind: "done", result: null, by: "handler" };

type Statements = NonNullable<Parameters<typeof createActivityRecorder>[1]>;

/**
 * Starts the activity feature, synced to the server's clock, with its writes captured in an array.
 */
function start(overrides: Partial<Statements> = {}) {
  const written: { readonly at: string; readonly ended: readonly MinuteActivity[] }[] = [];
  const rollupMinutes: number[] = [];
  const context = createTestContext();
  const { tasks, errors } = context;
  const activity = createActivityRecorder(context, {
    add: async (_, _tables, minuteMs, ended) => {
      written.push({ at: new Date(minuteMs).toISOString().slice(11, 19), ended });
    },
    rollUp: async () =>
      void rollupMinutes.push(new Date(Date.now() + SERVER_AHEAD_MS).getUTCMinutes()),
    ...overrides,
  });
  tasks.start();
  const claim = (jobs: readonly ClaimedJob[] = []) =>
    activity.afterClaim?.({
      request: claimRequest(),
      result: claimResult({ nowUs: (Date.now() + SERVER_AHEAD_MS) * 1_000, tookMs: 0, jobs }),
      sentAtMs: performance.now(),
    });
  claim();
  /** Ends an attempt that was due `waitedMs` before it began, and took `tookMs`. */
  const endAttempt = (outcome: Outcome = done, waitedMs = 0, tookMs = 0) => {
    const dueMs = Date.now() + SERVER_AHEAD_MS - tookMs - waitedMs;
    const job = claimedJob({ position: { atUs: dueMs * 1_000, id: 1 }, createdMs: dueMs });
    const leased = new LeasedJob(job, definition, 0);
    leased.start(performance.now() - tookMs);
    leased.recordHandlerReturn(performance.now());
    activity.afterJobEnd?.(job, outcome.kind, leased);
  };
  const sums = () =>
    written.flatMap(({ at, ended }) =>
      ended.map(({ done, failed, retried }) => [at, done, failed, retried]),
    );
  return { activity, tasks, claim, endAttempt, written, sums, rollupMinutes, errors };
}

test("writes activity counts when a minute ends on the server's clock, unless that minute had no activity", async () => {
  const { endAttempt, sums } = start();
  await vi.advanceTimersByTimeAsync(10 * MINUTE_MS);
  expect(vi.getTimerCount()).toBe(0);
  endAttempt();
  endAttempt();
  // It is 12:10:20 on the server.
  await vi.advanceTimersByTimeAsync(39_000);
  expect(sums()).toEqual([]);
  await vi.advanceTimersByTimeAsync(6_000);
  expect(sums()).toEqual([["12:10:00", 2, 0, 0]]);
  endAttempt();
  await vi.advanceTimersByTimeAsync(10 * MINUTE_MS);
  expect(sums()).toEqual([
    ["12:10:00", 2, 0, 0],
    ["12:11:00", 1, 0, 0],
  ]);
  expect(vi.getTimerCount()).toBe(0);
});

test("aggregates the per-minute activity counts every five minutes", async () => {
  const { endAttempt, rollupMinutes, sums } = start();
  for (let minute = 0; minute < 40; minute += 1) {
    endAttempt();
    await vi.advanceTimersByTimeAsync(MINUTE_MS);
  }
  expect(sums().length).toBeGreaterThan(35);
  expect(rollupMinutes).toHaveLength(8);
  expect(new Set(rollupMinutes.map((minute) => minute % 5)).size).toBe(1);
});

test("flushes pending counts on shutdown", async () => {
  const { tasks, endAttempt, sums } = start();
  endAttempt();
  await Promise.all([tasks.finish(), vi.advanceTimersByTimeAsync(5)]);
  expect(sums()).toEqual([["12:00:00", 1, 0, 0]]);
  expect(vi.getTimerCount()).toBe(0);
});

test.each<[Outcome, readonly [done: number, failed: number, retried: number] | undefined]>([
  [done, [1, 0, 0]],
  [{ kind: "committed" }, [1, 0, 0]],
  [{ kind: "fail", error: 0 }, [0, 1, 0]],
  [{ kind: "retry", error: 0, delayMs: 0 }, [0, 0, 1]],
  [{ kind: "snooze", delayMs: 0 }, undefined],
  [{ kind: "wait", dueInMs: 0 }, undefined],
  [{ kind: "release" }, undefined],
  [{ kind: "cancel" }, undefined],
  [{ kind: "lost" }, undefined],
])("counts the outcome %j as [done, failed, retried] = %j", async (outcome, counts) => {
  const { tasks, endAttempt, sums } = start();
  endAttempt(outcome);
  await tasks.flush();
  expect(sums()).toEqual(counts === undefined ? [] : [["12:00:00", ...counts]]);
});

test("records wait times on the server's clock, and handler durations", async () => {
  const { tasks, endAttempt, written } = start();
  for (const ms of [100, 200, 300]) endAttempt(done, ms, 10 * ms);
  await tasks.flush();
  const [counted] = written[0]?.ended ?? [];
  const waited = counted?.waited ?? [];
  const medians = [percentileMs(waited, 50), percentileMs(counted?.took ?? [], 50)];
  expect(medians[0]).toBeGreaterThan(180);
  expect(medians[0]).toBeLessThan(220);
  expect(medians[1]).toBeGreaterThan(1_800);
  expect(medians[1]).toBeLessThan(2_200);
  expect(waited.reduce((sum, count) => sum + count, 0)).toBe(3);
});

test("counts a dead worker's attempts when their jobs are recovered", async () => {
  const { activity, tasks, claim, written } = start();
  const recovered = { ...claimedJob({ isRecovered: true }) };
  claim([claimedJob(), recovered]);
  activity.afterJobEnd?.(recovered, "fail");
  activity.afterJobEnd?.(recovered, "cancel");
  await tasks.flush();
  expect(written).toMatchObject([
    { ended: [{ done: 0, failed: 1, retried: 1, waited: [], took: [] }] },
  ]);
});

describe("failed activity writes", () => {
  test("retries a write that the server rejected", async () => {
    const lockTimeout = Object.assign(new Error("lock timeout"), { code: "55P03" });
    const add = vi.fn<Statements["add"]>().mockRejectedValueOnce(lockTimeout).mockResolvedValue();
    const { endAttempt, errors } = start({ add });
    endAttempt();
    await vi.advanceTimersByTimeAsync(5 * MINUTE_MS);
    expect(errors).toEqual([lockTimeout]);
    const minutes = add.mock.calls.map(([, , minuteMs]) => minuteMs - NOON_MS);
    expect(minutes).toEqual([0, 0]);
    expect(vi.getTimerCount()).toBe(0);
  });

  test("does not retry a write after a connection loss, because it may have committed", async () => {
    const connectionError = new Error("Connection terminated unexpectedly");
    const add = vi
      .fn<Statements["add"]>()
      .mockRejectedValueOnce(connectionError)
      .mockResolvedValue();
    const { endAttempt, errors } = start({ add });
    endAttempt();
    await vi.advanceTimersByTimeAsync(5 * MINUTE_MS);
    expect(errors).toEqual([connectionError]);
    expect(add).toHaveBeenCalledTimes(1);
  });
});
