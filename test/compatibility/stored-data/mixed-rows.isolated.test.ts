// Each release could run beside the one before it, so its dump may have rows that both wrote.
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { FUTURE_CRON } from "../../features/schedules/user-schedules-fixture.js";
import type { ReleasedTables } from "../released-tables.js";
import { currentRelease } from "../releases.js";
import { openDump } from "./load-dump.js";
import { openBilling } from "./topics/deleted-keys.js";

vi.setConfig({ testTimeout: 120_000 });

test("a key that 0.5.0 freed and 0.4.0 reused has the new job's outcome and result", async () => {
  await using database = await openDump<{ id: number }>("0.5.0", "rows that 0.4.0 changed");
  const { db, pool, notes } = database;
  const { app, start } = openBilling({ release: currentRelease, db, pool });
  await pool.query("delete from queue_jobs");
  const { rows } = await pool.query(
    "select deleted_outcome from queue_processed_keys where job_id = $1",
    [notes.id],
  );
  expect(rows).toEqual([{ deleted_outcome: "failed" }]);

  const duplicate = await app.enqueueNow(db, "invoice", 5);
  expect(duplicate).toMatchObject({ id: notes.id, created: false, status: "done" });
  const bill = await app.enqueueNow(db, "bill", 5);
  await using deployed = await start();
  for (const job of [duplicate, bill])
    expect(await app.waitForJob(db, job)).toMatchObject({ result: 5 });
  expect(deployed.spy.all("job.started").map(({ jobName }) => jobName)).not.toContain("invoice");
});

describe.for([
  ["an interval", { every: { days: 366 } }],
  ["a cron pattern with a start", { cron: "@yearly" }],
] as const)("a schedule of 0.6.0 with %s", ([kind, pattern]) => {
  const payload = z.object({ at: z.string() });
  const queue = createQueue({ jobs: { bulletin: defineJob({ payload, queue: "bulletins" }) } });
  const admin = createAdmin({ queue });

  /** Opens the dump without the user schedules of other tests. */
  async function openWith(key: string) {
    const database = await openDump("0.6.0", "rows that 0.5.0 changed");
    await database.pool.query("delete from queue_user_schedules where key <> $1", [key]);
    return database;
  }

  /** Runs the user schedule, and returns its due times and the years of its jobs. */
  async function fire({ db, pool }: ReleasedTables): Promise<unknown> {
    const scheduler = createScheduler({ queue, db, userSchedules: true });
    await scheduler.start();
    await scheduler.stop();
    const { rows } = await pool.query(`
      select next_due_at, extended_due_at, last_error, array(
        select left(payload ->> 'at', 4)::int from queue_jobs where name = 'bulletin' order by id
      ) as years
      from queue_user_schedules`);
    return rows;
  }

  const IDLE = { next_due_at: null, extended_due_at: null, last_error: null };

  test("fires once per occurrence from its extended_due_at", async () => {
    await using database = await openWith(`untouched, ${kind}`);
    expect(await fire(database)).toEqual([{ ...IDLE, years: [2020, 2021] }]);
  });

  test("loses no occurrence after 0.5.0 has paused and resumed it", async () => {
    await using database = await openWith(`resumed, ${kind}`);
    await database.pool.query(
      "update queue_user_schedules set last_due_at = '2015-01-01Z', next_due_at = '2020-01-01Z'",
    );
    expect(await fire(database)).toEqual([{ ...IDLE, years: [2020, 2021] }]);
  });

  test("has only the new timing after 0.5.0 has saved it", async () => {
    await using database = await openWith(`saved, ${kind}`);
    const next = new Date("2060-01-01Z");
    expect(await admin.listUserSchedules(database.db)).toMatchObject([
      { cron: "0 0 0 1 1 * 2018,2060", nextDueAt: next },
    ]);
    await database.pool.query(
      "update queue_user_schedules set last_due_at = '2015-01-01Z', next_due_at = '2018-01-01Z'",
    );
    expect(await fire(database)).toEqual([{ ...IDLE, next_due_at: next, years: [2018] }]);
  });

  test("in code, keeps its times after 0.5.0 has stored its own pattern", async () => {
    await using database = await openWith("none");
    const { db, pool } = database;
    const read = async () => (await admin.listSchedules(db)).find(({ name }) => name === kind);
    expect(await read()).toMatchObject({ cron: FUTURE_CRON });
    const startAt = new Date("2060-01-01Z");
    const schedule = { job: "bulletin", payload: { at: "" }, missed: "all", startAt } as const;
    const scheduler = createScheduler({
      queue,
      db,
      schedules: { [kind]: { ...schedule, ...pattern } },
    });
    await scheduler.start();
    await scheduler.stop();
    expect(await read()).toMatchObject({ startAt, nextDueAt: startAt });
    expect((await pool.query("select from queue_jobs where name = 'bulletin'")).rowCount).toBe(0);
  });
});
