import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { drainJobs as drainWithDefaults } from "../../src/testing/index.js";
import { createEmptyDatabase } from "../support/database.js";
import { type Fixture, openFixture } from "../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    work: defineJob({ payload: z.object({}) }),
    other: defineJob({ payload: z.object({}) }),
  }),
});
const handlers = { work: () => undefined, other: () => undefined };
const hanging = { ...handlers, work: () => new Promise<void>(() => undefined) };

/** Long enough for a worker to start its first job. */
const DRAIN_TIMEOUT_MS = 1_000;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  const leakedWorkers = await fixture.rows("select id from queue_workers");
  await fixture.clear();
  // A leaked worker's connections would also prevent the fixture from closing.
  if (leakedWorkers.length > 0) throw new Error("The test left a worker running.");
});
afterAll(() => fixture.close());

const enqueue = () => queue.enqueueNow(fixture.db, "work", {});
const timeoutError = (message: RegExp) =>
  expect.objectContaining({
    code: "TEST_TIMED_OUT",
    message: expect.stringMatching(message),
  });

test("drainJobs times out after 2.5 s by default", async () => {
  await enqueue();
  const work = () => new Promise<void>(() => undefined);
  const draining = drainWithDefaults({ queue, db: fixture.db, handlers: { ...handlers, work } });
  await expect(draining).rejects.toEqual(timeoutError(/not drained after 2500 ms/));
});

