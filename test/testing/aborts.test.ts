import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, type Queue } from "drizzle-queue";
import type { AbortCode } from "drizzle-queue/testing";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import type { JobMap } from "../../src/define/job-definition.js";
import { createGate, type Fixture, openFixture } from "../support/fixture.js";
import { skipTime } from "../support/timing.js";
import {
  type NormalizedOutcome,
  normalizeOutcome,
  runInTestKit,
  runOnWorker,
} from "./parity-runners.js";

/** The worker detects a cancel or a lost lease when it renews, after a third of the lease. */
const RENEWAL_MS = 30_000;

const settings = {
  payload: z.object({}),
  backoff: { minutes: 1 },
  lease: { milliseconds: 3 * RENEWAL_MS },
};
const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({ ...settings, timeout: null }),
    timed: defineJob({ ...settings, timeout: { milliseconds: RENEWAL_MS } }),
    late: defineJob({ ...settings, finishWithin: { milliseconds: RENEWAL_MS } }),
  }),
}) as unknown as Queue<JobMap>;

/**
 * Bounds the wait for the abort signal, because some aborts never reach a handler during or after
 * its commit.
 */
const MAX_ABORT_WAIT_MS = 500;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (n integer not null)");
});
afterEach(async () => {
  await fixture.rows("truncate effects");
  await fixture.clear();
});
afterAll(() => fixture.close());

type AbortTiming = "before" | "inside" | "after";

interface Context {
  readonly signal: AbortSignal;
  commit(effect: (tx: Fixture["db"]) => Promise<unknown>): Promise<unknown>;
}

/**
 * Returns a handler that commits one row, and triggers an abort before, inside or after the commit.
 */
function createCommitHandler(timing: AbortTiming, abort: () => Promise<unknown>) {
  return async ({ signal, commit }: Context): Promise<void> => {
    const isAborted = new Promise<void>((resolve) => {
      signal.addEventListener("abort", () => resolve());
    });
    const abortAndWait = async (): Promise<void> => {
      await abort();
      await Promise.race([
        isAborted,
        new Promise((resolve) => {
          setTimeout(resolve, MAX_ABORT_WAIT_MS);
        }),
      ]);
    };
    if (timing === "before") await Promise.all([abort(), isAborted]);
    await commit(async (tx) => {
      await tx.execute(sql`insert into effects (n) values (1)`);
      if (timing === "inside") await abortAndWait();
    });
    if (timing === "after") await abortAndWait();
  };
}

/** For each abort code, the action that makes a real worker abort the attempt. */
const abortTriggers = (stop: () => void): Readonly<Record<AbortCode, () => Promise<unknown>>> => ({
  ATTEMPT_TIMED_OUT: async () => undefined,
  FINISH_DEADLINE_MISSED: async () => undefined,
  JOB_CANCELLED: () =>
    fixture.rows("update queue_jobs set cancel_requested_at = now() where finished_at is null"),
  LEASE_LOST: () =>
    fixture.rows(
      "update queue_jobs set lease_version = lease_version + 1, locked_by = 'another', lease_until = now() + interval '1 minute' where status = 'running'",
    ),
  WORKER_STOPPING: async () => stop(),
});

const countEffects = async () => (await fixture.rows("select n from effects")).length;

async function abortInRunHandler(
  timing: AbortTiming,
  abort: AbortCode,
): Promise<[NormalizedOutcome, number]> {
  const begun = createGate();
  const handler = createCommitHandler(timing, async () => begun.open());
  const attempt = { queue, name: "work", payload: {}, handler };
  const end = await runInTestKit(fixture, attempt, { abort: begun.opened.then(() => abort) });
  return [normalizeOutcome(end), await countEffects()];
}

async function abortOnWorker(
  timing: AbortTiming,
  abort: AbortCode,
): Promise<[NormalizedOutcome, number]> {
  let stop = (): void => {};
  const handler = createCommitHandler(timing, async () => {
    await abortTriggers(stop)[abort]();
    if (abort !== "WORKER_STOPPING") skipTime(RENEWAL_MS);
  });
  const names: Record<string, string> = {
    ATTEMPT_TIMED_OUT: "timed",
    FINISH_DEADLINE_MISSED: "late",
  };
  const name = names[abort] ?? "work";
  const outcome = await runOnWorker(
    fixture,
    { queue, name, payload: {}, handler },
    (stopWorker) => {
      stop = stopWorker;
    },
  );
  return [outcome, await countEffects()];
}

const TIMED_OUT: NormalizedOutcome = {
  kind: "retry",
  error: "AttemptError ATTEMPT_TIMED_OUT",
  delayMs: 60_000,
};

const LATE: NormalizedOutcome = { kind: "fail", error: "AttemptError FINISH_DEADLINE_MISSED" };

describe.each([
  ["before", "ATTEMPT_TIMED_OUT", TIMED_OUT, 0],
  ["before", "FINISH_DEADLINE_MISSED", LATE, 0],
  ["before", "JOB_CANCELLED", { kind: "cancel" }, 0],
  ["before", "LEASE_LOST", { kind: "lost" }, 0],
  ["before", "WORKER_STOPPING", { kind: "release" }, 0],
  ["inside", "ATTEMPT_TIMED_OUT", TIMED_OUT, 0],
  ["inside", "FINISH_DEADLINE_MISSED", LATE, 0],
  ["inside", "JOB_CANCELLED", { kind: "cancel" }, 0],
  ["inside", "LEASE_LOST", { kind: "lost" }, 0],
  ["inside", "WORKER_STOPPING", { kind: "release" }, 0],
  ["after", "ATTEMPT_TIMED_OUT", { kind: "done" }, 1],
  ["after", "FINISH_DEADLINE_MISSED", { kind: "done" }, 1],
  ["after", "JOB_CANCELLED", { kind: "done" }, 1],
  ["after", "LEASE_LOST", { kind: "done" }, 1],
  ["after", "WORKER_STOPPING", { kind: "done" }, 1],
] as const)("an attempt aborted %s its commit by %s", (timing, abort, outcome, written) => {
  test("an aborted attempt has the same outcome and writes in runHandler as on a worker", async () => {
    expect(await abortOnWorker(timing, abort)).toEqual([outcome, written]);
    await fixture.rows("truncate effects");
    expect(await abortInRunHandler(timing, abort)).toEqual([outcome, written]);
  });
});
