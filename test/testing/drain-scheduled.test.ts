import { EventEmitter, once } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../src/db/executor.js";
import { advanceTime } from "../../src/testing/drain-time.js";
import { createEmptyDatabase } from "../support/database.js";
import { type Fixture, openFixture } from "../support/fixture.js";

const payload = z.object({ n: z.number().default(0) });
const settings = { payload, backoff: { minutes: 1 }, maxAttempts: 2 };
const queue = createQueue({
  jobs: defineJobs({
    snooze: defineJob(settings),
    repeat: defineJob(settings),
    error: defineJob(settings),
  }),
});

let fixture: Fixture;
let ran: string[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  ran = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  snooze() {
    ran.push("snooze");
    throw new SnoozeJob({ delay: { minutes: 1 } });
  },
  repeat({ commit }) {
    ran.push("repeat");
    return commit((tx) => queue.enqueue(tx, "repeat", {}, { delay: { minutes: 1 } }));
  },
  error({ job }) {
    ran.push(`error ${job.attempt}`);
    throw new Error("never");
  },
});
const drain = (db = fixture.db, overrides: object = {}) =>
  drainJobs({ queue, db, handlers, runsScheduled: true, ...overrides });

describe.each(["snooze", "repeat"] as const)("a job that reschedules itself (%s)", (name) => {
  test.each([1, 2, 3])(
    "drainJobs runs the job only once, even if the pool must first connect (%i)",
    async () => {
      await queue.enqueueNow(fixture.db, name as "snooze", {});
      const pool = new pg.Pool({ connectionString: fixture.url, max: 2 });
      await drain(drizzle(pool));
      await pool.end();
      expect(ran).toEqual([name]);
    },
  );

  test("drainJobs runs the job only once, even if it must first wait for a pool connection", async () => {
    await queue.enqueueNow(fixture.db, name as "snooze", {});
    const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
    const busy = await pool.connect();
    setTimeout(() => busy.release(), 150);
    await drain(drizzle(pool));
    await pool.end();
    expect(ran).toEqual([name]);
  });
});

test("drainJobs times out without running a job if the pool has no free connection", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "snooze", {});
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
  const busy = await pool.connect();
  await expect(drain(drizzle(pool), { timeout: { milliseconds: 50 } })).rejects.toThrow(
    "or the pool has no free connection",
  );
  busy.release();
  await pool.end();
  expect(ran).toEqual([]);
  expect((await fixture.job(id))?.status).toBe("queued");
});

test("throws TABLES_MISSING if the tables do not exist", async () => {
  const database = await createEmptyDatabase();
  await expect(drain(drizzle(database.pool))).rejects.toMatchObject({ code: "TABLES_MISSING" });
  await database.drop();
});

test("drainJobs does not fast-forward a delayed job in a paused queue", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "snooze", {}, { delay: { hours: 1 } });
  const before = await fixture.job(id);
  await fixture.rows("insert into queue_controls (queue, paused_at) values ('default', now())");
  await drain();
  expect(ran).toEqual([]);
  expect(await fixture.job(id)).toEqual(before);
});

test("fast-forwarding does not change the due time of a job that was claimed in the meantime", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "error", {});
  const { retrying } = await drain(fixture.db, { runsScheduled: false });
  expect(retrying).toMatchObject([{ id }]);
  const retry = (leaseVersion: number) =>
    advanceTime(
      { executor: drizzleExecutor(fixture.db), tables: queue.tables },
      { targets: [id + 1, id].map((each) => ({ id: each, leaseVersion })) },
    );
  const { leaseVersion = 0 } = (await fixture.job(id)) ?? {};
  expect(await retry(leaseVersion - 1)).toBe(0);
  expect(await retry(leaseVersion)).toBe(1);
});

