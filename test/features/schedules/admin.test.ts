import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { admin } from "../../admin/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Inserts a schedule row as a scheduler would. The times are SQL expressions. */
const insertSchedule = (
  name: string,
  { lastDueAt = "now() - interval '1 hour'", pausedAt = "null" } = {},
) =>
  fixture.rows(
    `insert into queue_schedules (name, last_due_at, paused_at) values ($1, ${lastDueAt}, ${pausedAt})`,
    [name],
  );

interface ScheduleRow {
  readonly name: string;
  readonly last_due_at: Date;
  readonly next_due_at: Date | null;
  readonly last_job_id: string | null;
  readonly paused_at: Date | null;
}
const readSchedule = async (name: string) => {
  const [row] = await fixture.rows<ScheduleRow>("select * from queue_schedules where name = $1", [
    name,
  ]);
  return row;
};

/** Executes `text` in a separate transaction, which keeps its row locks until `end` is called. */
async function lock(text: string): Promise<{ end(how: "commit" | "rollback"): Promise<void> }> {
  const client = await fixture.pool.connect();
  await client.query("begin");
  await client.query(text);
  return {
    async end(how) {
      await client.query(how);
      client.release();
    },
  };
}

const waitUntilBlocked = () =>
  waitUntil("the call waits for a lock", async () => {
    const waiting = await fixture.rows(
      "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'",
    );
    return waiting.length === 1;
  });

describe("pausing a schedule", () => {
  test("pauseSchedule returns paused, unchanged or missing", async () => {
    await insertSchedule("nightly");
    await insertSchedule("hourly");
    const others = await readSchedule("hourly");
    const before = await readSchedule("nightly");
    expect(await admin.pauseSchedule(fixture.db, "nightly")).toBe("paused");
    const paused = await readSchedule("nightly");
    expect(paused).toEqual({ ...before, paused_at: expect.any(Date) });
    expect(await admin.pauseSchedule(fixture.db, "nightly")).toBe("unchanged");
    expect(await readSchedule("nightly")).toEqual(paused);
    expect(await admin.pauseSchedule(fixture.db, "nigthly")).toBe("missing");
    expect(await readSchedule("hourly")).toEqual(others);
  });

  test("a pause rolls back with the caller's transaction", async () => {
    await insertSchedule("nightly");
    const failing = fixture.db.transaction(async (tx) => {
      expect(await admin.pauseSchedule(tx, "nightly")).toBe("paused");
      expect(await admin.pauseSchedule(tx, "nightly")).toBe("unchanged");
      expect(await readSchedule("nightly")).toMatchObject({ paused_at: null });
      throw new Error("no luck");
    });
    await expect(failing).rejects.toThrow("no luck");
    expect(await readSchedule("nightly")).toMatchObject({ paused_at: null });
  });

  test("does not overwrite the last run that a concurrent scheduler is recording", async () => {
    await insertSchedule("nightly");
    const scheduler = await lock(
      "update queue_schedules set last_due_at = '2026-01-01T02:30:00Z', last_job_id = 7 where name = 'nightly'",
    );
    const result = admin.pauseSchedule(fixture.db, "nightly");
    await waitUntilBlocked();
    await scheduler.end("commit");
    expect(await result).toBe("paused");
    expect(await readSchedule("nightly")).toMatchObject({
      last_due_at: new Date("2026-01-01T02:30:00Z"),
      last_job_id: "7",
      paused_at: expect.any(Date),
    });
  });

  test.each([
    ["was paused meanwhile", "null", "update queue_schedules set paused_at = now()", "unchanged"],
    ["was resumed meanwhile", "now()", "update queue_schedules set paused_at = null", "paused"],
    ["was deleted meanwhile", "null", "delete from queue_schedules", "missing"],
  ])(
    "pauseSchedule waits for a concurrent transaction and sees its change (the schedule %s)",
    async (_, pausedAt, text, result) => {
      await insertSchedule("nightly", { pausedAt });
      const other = await lock(text);
      const pausing = admin.pauseSchedule(fixture.db, "nightly");
      await waitUntilBlocked();
      await other.end("commit");
      expect(await pausing).toBe(result);
      expect(
        await fixture.rows("select from queue_schedules where paused_at is not null"),
      ).toHaveLength(result === "missing" ? 0 : 1);
    },
  );
});

