import { setTimeout as sleep } from "node:timers/promises";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { waitUntil } from "../../support/wait-until.js";
import { dueAtPayload, openScheduleFixture, queue, type ScheduleFixture } from "./fixture.js";

const EACH_SECOND = "* * * * * *";
/** Yearly, so it is only due during a test if the schedule is backdated. */
const NEW_YEAR = "0 0 1 1 *";

let fixture: ScheduleFixture;
beforeAll(async () => {
  fixture = await openScheduleFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const readSchedule = async (name: string) => {
  const { rows } = await fixture.database.pool.query(
    "select *, last_job_id::int as job from queue_schedules where name = $1",
    [name],
  );
  return rows[0] as
    | { last_due_at: Date; next_due_at: Date | null; job: number | null; paused_at: Date | null }
    | undefined;
};

describe("a schedule", () => {
  test("a new schedule enqueues no past occurrences, and stores its next due time", async () => {
    const beganMs = Date.now();
    await fixture
      .create({ yearly: { job: "note", cron: NEW_YEAR, payload: dueAtPayload } })
      .start();
    const stored = await waitUntil("the next due time is stored", async () => {
      const found = await readSchedule("yearly");
      return found?.next_due_at && found;
    });
    expect(stored.last_due_at.getTime()).toBeGreaterThan(beganMs - 1_000);
    expect(stored.last_due_at.getTime()).toBeLessThanOrEqual(Date.now());
    expect(stored?.next_due_at?.toISOString()).toMatch(/-01-01T00:00:00.000Z$/);
    expect(stored?.job).toBeNull();
    expect(await fixture.jobs()).toEqual([]);
  });

  test("three schedulers enqueue each occurrence exactly once", async () => {
    // By default, a stall of a second would rightly skip an occurrence.
    const schedules = {
      tick: {
        job: "note",
        cron: EACH_SECOND,
        payload: dueAtPayload,
        overlap: "allow",
        missed: "all",
      },
    } as const;
    const beganMs = Date.now();
    const schedulers = [
      fixture.create(schedules),
      fixture.create(schedules),
      fixture.create(schedules),
    ];
    await Promise.all(schedulers.map((scheduler) => scheduler.start()));
    await waitUntil("four jobs are enqueued", async () => (await fixture.jobs()).length >= 4);
    await Promise.all(schedulers.map((scheduler) => scheduler.stop()));
    const endedMs = Date.now();
    const jobs = await fixture.jobs();
    const times = jobs.map((job) => Date.parse(job.at));
    const [firstMs = 0] = times;
    expect(firstMs).toBeGreaterThan(beganMs - 1_000);
    expect(times.at(-1)).toBeLessThanOrEqual(endedMs);
    expect(times).toEqual(times.map((_, index) => firstMs + index * 1_000));
    const events = fixture.spy.all("schedule.enqueued");
    expect(events.map(({ jobId }) => jobId).toSorted((a, b) => a - b)).toEqual(
      jobs.map(({ id }) => id),
    );
    expect(events.every(({ missed, created }) => missed === 0 && created)).toBe(true);
    expect((await readSchedule("tick"))?.job).toBe(jobs.at(-1)?.id);
  });

  test("catches up on missed occurrences with one job, for the latest occurrence", async () => {
    await fixture.backdate("tick", 3_600);
    await fixture
      .create({ tick: { job: "note", cron: "*/10 * * * *", payload: dueAtPayload } })
      .start();
    const [job, ...others] = await fixture.jobs();
    expect(others).toEqual([]);
    const dueMs = Date.parse(job?.at ?? "");
    expect(dueMs % 600_000).toBe(0);
    expect(Date.now() - dueMs).toBeLessThan(610_000);
    expect(fixture.spy.all("schedule.enqueued")).toMatchObject([{ schedule: "tick", missed: 5 }]);
    expect((await readSchedule("tick"))?.last_due_at.getTime()).toBe(dueMs);
  });

  test("skips an occurrence that is overdue by more than maxLate", async () => {
    const schedule = {
      job: "note",
      cron: "0 0 0 1 1 * 2024,2070",
      payload: dueAtPayload,
      maxLate: { minutes: 1 },
    } as const;
    await fixture.backdate("yearly", 50 * 365 * 86_400);
    await fixture.create({ yearly: schedule }).start();
    expect(await fixture.jobs()).toEqual([]);
    expect(fixture.spy.all("schedule.skipped")).toMatchObject([
      { schedule: "yearly", jobName: "note", reason: "late" },
    ]);
    const stored = await readSchedule("yearly");
    expect(stored?.last_due_at.toISOString()).toMatch(/-01-01T00:00:00.000Z$/);
    expect(stored?.next_due_at?.getTime()).toBeGreaterThan(Date.now());
  });

  test("with overlap: 'skip', skips an occurrence while the previous job is unfinished", async () => {
    await fixture.backdate("yearly", 800 * 86_400);
    const schedules = {
      yearly: { job: "note", cron: NEW_YEAR, payload: dueAtPayload, overlap: "skip" },
    } as const;
    const first = fixture.create(schedules);
    await first.start();
    await first.stop();
    const [job] = await fixture.jobs();
    await fixture.backdate("yearly", 400 * 86_400);
    const second = fixture.create(schedules);
    await second.start();
    await second.stop();
    expect(fixture.spy.all("schedule.skipped")).toMatchObject([{ reason: "overlap" }]);
    expect((await readSchedule("yearly"))?.job).toBe(job?.id);
    await fixture.database.pool.query(
      "update queue_jobs set status = 'done', outcome = 'done', finished_at = now()",
    );
    await fixture.backdate("yearly", 400 * 86_400);
    await fixture.create(schedules).start();
    expect(await fixture.jobs()).toHaveLength(2);
  });

  test("allows overlapping jobs by default", async () => {
    const schedules = { yearly: { job: "note", cron: NEW_YEAR, payload: dueAtPayload } } as const;
    for (let time = 0; time < 2; time += 1) {
      await fixture.backdate("yearly", 400 * 86_400);
      const scheduler = fixture.create(schedules);
      await scheduler.start();
      await scheduler.stop();
    }
    expect(await fixture.jobs()).toHaveLength(2);
  });

  test("enqueues nothing while it is paused", async () => {
    const admin = createAdmin({ queue });
    await fixture
      .create({ tick: { job: "note", cron: EACH_SECOND, payload: dueAtPayload } })
      .start();
    await waitUntil("a job is enqueued", async () => (await fixture.jobs()).length > 0);
    expect(await admin.pauseSchedule(fixture.db, "tick")).toBe("paused");
    const before = await fixture.jobs();
    await sleep(2_500);
    expect(await fixture.jobs()).toEqual(before);
    const resumedMs = Date.now();
    expect(await admin.resumeSchedule(fixture.db, "tick")).toBe("resumed");
    await waitUntil(
      "the schedule enqueues again",
      async () => (await fixture.jobs()).length > before.length,
    );
    // No catch-up: the next job is for an occurrence after the resume.
    expect(Date.parse((await fixture.jobs())[before.length]?.at ?? "")).toBeGreaterThan(resumedMs);
    expect(fixture.spy.all("schedule.enqueued").every(({ missed }) => missed === 0)).toBe(true);
  });

  test("applies enqueue options and idempotency keys to its jobs", async () => {
    await fixture.backdate("keyed", 400 * 86_400);
    const payload = () => ({ day: `${Math.random()}` });
    const options = { priority: 1, queue: "others", maxAttempts: 3, idempotencyKey: null } as const;
    await fixture.create({ keyed: { job: "keyed", cron: NEW_YEAR, payload, options } }).start();
    const { rows } = await fixture.database.pool.query(
      "select priority, queue, max_attempts, idempotency_key from queue_jobs",
    );
    expect(rows).toEqual([
      { priority: 1, queue: "others", max_attempts: 3, idempotency_key: null },
    ]);

    const byDay = ({ dueAt }: { dueAt: Date }) => ({ day: dueAt.toISOString() });
    const schedules = { other: { job: "keyed", cron: NEW_YEAR, payload: byDay } } as const;
    for (let time = 0; time < 2; time += 1) {
      await fixture.backdate("other", 400 * 86_400);
      const scheduler = fixture.create(schedules);
      await scheduler.start();
      await scheduler.stop();
    }
    const [first, second] = fixture.spy.all("schedule.enqueued").slice(1);
    expect([first?.created, second?.created]).toEqual([true, false]);
    expect(second?.jobId).toBe(first?.jobId);
  });

  test("skips an occurrence with an idempotency conflict instead of retrying it", async () => {
    const byYear = ({ dueAt }: { dueAt: Date }) => ({ day: dueAt.toISOString().slice(0, 4) });
    const day = String(new Date().getUTCFullYear());
    const byHand = { day, format: "one that the schedule does not give" };
    await queue.enqueueNow(fixture.db, "keyed", byHand);
    await fixture.backdate("yearly", 400 * 86_400);
    await fixture.create({ yearly: { job: "keyed", cron: NEW_YEAR, payload: byYear } }).start();
    expect(fixture.spy.all("schedule.skipped")).toMatchObject([{ reason: "conflict" }]);
    expect(fixture.spy.all("schedule.errored")).toEqual([]);
    expect((await readSchedule("yearly"))?.last_due_at.toISOString()).toBe(
      `${day}-01-01T00:00:00.000Z`,
    );
  });

  test("does not block other schedules while another transaction locks its idempotency key", async () => {
    const byTick = ({ dueAt }: { dueAt: Date }) => ({ day: dueAt.toISOString().slice(0, 4) });
    await fixture.backdate("held", 400 * 86_400);
    const [year = ""] = new Date(Date.now()).toISOString().split("-");
    let release = (): void => {};
    const lockingTx = fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "keyed", { day: year });
      await new Promise<void>((resolve) => {
        release = resolve;
      });
    });
    await waitUntil("the key is locked", async () => {
      const { rows } = await fixture.database.pool.query(
        "select from pg_stat_activity where datname = current_database() and state = 'idle in transaction'",
      );
      return rows.length > 0;
    });
    await fixture
      .create({
        held: { job: "keyed", cron: NEW_YEAR, payload: byTick },
        tick: { job: "note", cron: EACH_SECOND, payload: dueAtPayload },
      })
      .start();
    expect(await fixture.spy.next("schedule.errored")).toMatchObject({
      schedule: "held",
      error: { code: "55P03" },
    });
    await waitUntil("the other schedule continues", async () => (await fixture.jobs()).length >= 2);
    release();
    await lockingTx;
    expect(
      await fixture.spy.next("schedule.enqueued", (event) => event.schedule === "held"),
    ).toMatchObject({ created: false });
  });

  test("retries a schedule that throws, without blocking other schedules", async () => {
    let isBroken = true;
    const payload = (occurrence: { readonly dueAt: Date }) => {
      if (isBroken && occurrence.dueAt.getTime() < Date.now()) throw new Error("broken");
      return dueAtPayload(occurrence);
    };
    await fixture.backdate("broken", 400 * 86_400);
    await fixture.backdate("whole", 400 * 86_400);
    await fixture
      .create({
        broken: { job: "note", cron: NEW_YEAR, payload },
        whole: { job: "note", cron: NEW_YEAR, payload: dueAtPayload },
      })
      .start();
    expect(await fixture.jobs()).toHaveLength(1);
    const errored = await fixture.spy.next("schedule.errored");
    expect(errored).toMatchObject({ schedule: "broken", error: { message: "broken" } });
    expect(errored.retryInMs).toBeGreaterThanOrEqual(1_000);
    isBroken = false;
    await waitUntil("both jobs are enqueued", async () => (await fixture.jobs()).length === 2);
  });
});
