/** The statements that run on the app's own connections, on each driver. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";
import { queryRows } from "../../support/roles.js";

const payload = z.object({ snake_case: z.string() });
const jobs = { work: defineJob({ payload, result: payload, backoff: () => 0 }) };
const PAYLOAD = { snake_case: 'a "quoted" \\ text' };

const fixture = await openFixture();
await fixture.rows("create table effects (attempt int)");
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
  await fixture.rows("delete from effects");
});
afterAll(() => fixture.close());

/** Opens a pool with one connection, so that `pg_prepared_statements` shows all its statements. */
function connect(open: DriverUnderTest["open"]) {
  const app = open(fixture.url, { max: 1 });
  onTestFinished(() => app.close());
  return app.db;
}

describe.each(DRIVERS)("on $driver", ({ open }) => {
  test("db still works after a failed commit in which a wrapper passed db itself", async () => {
    const db = connect(open);
    vi.spyOn(db, "transaction").mockImplementation((callback) => callback(db as never));
    const queue = createQueue({ jobs });
    await using worker = createWorker({
      queue,
      db,
      instrumentation: fixture.spy.listener,
      handlers: {
        work: ({ commit }) => commit((tx) => tx.execute(sql`select 1 / 0`).then(() => PAYLOAD)),
      },
    });
    await worker.start();
    await queue.enqueueNow(fixture.db, "work", PAYLOAD, { maxAttempts: 1 });
    await fixture.spy.next("job.failed");
    expect(await queryRows(db, "select 1 as one")).toEqual([{ one: 1 }]);
  });

  test("commit rolls back with an error, and writes once with the job's completion", async () => {
    const db = connect(open);
    const queue = createQueue({ jobs });
    await using worker = createWorker({
      queue,
      db,
      instrumentation: fixture.spy.listener,
      handlers: {
        work: ({ payload: value, job, commit }) =>
          commit(async (tx) => {
            await tx.execute(sql`insert into effects values (${job.attempt})`);
            if (job.attempt === 1) await tx.execute(sql`select 1 / 0`);
            return value;
          }),
      },
    });
    await worker.start();
    const { id } = await db.transaction((tx) => queue.enqueue(tx, "work", PAYLOAD));
    await fixture.spy.next("job.done");
    expect(await fixture.rows("select attempt from effects")).toEqual([{ attempt: 2 }]);
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 2, result: PAYLOAD });
  });
});

// Drizzle's built-in driver prepares statements by itself.
const PREPARING_DRIVERS = DRIVERS.filter(({ driver }) => driver !== "drizzle-orm/postgres");

describe.each(PREPARING_DRIVERS)("frequent enqueues on $driver", ({ open }) => {
  test.each([true, false])("obey preparedStatements: %s, and roll back", async (isPrepared) => {
    // With frozen clocks no plan expires, and all enqueues but the first use the same statement.
    vi.spyOn(performance, "now").mockReturnValue(performance.now());
    vi.spyOn(Date, "now").mockReturnValue(Date.now());
    const db = connect(open);
    const queue = createQueue({ jobs, preparedStatements: isPrepared });
    const enqueue = (idempotencyKey: string, rollsBack = false) =>
      db.transaction(async (tx) => {
        const job = await queue.enqueue(tx, "work", PAYLOAD, { idempotencyKey });
        if (rollsBack) tx.rollback();
        return job;
      });

    for (let n = 0; n < 10; n += 1) await enqueue(`${n}`);
    const [prepared] = await queryRows(
      db,
      `select coalesce(sum(generic_plans + custom_plans), 0)::int as runs from pg_prepared_statements
      where statement like '%insert into%queue_jobs%' and statement not like '%pg_prepared_statements%'`,
    );
    expect(prepared).toEqual({ runs: isPrepared ? 9 : 0 });

    await expect(enqueue("rolled back", true)).rejects.toThrow("Rollback");
    expect(await enqueue("9")).toMatchObject({ created: false, status: "queued" });
    expect(await fixture.rows("select payload from queue_jobs")).toEqual(
      Array(10).fill({ payload: PAYLOAD }),
    );
  });
});