describe("resuming a schedule", () => {
  test("resumeSchedule reports whether the schedule was paused, and skips the occurrences during the pause", async () => {
    await insertSchedule("nightly");
    await fixture.rows("update queue_schedules set next_due_at = now(), last_job_id = 7");
    const before = await readSchedule("nightly");
    expect(await admin.resumeSchedule(fixture.db, "nightly")).toBe("unchanged");
    expect(await admin.resumeSchedule(fixture.db, "nigthly")).toBe("missing");
    expect(await readSchedule("nightly")).toEqual(before);

    await admin.pauseSchedule(fixture.db, "nightly");
    const [clock] = await fixture.rows<{ now: Date }>(
      "select date_trunc('milliseconds', clock_timestamp()) as now",
    );
    expect(await admin.resumeSchedule(fixture.db, "nightly")).toBe("resumed");
    const after = await readSchedule("nightly");
    expect(after).toEqual({ ...before, next_due_at: null, last_due_at: expect.any(Date) });
    expect(Number(after?.last_due_at)).toBeGreaterThanOrEqual(Number(clock?.now));
    // `last_due_at` is truncated to whole milliseconds, like the times computed from a cron
    // pattern.
    expect(
      await fixture.rows(
        "select from queue_schedules where last_due_at = date_trunc('milliseconds', last_due_at) and last_due_at <= now()",
      ),
    ).toHaveLength(1);
    expect(await admin.resumeSchedule(fixture.db, "nightly")).toBe("unchanged");
  });

  test("never moves last_due_at backwards, so no occurrence is enqueued twice", async () => {
    await insertSchedule("ahead", { lastDueAt: "'2100-01-01T00:00:00Z'", pausedAt: "now()" });
    expect(await admin.resumeSchedule(fixture.db, "ahead")).toBe("resumed");
    expect(await readSchedule("ahead")).toMatchObject({
      last_due_at: new Date("2100-01-01T00:00:00Z"),
      paused_at: null,
    });
  });

  test("a resume rolls back with the caller's transaction", async () => {
    await insertSchedule("nightly", { pausedAt: "now()" });
    const before = await readSchedule("nightly");
    const failing = fixture.db.transaction(async (tx) => {
      expect(await admin.resumeSchedule(tx, "nightly")).toBe("resumed");
      throw new Error("no luck");
    });
    await expect(failing).rejects.toThrow("no luck");
    expect(await readSchedule("nightly")).toEqual(before);
  });
});

describe("listing schedules", () => {
  test("returns all schedules sorted by name, with their last and next due times", async () => {
    const at = "'2026-01-01T02:30:00Z'";
    await insertSchedule("nightly", { lastDueAt: at });
    await insertSchedule("hourly", { lastDueAt: at, pausedAt: "'2026-01-02T00:00:00.123Z'" });
    await fixture.rows(
      "update queue_schedules set next_due_at = '2026-01-02T02:30:00Z', last_job_id = 7 where name = 'nightly'",
    );
    const lastDueAt = new Date("2026-01-01T02:30:00Z");
    expect(await admin.listSchedules(fixture.db)).toEqual([
      {
        name: "hourly",
        cron: null,
        timeZone: null,
        lastDueAt,
        nextDueAt: null,
        lastJobId: null,
        pausedAt: new Date("2026-01-02T00:00:00.123Z"),
      },
      {
        name: "nightly",
        cron: null,
        timeZone: null,
        lastDueAt,
        nextDueAt: new Date("2026-01-02T02:30:00Z"),
        lastJobId: 7,
        pausedAt: null,
      },
    ]);
  });

  test.each(["infinity", "-infinity", "294276-01-01T00:00:00Z", "4713-01-01T00:00:00Z BC"])(
    "returns a valid Date for the extreme timestamp %s",
    async (time) => {
      await insertSchedule("odd", { lastDueAt: `'${time}'`, pausedAt: `'${time}'` });
      await fixture.rows("update queue_schedules set next_due_at = last_due_at");
      const [schedule] = await admin.listSchedules(fixture.db);
      const dates = [schedule?.lastDueAt, schedule?.nextDueAt, schedule?.pausedAt];
      expect(dates.map((date) => Number.isFinite(Number(date)))).toEqual([true, true, true]);
      expect(await admin.resumeSchedule(fixture.db, "odd")).toBe("resumed");
    },
  );

  test("does not depend on the session's time zone, date style or float format", async () => {
    await insertSchedule("nightly", { lastDueAt: "'2026-01-01T02:30:00.123Z'" });
    const pool = new pg.Pool({
      connectionString: fixture.url,
      options: "-c timezone=Asia/Kathmandu -c datestyle=SQL,DMY -c extra_float_digits=0",
    });
    expect(await admin.listSchedules(drizzle(pool))).toMatchObject([
      { lastDueAt: new Date("2026-01-01T02:30:00.123Z") },
    ]);
    await pool.end();
  });
});

test.each(["", "x".repeat(129), "a\0b", 7])("rejects %j as a schedule name", async (name) => {
  for (const call of [admin.pauseSchedule, admin.resumeSchedule])
    await expect(call(fixture.db, name as string)).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
});

test("accepts a schedule name of 128 bytes", async () => {
  const name = "ü".repeat(64);
  await insertSchedule(name);
  expect(await admin.pauseSchedule(fixture.db, name)).toBe("paused");
  expect(await admin.resumeSchedule(fixture.db, name)).toBe("resumed");
});
