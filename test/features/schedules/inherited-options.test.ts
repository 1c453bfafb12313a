import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, afterEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { mail: defineJob({ payload: z.null() }) },
  context: { schema: z.object({ org: z.string() }).nullish(), tenant: (context) => context?.org },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

function fromClass<T extends object>(fields: T): T {
  class Options {
    readonly #fields = fields;
    static {
      for (const name of Object.keys(fields))
        Object.defineProperty(Options.prototype, name, {
          get(this: Options) {
            return Reflect.get(this.#fields, name);
          },
        });
    }
  }
  return new Options() as T;
}

describe.each([
  ["a prototype", <T extends object>(fields: T): T => Object.create(fields)],
  ["a class's getters", fromClass],
])("options that come from %s", (_, inherit) => {
  test.each([{ context: { org: "acme" } }, {}])("apply to a user schedule with %j", async (own) => {
    const target = Object.assign(inherit({ key: "a" }), own);
    const options = {
      key: "a",
      cron: "0 8 * * *",
      timeZone: "Asia/Tokyo",
      maxLate: { hours: 1 },
      options: { priority: 3 },
    };
    const store = async (given: typeof options) => {
      await db.transaction((tx) => queue.schedule(tx, "mail", null, Object.assign(given, own)));
      return fixture.rows("select key, cron, time_zone, settings from queue_user_schedules");
    };
    expect(await store(inherit(options))).toEqual(await store({ ...options }));
    const count = async (where: string) =>
      (await fixture.rows(`select from queue_user_schedules where ${where}`)).length;
    await db.transaction((tx) => queue.pauseSchedule(tx, "mail", target));
    expect(await count("paused_at is not null")).toBe(1);
    await db.transaction((tx) => queue.resumeSchedule(tx, "mail", target));
    expect(await count("paused_at is null")).toBe(1);
    await db.transaction((tx) => queue.unschedule(tx, "mail", target));
    expect(await count("true")).toBe(0);
  });

  test("apply to a schedule in code, the admin API and waitForJob", async () => {
    const context = { org: "acme" };
    const daily = {
      job: "mail" as const,
      cron: "0 8 * * *",
      payload: null,
      options: { priority: 3 },
    };
    const schedules = { daily: Object.assign(inherit(daily), { context }) };
    const handlers = { mail() {} };
    await createDrain({ queue, db, handlers, schedules, maxDuration: { seconds: 50 } }).now();
    await admin.runSchedule(db, "daily", inherit({ schedules }));
    const { jobs } = await admin.listJobs(db, inherit({ status: "queued" as const }));
    expect(await fixture.rows("select id::int, priority, context from queue_jobs")).toEqual([
      { id: jobs[0]?.id, priority: 3, context },
    ]);
    const job = inherit({ id: jobs[0]?.id ?? 0, name: "mail" as const });
    const end = await queue.waitForJob(db, job, inherit({ timeout: { milliseconds: 1 }, context }));
    expect(end).toBeUndefined();
  });
});
