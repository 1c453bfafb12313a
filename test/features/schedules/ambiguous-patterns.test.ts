import { readFileSync } from "node:fs";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { BACKDATE_SQL, enqueuedJobs, queue, storeSchedule } from "./user-schedules-fixture.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const handlers = { digest() {}, bill() {} };
const inCode = (cron: string) => {
  const payload = { user: "ada", at: "2000-01-01T00:00:00Z" };
  return { queue, db, schedules: { weekly: { job: "digest", cron, payload } } } as const;
};
const CALLS = {
  createWorker: async (cron: string) => createWorker({ ...inCode(cron), handlers }),
  createDrain: async (cron: string) =>
    createDrain({ ...inCode(cron), handlers, maxDuration: { seconds: 9 } }),
  createScheduler: async (cron: string) => createScheduler(inCode(cron)),
  "queue.schedule": (cron: string) => storeSchedule(fixture, "ada", { cron }),
};

describe.each(Object.entries(CALLS))("%s", (_, call) => {
  test.each([
    ["0 0 * * 1/2", "1/2", "1-7/2", "1-6/2"],
    ["0 0 * * 3/2", "3/2", "3-7/2", "3-6/2"],
    ["0 0 * * 6/1", "6/1", "6-7/1", "6-6/1"],
    ["0 0 * * 1/6", "1/6", "1-7/6", "1-6/6"],
    ["0 0 * * MON/2", "MON/2", "1-7/2", "1-6/2"],
    [" 0 0 0 * * 2,thu/3 ", "thu/3", "4-7/3", "4-6/3"],
    ["0 0 0 1 * +5/2 *", "5/2", "5-7/2", "5-6/2"],
  ])("rejects %j, and accepts both patterns that it suggests", async (cron, item, ...suggested) => {
    await expect(call(cron)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringMatching(
        `"${item}".*"${suggested[0]}" to run on Sunday.*"${suggested[1]}"`,
      ),
    });
    for (const weekday of suggested) await call(cron.replace(item, weekday));
  });

  test.each([
    "* 15 3 * * *",
    "* 0 12 * * *",
    "* 0,30 * * * *",
    "* 0-4,30 * * * *",
    "* */5 * * * *",
    "* 5/15 * * * *",
    "* 0-30/10 * * * *",
    "* 15 3 * * * 2070",
    "? 15 3 * * *",
  ])("rejects the seconds of %j, and accepts both remedies", async (cron) => {
    await expect(call(cron)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining(
        `60 times in each of its minutes. Write "0${cron.slice(1)}" to run once, or start with "0-59"`,
      ),
    });
    for (const seconds of ["0", "0-59"]) await call(seconds + cron.slice(1));
  });

  test.each([
    ["2", "MON"],
    ["1-5", "SUN-THU"],
    ["1,7", "SUN,SAT"],
    ["6#3", "FRI#3"],
    ["6L", "FRIL"],
    ["MON,4", "MON,WED"],
  ])("rejects the weekday %j beside ?, and accepts both remedies", async (weekday, named) => {
    const [quartz, spring] = [`0 0 9 ? * ${named}`, `0 0 9 * * ${weekday}`];
    await expect(call(`0 0 9 ? * ${weekday}`)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining(`write "${quartz}". To keep Spring's, write "${spring}".`),
    });
    for (const cron of [quartz, spring]) await call(cron);
  });

  test.each([
    "0 0 9 ? * MON-FRI",
    "0 0 9 ? * FRI#3",
    "0 0 9 ? * *",
    "0 0 9 ? * 0,6",
    "0 0 9 2 * ?",
    "0 9 ? * 2",
    "* * * * * *",
    "* * 9-16 * * 1-5",
    "* 0-29 9 * * *",
    "* */1 * * * *",
    "* 0/1 * * * *",
    "*/10 15 3 * * *",
    "* 15 3 * *",
  ])("accepts %j", async (cron) => {
    await expect(call(cron)).resolves.toBeDefined();
  });

  test("accepts steps that mean the same in every library", async () => {
    for (const weekday of ["*/2", "0/2", "0/1", "SUN/2", "2/2", "7/2", "1-5/2", "MON-FRI/2", "*"])
      await expect(call(`1/2 1/2 1/2 1/2 ${weekday}`)).resolves.toBeDefined();
  });
});

describe.each(DRIVERS)("a schedule that an earlier release stored, on $driver", ({ open }) => {
  // The last day of 2023 was a Sunday.
  const cron = "0 0 0 * * 1/2 2023";
  const connect = () => {
    const app = open(fixture.url);
    onTestFinished(app.close);
    return { db: app.db as unknown as Fixture["db"] };
  };
  beforeEach(async () => {
    await storeSchedule(fixture, "ada");
    await fixture.rows(`${BACKDATE_SQL}, cron = $1`, [cron]);
  });

  test("can be saved again, and still skips Sundays", async () => {
    const app = connect();
    await storeSchedule(app, "ada", {
      cron,
      endAt: new Date("2070-01-01Z"),
    });
    await storeSchedule(app, "ada", { cron });
    await using scheduler = createScheduler({ queue, db: app.db, userSchedules: true });
    await scheduler.start();
    expect(await fixture.rows("select payload->>'at' as at from queue_jobs")).toEqual([
      { at: "2023-12-29T00:00:00.000Z" },
    ]);
  });

  test.each([["* 15 3 * * * 2023", "2023-12-31T03:15:59.000Z"]])(
    "%j keeps running, and can be saved again",
    async (stored, at) => {
      await fixture.rows("update queue_user_schedules set cron = $1", [stored]);
      const app = connect();
      await storeSchedule(app, "ada", { cron: stored });
      await using scheduler = createScheduler({ queue, db: app.db, userSchedules: true });
      await scheduler.start();
      expect(await fixture.rows("select payload->>'at' as at from queue_jobs")).toEqual([{ at }]);
    },
  );

  test("keeps its weekday beside ?, as does the pattern that is suggested for Spring", async () => {
    await fixture.rows("update queue_user_schedules set cron = '0 0 9 ? * 2'");
    const startAt = new Date("2070-01-01Z");
    for (const each of ["0 0 9 ? * 2", "0 0 9 * * 2"]) {
      const { nextDueAt } = await storeSchedule(connect(), "ada", { cron: each, startAt });
      expect(nextDueAt?.toUTCString()).toBe("Tue, 07 Jan 2070 09:00:00 GMT");
    }
  });

  test.each([
    ["another pattern", "ada", "0 0 9 * * 1/2 2023"],
    ["another key", "bob", cron],
  ])("does not excuse %s, whose transaction stays usable", async (_, key, other) => {
    await connect().db.transaction(async (tx) => {
      const payload = { user: key, at: "2000-01-01T00:00:00Z" };
      await expect(queue.schedule(tx, "digest", payload, { key, cron: other })).rejects.toThrow(
        "Sunday",
      );
      await queue.enqueue(tx, "digest", payload);
    });
    expect(await enqueuedJobs(fixture)).toEqual([`${key} 2000`]);
  });
});

test("SUN-SUN is weekly in every version of croner that the package allows", async () => {
  // croner 11.0.1 reads it as every day.
  const { dependencies } = JSON.parse(readFileSync("package.json", "utf8"));
  expect(dependencies.croner).toMatch(/^\^11\.(2\.[2-9]|[3-9])/);
  const { nextDueAt } = await storeSchedule(fixture, "ada", {
    cron: "0 0 * * SUN-SUN",
    startAt: new Date("2070-01-01Z"),
  });
  expect(nextDueAt).toEqual(new Date("2070-01-05Z"));
});