test("drainJobs does not return early if a retry starts during its query for the next due job", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "error", {});
  const events = new EventEmitter();
  const [retried, queried] = [once(events, "retried"), once(events, "looked")];
  const pool = new pg.Pool({ connectionString: fixture.url });
  const query = pool.query.bind(pool) as (...args: unknown[]) => Promise<unknown>;
  Reflect.set(pool, "query", async (...args: unknown[]) => {
    if (ran.length !== 1 || !JSON.stringify(args[0]).includes("waitInMs")) return query(...args);
    await fixture.rows("update queue_jobs set available_at = now()");
    await retried;
    return query(...args).finally(() => events.emit("looked"));
  });
  const error: typeof handlers.error = async ({ job, signal }) => {
    ran.push(`error ${job.attempt}`);
    if (job.attempt === 1) throw new Error("Not yet.");
    events.emit("retried");
    await queried;
    // If drainJobs returned too early, it would abort this sleep.
    await pause(200, undefined, { signal });
  };
  await drain(drizzle(pool), { handlers: { ...handlers, error }, runsScheduled: false });
  await pool.end();
  expect((await fixture.job(id))?.status).toBe("done");
});

test.each([undefined, "snooze", "repeat"] as const)(
  "runs the jobs that handlers delay on the way to a later job (endless neighbour: %s)",
  async (endless) => {
    const startMs = Date.now();
    const days: number[] = [];
    if (endless) await queue.enqueueNow(fixture.db, endless as "snooze", {});
    await queue.enqueueNow(fixture.db, "error", { n: 3 });
    await queue.enqueueNow(fixture.db, "error", {}, { delay: { days: 14 } });
    const error: typeof handlers.error = async ({ payload: { n } }) => {
      days.push(Math.round((Date.now() - startMs) / 86_400_000));
      if (n > 0) await queue.enqueueNow(fixture.db, "error", { n: n * 2 }, { delay: { days: n } });
    };
    await drain(fixture.db, { handlers: { ...handlers, error }, timeout: { minutes: 1 } });
    expect(days).toEqual([0, 3, 9, 14]);
  },
);

test("ends although an endless job keeps enqueueing jobs that need a later retry", async () => {
  await queue.enqueueNow(fixture.db, "snooze", {});
  const snooze = async (): Promise<void> => {
    await queue.enqueueNow(fixture.db, "error", {});
    throw new SnoozeJob({ delay: { seconds: 40 } });
  };
  await drain(fixture.db, { handlers: { ...handlers, snooze }, timeout: { minutes: 1 } });
  const queued = await fixture.rows("select name from queue_jobs where status = 'queued'");
  expect(queued).toEqual([{ name: "snooze" }]);
});

test("an endless job that sleeps does not run every turn until a distant job", async () => {
  await queue.enqueueNow(fixture.db, "repeat", {});
  await queue.enqueueNow(fixture.db, "error", {}, { delay: { days: 14 }, maxAttempts: 1 });
  const repeat: typeof handlers.repeat = async (context) => {
    await context.step.sleep("pause", { seconds: 10 });
    await handlers.repeat(context);
  };
  await drain(fixture.db, { handlers: { ...handlers, repeat }, timeout: { minutes: 1 } });
  expect(ran).toContain("error 1");
  expect(ran.length).toBeLessThan(30);
});

test("runs the follow-ups of many delayed jobs before a later job", async () => {
  const repeat: typeof handlers.repeat = async ({ payload: { n } }) => {
    ran.push(`level ${n}`);
    for (let hours = 1; hours <= ([25, 1][n] ?? 0); hours++)
      await queue.enqueueNow(fixture.db, "repeat", { n: n + 1 }, { delay: { days: 3, hours } });
  };
  await queue.enqueueNow(fixture.db, "repeat", {});
  await queue.enqueueNow(fixture.db, "error", {}, { delay: { days: 14 }, maxAttempts: 1 });
  await drain(fixture.db, { handlers: { ...handlers, repeat }, timeout: { minutes: 1 } });
  expect(ran.filter((each) => each === "level 2")).toHaveLength(25);
  expect(ran.at(-1)).toBe("error 1");
});
