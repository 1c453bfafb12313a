import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/pglite";
import { createQueue, defineJob, defineJobs, type PgDatabase } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { createDatabase } from "../support/database.js";
import { DRIVERS } from "../support/drivers.js";
import { openPglite } from "../support/pglite.js";

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({
    first: defineJob({ payload, idempotencyKey: ({ n }) => `${n}`, queue: "firsts" }),
    second: defineJob({
      payload,
      result: payload,
      maxAttempts: 2,
      backoff: { minutes: 1 },
    }),
  }),
});

/**
 * Drains two queues, first without and then with `runsScheduled`. One job is delayed and one needs
 * a retry.
 */
async function drainTwice(db: PgDatabase) {
  const drain = (runsScheduled: boolean) =>
    drainJobs({
      queue,
      db,
      runsScheduled,
      handlers: {
        first: ({ payload: { n }, commit }) =>
          commit((tx) => queue.enqueue(tx, "second", { n }, { priority: 0 })),
        second: ({ payload, job }) => {
          if (payload.n === 1 && !job.isLastAttempt) throw new Error("not yet");
          return payload;
        },
      },
    });
  for (const n of [0, 1, 2]) await queue.enqueueNow(db, "first", { n });
  await queue.enqueueNow(db, "second", { n: 9 }, { delay: { minutes: 1 } });

  const atOnce = await drain(false);
  const scheduled = await drain(true);
  const nothing = await drain(true);
  return {
    atOnce: atOnce.done.map(({ name }) => name).toSorted(),
    retrying: atOnce.retrying.map(({ name, attempt }) => `${name} ${attempt}`),
    scheduled: scheduled.done.map(({ name, attempt }) => `${name} ${attempt}`).toSorted(),
    errors: scheduled.errors,
    nothing: nothing.done,
  };
}

const EXPECTED = {
  atOnce: ["first", "first", "first", "second", "second"],
  retrying: ["second 1"],
  scheduled: ["second 1", "second 2"],
  errors: [],
  nothing: [],
};

describe.each(DRIVERS)("on $driver", ({ open }) => {
  test("drainJobs runs all jobs, and leaks no connections", async () => {
    const database = await createDatabase();
    const app = open(database.url, { max: 1 });
    expect(await drainTwice(app.db)).toEqual(EXPECTED);
    await app.close();
    // Throws if a connection is still open.
    await database.drop();
  });
});

test("drainJobs runs all jobs on PGlite", { timeout: 60_000 }, async () => {
  const { client, close } = await openPglite();
  expect(await drainTwice(drizzle(client))).toEqual(EXPECTED);
  await close();
});

test("simulated time in handlers does not affect PGlite's clock or leases, even with a fake Date", {
  timeout: 60_000,
}, async () => {
  const { client, close } = await openPglite();
  const db = drizzle(client);
  const minutes = (ms: number): number => Math.round(ms / 60_000);
  const drain = async (runsScheduled: boolean) => {
    const beganMs = Date.now();
    let elapsedMinutes: readonly number[] = [];
    await db.execute(sql`truncate queue_jobs, queue_steps, queue_processed_keys restart identity`);
    await queue.enqueueNow(db, "first", { n: 0 });
    await drainJobs({
      queue,
      db,
      runsScheduled,
      timeout: { seconds: 20 },
      handlers: {
        async first({ step }) {
          if (runsScheduled) await step.sleep("trial", { hours: 2 });
          const serverMs = await step.commit("ask", async (tx) => {
            const { rows } = await tx.execute(sql`select extract(epoch from now()) as at`);
            return Number(rows[0]?.["at"]) * 1_000;
          });
          await step.job("second", { n: 0 }, { maxAttempts: 3 });
          elapsedMinutes = [minutes(Date.now() - beganMs), minutes(Math.abs(serverMs - beganMs))];
        },
        second({ payload, job }) {
          if (runsScheduled && !job.isLastAttempt) throw new Error("not yet");
          return payload;
        },
      },
    });
    return elapsedMinutes;
  };
  try {
    expect(await drain(true)).toEqual([122, 0]);
    vi.useFakeTimers({ toFake: ["Date"], now: new Date("2031-01-01") });
    expect(await drain(true)).toEqual([122, 0]);
    expect(await drain(false)).toEqual([0, 0]);
  } finally {
    vi.useRealTimers();
    await close();
  }
});
