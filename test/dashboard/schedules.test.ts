import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import type { DashboardOptions } from "drizzle-queue/dashboard";
import { createScheduler, type Schedules } from "drizzle-queue/scheduler";
import { afterAll, afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";
import { browse, resolveLink } from "./fixture.js";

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
  for (const text of [await page(), (await runInProcess(["schedules"], fixture.url)).output])
    expect(text).not.toContain("2020");
  await rows("update queue_schedules set last_due_at = '2020-01-01Z' where name = 'plain'");
  expect(await page()).toContain(" ago");
});

test.for([
  ["queue_schedules", { name: "plain" }, "Europe/Berlin"],
  ["queue_user_schedules", { name: "report", key: "ada" }, "UTC"],
] as const)(
  "a pause keeps the last due time in %s, unless it skips one",
  async ([table, target, zone]) => {
    await storeUserSchedule();
    const pauseAndResume = async (yearsAgo: number) => {
      await rows(`update ${table} set last_job_id = 1,
      last_due_at = date_trunc('year', now() - interval '${yearsAgo} years', '${zone}') where name = '${target.name}'`);
      const before = await rows(`select last_due_at from ${table} order by name`);
      await browser.post("/schedules", { action: "pause-schedule", ...target });
      const { text } = await browser.post("/schedules", { action: "resume-schedule", ...target });
      return { text, before, after: await rows(`select last_due_at from ${table} order by name`) };
    };
    const brief = await pauseAndResume(0);
    expect(brief.after).toEqual(brief.before);
    expect(brief.text).toMatch(/ ago #1 /);
    const long = await pauseAndResume(1);
    expect(long.after).not.toEqual(long.before);
    expect(long.text).toContain(`${zone} #1 `);
  },
);

test.for([
  ["", 50, [50]],
  ["", 101, [50, 50, 1]],
  ["?key=a%26b+", 51, [50, 1]],
] as const)(
  "pages through the user schedules of /schedules%s: %i",
  async ([query, count, sizes]) => {
    await rows(`insert into queue_user_schedules (name, key, cron, time_zone, settings, payload, last_due_at, next_due_at)
    select 'job ' || n % 3, 'tenant:"' || n || '":a&b ', '0 0 1 1 *', 'UTC', '{}', '{}', now(), now() + interval '1 day'
    from generate_series(1, ${count}) as n`);
    const pages: string[][] = [];
    for (let link: string | undefined = query; link !== undefined; ) {
      const { body, text } = await browser.get(resolveLink("/schedules", link));
      expect(text.includes("First page")).toBe(pages.length > 0);
      pages.push(text.match(/\(tenant \d+\)/g) ?? []);
      link = /rel="next" href="(.*?)"/.exec(body)?.[1];
    }
    expect(pages.map((page) => page.length)).toEqual(sizes);
    expect(new Set(pages.flat()).size).toBe(count);
  },
);

test.for([
  ["queue_schedules", { name: "plain" }],
  ["queue_user_schedules", { name: "report", key: "ada" }],
] as const)("a run by hand is marked in %s, until the next occurrence", async ([table, target]) => {
  await storeUserSchedule();
  const { text } = await run(target.name, target);
  expect(text.match(/Run by hand/g)).toHaveLength(1);
  await rows(`update ${table} set last_due_at = date_trunc('second', now()) + interval '1 minute'`);
  expect((await browser.get("/schedules")).text).not.toContain("by hand");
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
    /#\d+ retrying .* Error: no paper Run by hand/,
  ],
  [
    "status = 'failed', outcome = 'failed', finished_at = now() - interval '5 minutes', last_error = 'Error: no paper'",
    /#\d+ failed 5 min ago Error: no paper Run by hand/,
  ],
  [
    "status = 'done', outcome = 'done', finished_at = now() - interval '5 minutes', last_error = 'Error: no paper'",
    /#\d+ done 5 min ago Run by hand/,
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