describe("drainJobs timeout", () => {
  test("aborts a running handler, and names its job in the error", async () => {
    const { id } = await enqueue();
    const reasons: unknown[] = [];
    const draining = drainJobs({
      queue,
      db: fixture.db,
      timeout: { milliseconds: DRAIN_TIMEOUT_MS },
      handlers: {
        ...handlers,
        work: ({ signal }) =>
          new Promise((resolve) => {
            signal.addEventListener("abort", () => {
              reasons.push(signal.reason.code);
              resolve();
            });
          }),
      },
    });
    await expect(draining).rejects.toEqual(
      timeoutError(
        new RegExp(
          `not drained after ${DRAIN_TIMEOUT_MS} ms: still waiting for "work" ${id} \\(running\\)\\. `,
        ),
      ),
    );
    expect(reasons).toEqual(["WORKER_STOPPING"]);
    // The handler returned because of the abort, so the job is not done.
    expect((await fixture.job(id))?.status).toBe("queued");
  });

  // This test would time out if drainJobs used a worker's default grace period of 30 s.
  test("the error lists a hung job and the jobs queued behind it", {
    timeout: 20_000,
  }, async () => {
    for (let n = 0; n < 7; n += 1) await enqueue();
    const draining = drainJobs({
      queue,
      db: fixture.db,
      timeout: { milliseconds: DRAIN_TIMEOUT_MS },
      handlers: hanging,
    });
    await expect(draining).rejects.toEqual(
      timeoutError(
        /still waiting for "work" \d+ \(running\), "work" \d+ \(due\), .* and 2 more\. /,
      ),
    );
    expect(await fixture.rows("select id from queue_jobs where status = 'running'")).toHaveLength(
      1,
    );
  });

  test("the error lists a running job even if its handler occupies the pool's last connection", async () => {
    const pool = new pg.Pool({ connectionString: fixture.url, max: 1 });
    let release = (): void => {};
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    const { id } = await enqueue();
    const draining = drainJobs({
      queue,
      db: drizzle(pool),
      timeout: { milliseconds: DRAIN_TIMEOUT_MS },
      handlers: { ...handlers, work: ({ commit }) => commit(() => released) },
    });
    await expect(draining).rejects.toEqual(timeoutError(new RegExp(`"work" ${id} \\(running\\)`)));
    release();
    await pool.end();
  });

  test("the error lists a job whose handler keeps running after its commit", async () => {
    const { id } = await enqueue();
    const draining = drainJobs({
      queue,
      db: fixture.db,
      timeout: { milliseconds: DRAIN_TIMEOUT_MS },
      handlers: {
        ...handlers,
        work: async ({ commit }) => {
          await commit(() => undefined);
          await hanging.work();
        },
      },
    });
    await expect(draining).rejects.toEqual(timeoutError(new RegExp(`"work" ${id} \\(running\\)`)));
    expect((await fixture.job(id))?.status).toBe("done");
  });

  test("the error lists a due job that the test's transaction has locked", async () => {
    const { id } = await enqueue();
    await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${id} for update`);
      const draining = drainJobs({
        queue,
        db: fixture.db,
        handlers,
        timeout: { milliseconds: 150 },
      });
      await expect(draining).rejects.toEqual(
        timeoutError(new RegExp(`still waiting for "work" ${id} \\(due\\)`)),
      );
    });
    expect((await drainJobs({ queue, db: fixture.db, handlers })).done).toMatchObject([{ id }]);
  });

  test("times out on an endless chain of jobs", async () => {
    await enqueue();
    const draining = drainJobs({
      queue,
      db: fixture.db,
      timeout: { milliseconds: 300 },
      handlers: {
        ...handlers,
        work: ({ commit }) => commit((tx) => queue.enqueue(tx, "work", {})),
      },
    });
    await expect(draining).rejects.toEqual(timeoutError(/not drained after 300 ms/));
  });

  test("reports the connection error if the server is unreachable", async () => {
    const pool = new pg.Pool({ connectionString: "postgres://localhost:1/nowhere" });
    const draining = drainJobs({
      queue,
      db: drizzle(pool),
      handlers,
      timeout: { milliseconds: 150 },
    });
    await expect(draining).rejects.toMatchObject({ cause: { code: "ECONNREFUSED" } });
    await pool.end();
  });
});

test("throws TABLES_MISSING if the tables do not exist", async () => {
  const database = await createEmptyDatabase();
  const draining = drainJobs({ queue, db: drizzle(database.pool), handlers });
  await expect(draining).rejects.toMatchObject({ code: "TABLES_MISSING" });
  await database.drop();
});

test("rejects with the database error as the cause if a statement fails", async () => {
  await enqueue();
  await fixture.rows("create role looker");
  await fixture.rows("grant select on all tables in schema public to looker");
  const pool = new pg.Pool({ connectionString: fixture.url, options: "-c role=looker" });
  const draining = drainJobs({ queue, db: drizzle(pool), handlers, runsScheduled: true });
  await expect(draining).rejects.toMatchObject({ cause: { code: "42501" } });
  await pool.end();
  await fixture.rows("drop owned by looker");
  await fixture.rows("drop role looker");
});

describe("drainJobs option validation", () => {
  const invalidCalls: Readonly<Record<string, readonly [object, string, string]>> = {
    "an unknown option": [{ runScheduled: true }, "INVALID_OPTION", "runScheduled"],
    "a non-boolean runsScheduled": [
      { runsScheduled: 1 },
      "INVALID_OPTION",
      "runsScheduled must be",
    ],
    "a timeout of 0": [{ timeout: { seconds: 0 } }, "INVALID_OPTION", "timeout must be"],
    "a missing queue": [{ queue: undefined }, "INVALID_OPTION", "queue must be"],
    "a missing handler": [{ handlers: { work: handlers.work } }, "INVALID_OPTION", '"other"'],
    "an unknown job": [{ only: ["wrok"] }, "UNKNOWN_JOB", "wrok"],
    "a concurrency of 0": [{ concurrency: 0 }, "INVALID_OPTION", "concurrency"],
  };

  test.each(Object.entries(invalidCalls))("rejects %s", async (_, [overrides, code, message]) => {
    const draining = drainJobs({ queue, db: fixture.db, handlers, ...overrides });
    await expect(draining).rejects.toMatchObject({ code });
    await expect(draining).rejects.toThrow(message);
  });

  test("rejects a transaction passed as db", async () => {
    await fixture.db.transaction(async (tx) => {
      const draining = drainJobs({ queue, db: tx as never, handlers });
      await expect(draining).rejects.toThrow("the database, not a transaction");
    });
  });
});
