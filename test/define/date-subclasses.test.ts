/** Every option that takes a `Date` treats an instance of a subclass as the same instant. */
import { TZDate, TZDateMini } from "@date-fns/tz";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import type { HandlerFor } from "drizzle-queue/worker";
import { afterAll, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

const queue = createQueue({
  jobs: { mail: defineJob({ payload: z.null() }) },
  messages: { paid: z.null() },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

/** Like date-fns's `UTCDate`, which overrides the accessors of local time. */
class UtcDate extends Date {
  override getHours(): number {
    return this.getUTCHours();
  }
  override getTimezoneOffset(): number {
    return 0;
  }
}

type At = (hours: number) => Date;
const HOUR_MS = 3_600_000;
const nowMs = Math.floor(Date.now() / 1_000) * 1_000;
const KINDS: Record<string, (ms: number) => Date> = {
  "TZDate in the east": (ms) => new TZDate(ms, "Asia/Kolkata"),
  "TZDate in either hemisphere": (ms) => new TZDate(ms, ms > nowMs ? "-11:00" : "+14:00"),
  TZDateMini: (ms) => new TZDateMini(ms, "America/New_York"),
  UtcDate: (ms) => new UtcDate(ms),
};

const enqueue = async (runAt?: Date) => (await queue.enqueueNow(db, "mail", null, { runAt })).id;
const readDueTimes = () => fixture.rows("select available_at from queue_jobs");
const timing = (at: At) => ({ cron: "0 8 * * *", startAt: at(48), endAt: at(480) });
const maxDuration = { seconds: 50 };
const drain = (mail: HandlerFor<typeof queue, "mail", typeof db>) =>
  createDrain({ queue, db, handlers: { mail }, maxDuration }).now();
const readWaits = () => fixture.rows("select due_at from queue_steps");
const list = async (filter: object) =>
  (await admin.listJobs(db, { status: "queued", ...filter })).jobs.length;

const OPTIONS: Record<string, (at: At) => Promise<unknown>> = {
  runAt: (at) => enqueue(at(2)).then(readDueTimes),
  async "runAt of enqueueMany"(at) {
    const item = { name: "mail", payload: null, options: { runAt: at(2) } } as const;
    await db.transaction((tx) => queue.enqueueMany(tx, [item, item]));
    return readDueTimes();
  },
  async reschedule(at) {
    await admin.reschedule(db, await enqueue(), { runAt: at(2) });
    return readDueTimes();
  },
  async "startAt and endAt of a user schedule"(at) {
    await db.transaction((tx) => queue.schedule(tx, "mail", null, { key: "a", ...timing(at) }));
    return fixture.rows("select cron from queue_user_schedules");
  },
  async "startAt and endAt in code"(at) {
    const schedules = { daily: { job: "mail", payload: null, ...timing(at) } } as const;
    await createDrain({ queue, db, handlers: { mail() {} }, schedules, maxDuration }).now();
    return fixture.rows("select cron from queue_schedules");
  },
  async requestedAt(at) {
    const options = { key: "a", cron: "0 8 * * *" };
    await db.transaction((tx) => queue.schedule(tx, "mail", null, options));
    const run = () =>
      admin.runUserSchedule(db, { name: "mail", key: "a" }, { requestedAt: at(-1) });
    return [(await run()).outcome, (await run()).outcome];
  },
  async "step.sleep"(at) {
    await enqueue();
    return drain(({ step }) => step.sleep("a", at(2))).then(readWaits);
  },
  async "until of step.waitFor"(at) {
    await enqueue();
    await drain(({ step }) => step.waitFor("paid", "a", { until: at(2) }));
    return readWaits();
  },
  async "since and until"(at) {
    await enqueue();
    return [await list({ since: at(-1), until: at(1) }), await list({ since: at(1) })];
  },
  async "enqueuedSince and enqueuedUntil"(at) {
    await enqueue();
    return [
      await list({ enqueuedSince: at(-1), enqueuedUntil: at(1) }),
      await list({ enqueuedUntil: at(-1) }),
    ];
  },
  "before of listJournal": (at) => admin.listJournal(db, { before: at(1) }),
};

test.each(Object.entries(OPTIONS))("%s", async (_, observe) => {
  const observeWith = async (create: (ms: number) => Date) => {
    await fixture.clear();
    return observe((hours) => create(nowMs + hours * HOUR_MS));
  };
  const expected = await observeWith((ms) => new Date(ms));
  expect(expected).not.toEqual([]);
  for (const [kind, create] of Object.entries(KINDS))
    expect({ [kind]: await observeWith(create) }).toEqual({ [kind]: expected });
});
