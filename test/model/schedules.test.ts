/** Compares a code-defined and a user interval schedule with a model, under random commands. */
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { afterAll, afterEach, expect, test } from "vitest";
import { createRandom } from "../../tools/crash/plan/random.js";
import { queue } from "../features/schedules/user-schedules-fixture.js";
import { openFixture } from "../support/fixture.js";
import { SEED } from "../support/seed.js";

const fixture = await openFixture();
const { db } = fixture;
const admin = createAdmin({ queue });
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const DAY_MS = 86_400_000;
const DUE_DAYS = [3, 5, 7, 9, 11, 13, 15, 17, 19];
const user = { name: "digest", key: "ada" };

/** Simulates a day by moving the stored times back. Occurrences stay 12 hours from the real time. */
async function passDay(bounds: readonly Date[]): Promise<void> {
  const format = () => bounds.map((time) => time.toISOString()).join(" until ");
  const before = format();
  for (const time of bounds) time.setTime(Number(time) - DAY_MS);
  const back = (column: string) => `${column} = ${column} - interval '24 hours'`;
  const set = `cron = replace(cron, $1, $2), ${back("last_due_at")}, ${back("next_due_at")}`;
  await fixture.rows(
    `with code as (update queue_schedules set ${set}) update queue_user_schedules set ${set}, ${back("extended_due_at")}`,
    [before, format()],
  );
}

test.each([
  [{ missed: "all" }, (due: number[]) => due],
  [{ missed: "latest" }, (due: number[]) => due.slice(-1)],
  [
    { missed: "none", maxLate: { days: 1 } },
    (due: number[], today: number) => due.filter((day) => day === today),
  ],
  [
    { overlap: "skip" },
    (due: number[], _: number, isBusy: boolean) => (isBusy ? [] : due.slice(-1)),
  ],
] as const)(
  "restarts, saves, pauses and manual runs shift no occurrence with %j",
  async (rules, select) => {
    const random = createRandom(SEED + JSON.stringify(rules).length);
    const startAt = new Date(Date.now() + 2.5 * DAY_MS);
    const endAt = new Date(Number(startAt) + 16 * DAY_MS);
    const timing = { every: { days: 2 }, startAt, endAt, ...rules };
    const schedules = {
      sync: { job: "digest", payload: { user: "", at: "2020-01-01T00:00:00Z" }, ...timing },
    } as const;
    const model = { today: 0, handled: 0, isPaused: false, isBusy: false };
    const expected: number[] = [];
    const actual: Record<string, number[]> = { sync: [], digest: [] };

    const save = () =>
      db.transaction((tx) =>
        queue.schedule(tx, "digest", schedules.sync.payload, { key: user.key, ...timing }),
      );
    async function restart() {
      await using scheduler = createScheduler({
        queue,
        db,
        schedules,
        userSchedules: true,
        instrumentation: {
          event(event) {
            if (event.type === "schedule.enqueued")
              actual[event.schedule]?.push(3 + (Number(event.dueAt) - Number(startAt)) / DAY_MS);
          },
        },
      });
      await scheduler.start();
      const due = DUE_DAYS.filter(
        (day) => !model.isPaused && day > model.handled && day <= model.today,
      );
      const enqueued = select(due, model.today, model.isBusy);
      expected.push(...enqueued);
      model.isBusy ||= enqueued.length > 0;
      model.handled = model.today;
    }
    async function pause() {
      await admin.pauseSchedule(db, "sync");
      await admin.pauseUserSchedule(db, user);
      model.isPaused = true;
    }
    async function resume() {
      await admin.resumeSchedule(db, "sync");
      await admin.resumeUserSchedule(db, user);
      if (model.isPaused) model.handled = model.today;
      model.isPaused = false;
    }
    async function runNow() {
      await admin.runSchedule(db, "sync", { schedules });
      await admin.runUserSchedule(db, user);
      model.isBusy = true;
    }
    async function finishJobs() {
      await fixture.rows("delete from queue_jobs");
      model.isBusy = false;
    }

    await save();
    await restart();
    const commands = [save, restart, restart, pause, resume, resume, resume, runNow, finishJobs];
    for (model.today = 1; model.today <= 24; model.today++) {
      await passDay([startAt, endAt]);
      for (const command of random.shuffle(commands).slice(0, 2)) await command();
    }
    expect(actual).toEqual({ sync: expected, digest: expected });
  },
);
