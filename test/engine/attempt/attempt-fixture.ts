import { defineJob } from "drizzle-queue";
import { expect, onTestFinished, vi } from "vitest";
import { z } from "zod";
import type { Executor, Statement } from "../../../src/db/executor.js";
import type { ClaimedJob } from "../../../src/engine/claim/result.js";
import type { JobTransactions } from "../../../src/engine/commit/job-transaction.js";
import { LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { claimedJob } from "../../support/claims.js";

export const LEASE_MS = 30_000;

/** A job that has just been claimed. */
export const leaseJob = (job: Partial<ClaimedJob> = {}, leaseMs = LEASE_MS): LeasedJob =>
  new LeasedJob(
    claimedJob(job),
    defineJob({ payload: z.object({}), lease: { milliseconds: leaseMs } }),
    performance.now(),
  );

export const codedError = (code: string, message = code): Error =>
  Object.assign(new Error(message), { code });

/** Matches an error by a part of its message, and by any other fields. */
export const errorWith = (text: string, fields: object = {}): unknown =>
  expect.objectContaining({ message: expect.stringContaining(text), ...fields });

export const labelOf = ({ text }: Statement): string =>
  /drizzle-queue:(\w+)/.exec(text)?.[1] ?? text;

/** Stands in for a guarded transaction, which commits unless its work throws. */
export const fakeTransaction =
  (executor: Executor): JobTransactions["run"] =>
  async (_, work) => {
    try {
      const result = await work.effect({} as never, executor, (callback) => callback());
      await work.beforeGuard?.(executor);
      await work.guard?.(executor, result);
      return { status: "committed", result };
    } catch (error) {
      return { status: "none", error };
    }
  };

export function useFakeClock(): void {
  vi.useFakeTimers({
    toFake: ["setTimeout", "clearTimeout", "setImmediate", "performance", "Date"],
  });
  onTestFinished(() => void vi.useRealTimers());
  // At zero, a time and a duration would be indistinguishable.
  vi.advanceTimersByTime(1_000_000);
}
