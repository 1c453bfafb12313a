import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import type { DashboardOptions } from "drizzle-queue/dashboard";
import { createScheduler, type Schedules } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { browse } from "./fixture.js";

const payload = z.object({ at: z.string() });
const queue = createQueue({
  jobs: {
    report: defineJob({ payload }),
    yearly: defineJob({ payload, idempotencyKey: ({ at }) => at.slice(0, 4) }),
    single: defineJob({ payload, idempotencyKey: () => "one", keepKey: "while open" }),
    index: defineJob({
      payload,
      orderingKey: () => "all",
      debounce: { delay: { minutes: 1 }, maxDelay: { minutes: 1 } },
    }),
  },
});
const common = {
  cron: "0 0 1 1 *",
  payload: ({ dueAt }: { readonly dueAt: Date }) => ({ at: dueAt.toISOString() }),
};
const schedules = {
  plain: { ...common, job: "report", timeZone: "Europe/Berlin", options: { priority: 3 } },
  alone: { ...common, job: "report", overlap: "skip" },
  keyed: { ...common, job: "yearly" },
  open: { ...common, job: "single" },
  debounced: { ...common, job: "index" },
  sharesKey: {
    job: "yearly",
    cron: common.cron,
    payload: ({ dueAt }) => ({
      at: dueAt.getUTCFullYear() > new Date().getUTCFullYear() + 1 ? "late" : "soon",
    }),
  },
} satisfies Schedules<typeof queue.jobs>;

const fixture = await openFixture();
const { db } = fixture;
const admin = createAdmin({ queue });
const options = { queue, schedules, allow: ["run-schedule"] } as const;
const browser = browse(fixture, options);
const run = (name: string, more = {}, client = browser) =>
  client.post("/schedules", { action: "run-schedule", name, ...more });
const rows = (text: string) => fixture.rows(text);
const storedJobs = () =>
  rows("select id::int, name, payload, priority from queue_jobs order by id");
const register = async (all: Schedules<typeof queue.jobs>) => {
  await using scheduler = createScheduler({ queue, db, schedules: all, instrumentation: [] });
  await scheduler.start();
};
const storeUserSchedule = (more = {}) =>
  db.transaction((tx) =>
    queue.schedule(tx, "report", {}, { key: "ada", cron: "0 0 1 1 *", dueAtField: "at", ...more }),
  );

beforeEach(() => register(schedules));
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("shows the pattern and time zone that a scheduler saw last", async () => {
  const page = async () => (await browse(fixture).get("/schedules")).text;
  expect(await page()).toContain("0 0 1 1 * Europe/Berlin");
  await rows("update queue_schedules set cron = null, time_zone = null");
  expect(await page()).not.toMatch(/0 0 1|null/);
  // The next due time stays the same.
  await register({ plain: { ...schedules.plain, cron: "@yearly" } });
  expect(await page()).toContain("@yearly Europe/Berlin");
});

test("shows a last due time only if it was an occurrence", async () => {
  const page = async () => (await browser.get("/schedules")).text;
  expect(await page()).not.toMatch(/ ago|just now/);
  await rows(
    "update queue_schedules set last_due_at = '2020-01-01 00:00:00.123Z', last_job_id = 1",
  );
  expect(await page()).not.toContain(" ago");
  await rows("update queue_schedules set last_due_at = '2020-01-01Z' where name = 'plain'");
  expect(await page()).toContain(" ago");
});

test("runs a paused schedule now, and changes only its latest job", async () => {
  await admin.pauseSchedule(db, "plain");
  const before = await admin.listSchedules(db);
  expect((await run("plain")).text).toMatch(/^Enqueued\./);
  const [job] = await storedJobs();
  expect(job).toMatchObject({ name: "report", priority: 3, payload: { at: expect.any(String) } });
  expect(await admin.listSchedules(db)).toEqual(
    before.map((row) => (row.name === "plain" ? { ...row, lastJobId: job?.["id"] } : row)),
  );
});

test("runs a user schedule now, by its own rules", async () => {
  await storeUserSchedule({ overlap: "skip" });
  const [before] = await admin.listUserSchedules(db);
  expect((await browser.get("/schedules")).body).toContain('aria-label="Run now: report ada"');
  expect((await run("report", { key: "ada" })).text).toMatch(/^Enqueued\./);
  expect((await run("report", { key: "ada" })).text).toContain("has not finished");
  const jobs = await storedJobs();
  expect(jobs).toMatchObject([{ payload: { at: expect.any(String) } }]);
  expect(await admin.listUserSchedules(db)).toEqual([{ ...before, lastJobId: jobs[0]?.["id"] }]);
});

