/** The schedule rows of the table in docs/reference/edits.md. */
import { createDrain } from "drizzle-queue/drain";
import type { Schedules } from "drizzle-queue/scheduler";
import { afterAll, afterEach, expect, test } from "vitest";
import { runInProcess } from "../../cli/in-process.js";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { dueAtPayload, jobs, openScheduleFixture, queue } from "./fixture.js";

const previous = await importRelease(PREVIOUS_VERSION);
const fixture = await openScheduleFixture();
const { db, database } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const HOUR_MS = 3_600_000;
const NOW_MS = Math.floor(Date.now() / 60_000) * 60_000;
/** All times in this file are hours from now. */
const at = (hours: number): Date => new Date(NOW_MS + hours * HOUR_MS);
const daily = (hours: number) =>
  ({
    job: "note",
    cron: `${at(hours).getUTCMinutes()} ${at(hours).getUTCHours()} * * *`,
    payload: dueAtPayload,
  }) as const;
const enqueued = async (): Promise<number[]> =>
  (await fixture.jobs()).map((job) => (Date.parse(job.at) - NOW_MS) / HOUR_MS);
const stored = async (): Promise<unknown[]> =>
  (await database.pool.query("select cron, next_due_at as next from queue_schedules")).rows;

const lastRanAt = (hours: number, name = "digest"): Promise<unknown> =>
  database.pool.query(
    "insert into queue_schedules (name, cron, time_zone, last_due_at, next_due_at, last_job_id) values ($1, $2, 'UTC', $3, $4, 0)",
    [name, daily(hours).cron, at(hours), at(hours + 24)],
  );

async function deploy(schedules: Schedules<typeof jobs>): Promise<void> {
  const scheduler = fixture.create(schedules);
  await scheduler.start();
  await scheduler.stop();
}

const MODES = ["none", "latest", "all"] as const;

test.each([
  ["later", daily(-6), 18],
  ["earlier", daily(-8), 16],
  ["to a time that is yet to come", daily(2), 2],
  ["west", { ...daily(-7), timeZone: "Etc/GMT+1" }, 18],
  ["east", { ...daily(-7), timeZone: "Etc/GMT-1" }, 16],
])(
  "a schedule moved %s starts now, and catches up only on what its old pattern missed",
  async (_, moved, next) => {
    for (const missed of MODES)
      for (const last of [-7, -55]) {
        await database.pool.query("delete from queue_jobs; delete from queue_schedules");
        await lastRanAt(last);
        await deploy({ digest: { ...moved, missed } });
        const owed = last === -7 ? [] : { none: [], latest: [-7], all: [-31, -7] }[missed];
        expect(await enqueued(), `${missed}, last at ${last}`).toEqual(owed);
        expect(await stored()).toEqual([{ cron: moved.cron, next: at(next) }]);
      }
  },
);

test.each([-6, -8])(
  `a rolling deploy beside ${PREVIOUS_VERSION} and a rollback repeat nothing (%i)`,
  async (hours) => {
    const schedules = { digest: daily(-7) };
    const oldQueue = previous.queue.createQueue({
      jobs: { note: previous.queue.defineJob({ payload: jobs.note.payload }) },
    });
    const old = previous.scheduler.createScheduler({ queue: oldQueue, db, schedules });
    await lastRanAt(-7);
    for (const _ of [1, 2]) {
      await deploy({ digest: daily(hours) });
      await old.start();
      await old.stop();
    }
    await deploy({ digest: daily(hours) });
    await deploy(schedules);
    expect(await enqueued()).toEqual([]);
    expect(await stored()).toEqual([{ cron: daily(-7).cron, next: at(17) }]);
  },
);

test("a running scheduler loses no occurrence when the other version stores its pattern", async () => {
  await fixture.create({ digest: { ...daily(0), cron: "* * * * * *", missed: "all" } }).start();
  const { dueAt } = await fixture.spy.next("schedule.enqueued");
  await database.pool.query("update queue_schedules set cron = $1", [daily(-7).cron]);
  expect(Number((await fixture.spy.next("schedule.enqueued")).dueAt)).toBe(Number(dueAt) + 1_000);
});

