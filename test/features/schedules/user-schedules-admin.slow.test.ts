import { createAdmin, type UserScheduleFilter } from "drizzle-queue/admin";
import { afterAll, beforeAll, expect, test } from "vitest";
import { runCommand } from "../../cli/command-line.js";
import { browse } from "../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import {
  BACKDATE_SQL,
  FUTURE_CRON,
  FUTURE_DUE_AT,
  queue,
  storeSchedule,
} from "./user-schedules-fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  for (const user of ["ada", "bob<i>", "eve"])
    await storeSchedule(fixture, user, { cron: FUTURE_CRON });
  await fixture.rows(`${BACKDATE_SQL}, name = 'bill' where key = 'eve'`);
  await fixture.rows(
    "update queue_user_schedules set errors = 1, last_error = 'No fit.' where key = 'bob<i>'",
  );
});
afterAll(() => fixture.close());

test("listUserSchedules paginates, and filters by name, key and stuck", async () => {
  const list = (filter?: UserScheduleFilter) =>
    createAdmin({ queue }).listUserSchedules(fixture.db, filter);
  const keys = async (filter?: UserScheduleFilter) => (await list(filter)).map(({ key }) => key);
  const [eve, ada] = await list();
  expect(ada).toMatchObject({
    name: "digest",
    key: "ada",
    cron: FUTURE_CRON,
    timeZone: "UTC",
    nextDueAt: FUTURE_DUE_AT,
  });
  expect(await keys({ after: eve, limit: 1 })).toEqual(["ada"]);
  expect(await keys({ after: ada })).toEqual(["bob<i>"]);
  expect(await keys({ name: "bill" })).toEqual(["eve"]);
  expect(await keys({ key: "ada" })).toEqual(["ada"]);
  expect(await keys({ stuck: true })).toEqual(["eve", "bob<i>"]);
  await expect(list({ stuck: true, after: ada })).rejects.toMatchObject({ code: "INVALID_OPTION" });
});

test("the CLI reports which user schedules are stuck, and why", async () => {
  const run = async (...args: string[]) =>
    (await runCommand(args, { databaseUrl: fixture.url })).output;
  expect(await run("user-schedules", "--stuck")).toMatch(/bill +eve.*\n.*digest +bob<i>.*No fit/);
  const findings = await run("doctor", "--json");
  expect(findings).toMatch(/"digest\\" is failing to enqueue/);
  expect(findings).toMatch(/"bill\\" was due .* but no job was enqueued/);
});

test("the dashboard shows stuck user schedules, and searches by key", async () => {
  const browser = browse(fixture);
  const { text, body } = await browser.get("/schedules");
  expect(text).toMatch(/eve Overdue.*No fit.*digest ada/);
  expect(body).not.toContain("bob<i>");
  expect((await browser.get("/schedules?key=zoe")).text).toContain(
    "No user schedules found with this key.",
  );
  expect((await browser.get("/schedules?key=%00")).status).toBe(400);
});

test("the CLI and the dashboard pause and resume user schedules, and show the pause", async () => {
  const admin = createAdmin({ queue });
  const run = async (...args: string[]) =>
    (await runCommand(args, { databaseUrl: fixture.url })).output;
  const browser = browse(fixture);
  expect(await run("pause-schedule", "digest", "--key", "bob<i>")).toContain("digest: paused");
  expect(await run("pause-schedule", "digest", "--key", "zoe")).toContain("no user schedule");
  expect(await run("user-schedules")).toMatch(/bob<i>.*paused.*No fit/);
  expect(await admin.listUserSchedules(fixture.db, { stuck: true })).toMatchObject([
    { key: "eve" },
  ]);
  const { text, body } = await browser.get("/schedules");
  expect(text).toMatch(/bob\S+ paused/);
  expect(body).toContain('name="key" value="ada"');
  await browser.post("/schedules", { action: "resume-schedule", name: "digest", key: "bob<i>" });
  await browser.post("/schedules", { action: "pause-schedule", name: "digest", key: "ada" });
  expect(await admin.listUserSchedules(fixture.db, { name: "digest" })).toMatchObject([
    { key: "ada", pausedAt: expect.any(Date), nextDueAt: null },
    { key: "bob<i>", lastError: null, pausedAt: null, nextDueAt: FUTURE_DUE_AT },
  ]);
  expect(await run("resume-schedule", "digest", "--key", "ada")).toContain("digest: resumed");
  await expect(
    admin.pauseUserSchedule(fixture.db, { name: "digest" } as never),
  ).rejects.toMatchObject({
    code: "INVALID_OPTION",
  });
});