test.for([
  ["alone", /skips overlapping runs, and its job #\d+ has not finished/],
  ["keyed", /duplicate: its idempotency key belongs to job #\d+/],
  ["open", /duplicate: its idempotency key belongs to job #\d+/],
  ["debounced", /^Debounced/],
] as const)("adds one job if the schedule %s is run twice at once", async ([name, message]) => {
  const texts = (await Promise.all([run(name), run(name)])).map(({ text }) => text);
  expect(texts).toEqual(
    expect.arrayContaining([expect.stringMatching(/^Enqueued\./), expect.stringMatching(message)]),
  );
  expect(await storedJobs()).toHaveLength(1);
});

test("does not take the idempotency key of the next occurrence", async () => {
  const text = expect.stringContaining("same idempotency key as the next occurrence");
  expect(await run("sharesKey")).toMatchObject({ status: 409, text });
  expect(await storedJobs()).toEqual([]);
});

test.for<[string, string, object]>([
  ["an unknown schedule", "constructor", {}],
  ["an unknown job", "constructor", { key: "ada" }],
  ["a removed user schedule", "report", { key: "ada" }],
])("reports %s", async ([, name, more]) => {
  expect((await run(name, more)).status).toBe(404);
});

test.for<[string, Partial<DashboardOptions>, number]>([
  ["by default", { queue, schedules }, 403],
  ["for a read-only user", { ...options, authorize: () => "read-only" }, 403],
  ["without the schedule's code", { ...options, schedules: undefined }, 404],
])("neither shows nor accepts Run now %s", async ([, given, status]) => {
  const client = browse(fixture, given);
  expect((await client.get("/schedules")).text).not.toContain("Run now");
  expect((await run("plain", {}, client)).status).toBe(status);
  expect(await storedJobs()).toEqual([]);
});

test.each(["plain", "report ada"])(
  "Run now confirms, and runs %s once however often that is submitted",
  async (label) => {
    await storeUserSchedule();
    const fieldsOf = (body: string, text: string): Record<string, string> => {
      const form = body.split("<form").find((each) => each.includes(text)) ?? "";
      return Object.fromEntries(
        [...form.matchAll(/type="hidden" name="(.*?)" value="(.*?)"/g)].map((match) =>
          match.slice(1),
        ),
      );
    };
    const button = fieldsOf((await browser.get("/schedules")).body, `Run now: ${label}`);
    const confirmation = await browser.post("/schedules", { ...button, action: "run-schedule" });
    expect(await storedJobs()).toEqual([]);
    // Without the form's token, only the schedule's row can recognize a repeat.
    const { once: _, ...fields } = fieldsOf(confirmation.body, 'name="confirmed"');
    // Each submission reaches another instance of the app.
    const submit = () =>
      browse(fixture, options).post("/schedules", { ...fields, confirmed: "yes" });
    await Promise.all([submit(), submit()]);
    expect(await rows("delete from queue_jobs returning payload")).toEqual([
      { payload: { at: fields["dueAt"] } },
    ]);
    expect((await submit()).text).toContain("Already enqueued");
    expect(await storedJobs()).toEqual([]);
  },
);

test.for([
  ["status = 'queued'", /#\d+ queued enqueued /],
  [
    "available_at = now() + interval '1 hour', waits_for = 'retry', last_error = 'Error: no paper'",
    /#\d+ retrying .* Error: no paper All/,
  ],
  [
    "status = 'failed', outcome = 'failed', finished_at = now() - interval '5 minutes', last_error = 'Error: no paper'",
    /#\d+ failed 5 min ago Error: no paper All/,
  ],
  [
    "status = 'done', outcome = 'done', finished_at = now() - interval '5 minutes', last_error = 'Error: no paper'",
    /#\d+ done 5 min ago All/,
  ],
] as const)("shows the outcome of a latest job with %s", async ([change, expected]) => {
  await storeUserSchedule();
  await run("plain");
  await run("report", { key: "ada" });
  await rows(`update queue_jobs set ${change}`);
  // Without the schedules' code, the job's row has its name.
  const { text, body } = await browse(fixture).get("/schedules");
  for (const part of text.split("User schedules")) expect(part).toMatch(expected);
  expect(body.split('<a href="./recent?name=report">All report jobs</a>')).toHaveLength(3);
});

test("shows what is still known of latest jobs that were pruned", async () => {
  await rows(`
    update queue_schedules set last_job_id = case name when 'keyed' then 901 when 'open' then 902 when 'plain' then 903 end;
    insert into queue_processed_keys (job_id, name, idempotency_key, processed_at) values (901, 'yearly', 'k', now() - interval '5 minutes');
    insert into queue_journal (id, queue, name, outcome, attempts, created_at, finished_at)
    values (902, 'default', 'single', 'failed', 1, now(), now() - interval '7 minutes')`);
  const { text } = await browse(fixture).get("/schedules");
  expect(text).toContain("#901 done 5 min ago , pruned All yearly jobs");
  expect(text).toContain("#902 failed 7 min ago , pruned All single jobs");
  expect(text).toContain("#903 no longer stored, outcome unknown Pause");
  expect((await browser.get("/schedules")).text).toContain("outcome unknown All report jobs");
});