test("drains switch patterns too, also in a rollback to a process that is still warm", async () => {
  const drainAt = (hours: number) =>
    createDrain({
      queue,
      db,
      handlers: { note() {}, keyed() {} },
      schedules: { digest: daily(hours) },
      maxDuration: { minutes: 1 },
    });
  const [before, after] = [drainAt(-7), drainAt(-6)];
  await lastRanAt(-7);
  for (const [drain, next] of [
    [before, 17],
    [after, 18],
    [before, 17],
  ] as const)
    expect((await drain.now()).nextDueAt).toEqual(at(next));
  expect(await enqueued()).toEqual([]);
});

test.each([
  ["earlier runs it", -23, [-0.25]],
  ["later does not repeat it", -1, []],
])("a drain first called just after an occurrence that moved %s", async (_, last, expected) => {
  await lastRanAt(last);
  const drain = createDrain({
    queue,
    db,
    handlers: { note() {}, keyed() {} },
    schedules: { digest: daily(-0.25) },
    maxDuration: { minutes: 1 },
  });
  expect((await drain.now()).nextDueAt).toEqual(at(23.75));
  expect(await enqueued()).toEqual(expected);
});

test.each([
  ["paused", "paused_at = now(), last_due_at = last_due_at - interval '48 hours'"],
  ["invalid", "cron = 'nonsense'"],
])("a pattern that is %s is replaced without catching up", async (_, change) => {
  await lastRanAt(-7);
  await database.pool.query(`update queue_schedules set ${change}`);
  await deploy({ digest: daily(-6) });
  expect(await enqueued()).toEqual([]);
  expect(await stored()).toEqual([{ cron: daily(-6).cron, next: at(18) }]);
});

test("no other edit of a schedule repeats its last occurrence", async () => {
  const digest = daily(-7);
  await lastRanAt(-31);
  const versions: Schedules<typeof jobs>[] = [
    { digest },
    { digest: { ...digest, missed: "all", maxMissed: 5 } },
    { digest: { ...digest, maxLate: { days: 7 }, overlap: "skip" } },
    { digest: { ...digest, options: { priority: 1 } } },
    { digest: { ...digest, job: "keyed", payload: ({ dueAt }) => ({ day: dueAt.toISOString() }) } },
    { renamed: digest },
    { digest },
  ];
  for (const schedules of versions) await deploy(schedules);
  expect(await enqueued()).toEqual([-7]);
});

test.each([
  ["another has run since", { last: -31, other: -2, hasWorker: false }, "hint"],
  ["another last ran before it was due", { last: -31, other: -8, hasWorker: true }, "warning"],
  ["the other is overdue too", { last: -55, other: -26, hasWorker: true }, "warning"],
  ["only workers are running", { last: -55, other: null, hasWorker: true }, "warning"],
  ["workers have run without it for a week", { last: -200, other: null, hasWorker: true }, "hint"],
  ["nothing has run for a week", { last: -200, other: null, hasWorker: false }, "warning"],
])("doctor on an overdue schedule, if %s", async (_, { last, other, hasWorker }, level) => {
  await lastRanAt(last);
  if (other !== null) await lastRanAt(other, "other");
  await database.pool.query(`delete from queue_activity; delete from queue_workers;
    insert into queue_workers (id, queues, names, poll_interval_ms) select 'w', '{default}', '{note}', 1000 where ${hasWorker}`);
  const { output } = await runInProcess(["doctor", "--json"], database.url);
  const remedy = expect.stringContaining("drizzle-queue pause-schedule --url … digest");
  expect(JSON.parse(output).findings).toContainEqual(expect.objectContaining({ level, remedy }));
});

test("doctor does not take the resume of another schedule for a scheduler's run", async () => {
  await lastRanAt(-31);
  await lastRanAt(-8, "other");
  for (const command of ["pause-schedule", "resume-schedule"])
    await runInProcess([command, "other"], database.url);
  // One resume in a thousand is at a whole second, as occurrences are.
  await database.pool.query(
    "update queue_schedules set last_due_at = date_trunc('second', last_due_at) + interval '1 ms' where name = 'other'",
  );
  const { output } = await runInProcess(["doctor", "--json"], database.url);
  expect(JSON.parse(output).findings).toContainEqual(
    expect.objectContaining({ check: "schedules", level: "warning" }),
  );
});
