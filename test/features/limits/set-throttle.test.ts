import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard, type DashboardOptions } from "drizzle-queue/dashboard";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { browse, formRequest, readResponse, resolveLink } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from queue_limits; delete from queue_controls");
});
afterAll(() => fixture.close());

const payload = z.string();
const queue = createQueue({
  jobs: { charge: defineJob({ payload, queue: "pay", limitKey: (customer) => customer }) },
  limits: { pay: { running: 9, perKey: { running: 2 } } },
});
const unkeyed = createQueue({ jobs: { charge: defineJob({ payload, queue: "pay" }) } });
const admin = createAdmin({ queue });
const acme = { queue: "pay", limitKey: "acme" };
const HOUR = { duration: { hours: 1 } };
const run = (line: string) => runInProcess(line.split(" "), fixture.url);
const browser = browse(fixture, { queue, allow: ["set-limit"] });

/** Runs one job on a worker of this version of the app. */
async function runJob(app: typeof unkeyed): Promise<void> {
  const { id } = await app.enqueueNow(db, "charge", "other");
  await using worker = createWorker({ queue: app, db, handlers: { charge: () => {} } });
  await worker.start();
  await waitUntil("the job is done", async () => (await fixture.job(id))?.status === "done");
}

test("says whether any job is held, and whether jobs without a key are missed", async () => {
  expect((await admin.setThrottle(db, acme, HOUR)).notes).toEqual(["idle"]);
  await unkeyed.enqueueNow(db, "charge", "acme");
  expect((await admin.setThrottle(db, acme, HOUR)).notes).toEqual(["idle", "keyless"]);
  await queue.enqueueNow(db, "charge", "acme");
  expect((await admin.setThrottle(db, acme, HOUR)).notes).toEqual(["keyless"]);
  expect((await admin.setThrottle(db, { queue: "pay" }, HOUR)).notes).toEqual([]);
});

test.each([acme, { queue: "pay" }])("returns the end of a longer throttle of %j", async (first) => {
  await queue.enqueueNow(db, "charge", "acme");
  await admin.setThrottle(db, { ...acme, limitKey: "other" }, { duration: { days: 9 } });
  await admin.setThrottle(db, { queue: "other" }, { duration: { days: 9 } });
  const { until, notes } = await admin.setThrottle(db, first, { duration: { days: 2 } });
  expect(notes).toEqual([]);
  expect(await admin.setThrottle(db, acme, HOUR)).toEqual({ until, notes: ["outlasted"] });
});

test.for<[string, object, unknown]>([
  ["has no perKey limit", { queue: "other", limitKey: "acme" }, HOUR],
  ["limitKey must be", { queue: "pay", limitKey: undefined }, HOUR],
  ["duration must be", acme, { duration: { hours: 0 } }],
  ["duration must be", acme, {}],
  ["unknown option", acme, { hours: 1 }],
])("refuses with %s, and stores nothing", async ([message, target, options]) => {
  await expect(admin.setThrottle(db, target as never, options as never)).rejects.toThrow(message);
  expect(await admin.listThrottles(db)).toEqual([]);
});

test("asks the database about perKey if another app defines the queue", async () => {
  await runJob(queue as never);
  const other = createAdmin({ queue: createQueue({ jobs: { mail: defineJob({ payload }) } }) });
  expect((await other.setThrottle(db, acme, HOUR)).notes).toEqual(["idle"]);
});

test("set-throttle accepts an idle customer, prints the real end, and notices a removed perKey", async () => {
  const hold = (time: string) => run(`set-throttle pay --limit-key acme --for ${time}`);
  expect((await hold("2d")).code).toBe(2);
  await runJob(queue as never);
  const first = await hold("2d");
  expect(first).toMatchObject({ code: 0, output: expect.stringContaining("No matching job") });
  const [end] = /until .*? UTC/.exec(first.output) ?? [];
  expect((await hold("5m")).output).toContain(`${end}. An earlier throttle`);
  await runJob(unkeyed);
  expect(await hold("5m")).toMatchObject({ code: 2, errors: expect.stringContaining("no perKey") });
  await expect(createAdmin({ queue: unkeyed }).setThrottle(db, acme, HOUR)).rejects.toThrow(
    "no perKey",
  );
  expect((await run("set-throttle pay")).code).toBe(2);
});

const HINT = '"charge" is a job, in the queue "pay".';

test.each([
  ["pause-queue charge", 1],
  ["resume-queue charge", 0],
  ["cancel --queue charge --skip-scheduled", 0],
  ["jobs --queue charge", 0],
  ["set-throttle charge --for 1h", 0],
  ["clear-throttle charge", 0],
  ["set-limit charge --running 1", 2],
])("%s names the job's queue, and exits with %i", async (line, code) => {
  await queue.enqueueNow(db, "charge", "acme");
  expect(await run(line)).toMatchObject({ code, errors: expect.stringContaining(HINT) });
});

test("the command line names a finished job's queue, unless a queue of that name is in use", async () => {
  await runJob(unkeyed);
  await run("pause-queue charge");
  expect((await run("pause-queue charge")).errors).toContain(HINT);
  await fixture.rows("insert into queue_jobs (queue, name, payload) values ('charge', 'old', '1')");
  expect((await run("pause-queue charge")).errors).not.toContain("is a job");
  await fixture.rows(
    "update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now() where queue = 'charge'",
  );
  expect((await run("jobs --status failed --queue charge")).errors).not.toContain("is a job");
});

test("the command line gives no hint to a script, or beside the jobs that it found", async () => {
  await queue.enqueueNow(db, "charge", "acme");
  expect((await run("jobs --queue charge --json")).errors).toBe("");
  await fixture.rows(
    "insert into queue_jobs (queue, name, payload, status, outcome, finished_at) values ('charge', 'old', '1', 'done', 'done', now())",
  );
  expect(await run("jobs --status done --queue charge")).toMatchObject({
    output: expect.stringContaining("old"),
    errors: "",
  });
});

test("the API warns once of a job's name as a queue, unless something matches", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  await admin.resumeQueue(db, "pay");
  expect(await admin.pauseQueue(db, "charge")).toBe("paused_unknown");
  expect(await admin.pauseQueue(db, "charge")).toBe("unchanged");
  await admin.listJobIds(db, { status: "queued", queue: "charge" });
  await expect(admin.setLimit(db, { queue: "charge" }, { running: 1 })).rejects.toThrow("no limit");
  await fixture.rows("insert into queue_jobs (queue, name, payload) values ('charge', 'old', '1')");
  await admin.listJobs(db, { status: "queued", queue: "charge" });
  expect(await admin.resumeQueue(db, "charge")).toBe(true);
  await admin.setThrottle(db, { queue: "charge" }, HOUR);
  await expect(admin.listJobs(db, { queue: "charge" } as never)).rejects.toThrow("status");
  expect(warn.mock.calls.flat()).toEqual(
    ["pauseQueue", "listJobIds", "setLimit"].map((method) => `drizzle-queue: ${method}(): ${HINT}`),
  );
});

test("the dashboard names the job's queue after a filter", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const hint = HINT.replaceAll('"', "&quot;");
  expect((await browser.get("/jobs?status=queued&queue=charge")).text).toContain(hint);
  expect((await browser.get("/jobs?status=queued&queue=pay")).text).not.toContain("is a job");
});

const HOLD = { action: "set-throttle", name: "pay", key: "acme", for: "2", unit: "hours" };
const CHANGE = { action: "set-limit", name: "pay", key: "", running: "4" };

test("the limits page shows an idle queue's limit, and holds a customer", async () => {
  expect((await browser.get("/limits")).text).toContain("9 at once, per key: 2 at once");
  const { text } = await browser.post("/limits", HOLD);
  expect(text).toMatch(/^Throttled\. The hold ends at .* UTC in 2 h \. No matching job/);
  expect(text).toMatch(/acme pay pay throttled until [\d :-]+ UTC in 2 h Clear throttle/);
  expect((await browser.post("/limits", { ...HOLD, for: "1" })).text).toContain("lasts longer");
});

test("changing one field of a limit keeps the others", async () => {
  const starts = { count: 7, per: { minutes: 1 } };
  await admin.setLimit(db, acme, { running: 1 });
  await admin.setLimit(db, { queue: "pay" }, { starts, perKey: { starts } });
  await browser.post("/limits", CHANGE);
  const { text } = await browser.post("/limits", { ...CHANGE, running: "", keyrunning: "3" });
  expect(text).toContain(
    "pay 4 at once, 7 starts per 1 min, per key: 3 at once, 7 starts per 1 min",
  );
  await browser.post("/limits", { ...CHANGE, key: "acme", running: "", starts: "5", seconds: "1" });
  expect(await admin.listOverrides(db, acme)).toEqual([
    { ...acme, limit: { running: 1, starts: { count: 5, perMs: 1_000 } } },
  ]);
});

const rated = createQueue({
  jobs: { ...queue.jobs, other: defineJob({ payload }) },
  limits: {
    pay: {
      starts: { count: 10, perMs: 1_100 },
      perKey: { running: 2, starts: { count: 3, per: { minutes: 1 } } },
    },
  },
});
const ratedBrowser = browse(fixture, { queue: rated, allow: ["set-limit"] });

test.for<[Record<string, string>, object]>([
  [{ starts: "20" }, { starts: { count: 20, perMs: 1_100 } }],
  [{ seconds: "2.2" }, { starts: { count: 10, perMs: 2_200 } }],
  [{ keystarts: "4" }, { perKey: { starts: { count: 4, perMs: 60_000 } } }],
  [{ key: "acme", starts: "4" }, { starts: { count: 4, perMs: 60_000 } }],
])("half of a rate keeps the other half: %j", async ([fields, limit]) => {
  await ratedBrowser.post("/limits", { action: "set-limit", name: "pay", ...fields });
  expect((await admin.listOverrides(db)).map((each) => each.limit)).toEqual([limit]);
});

test("a queue's Change link leads to its limit and form, if changes are allowed", async () => {
  const link = /href="([^"]*)#change"/;
  const href = link.exec((await ratedBrowser.get("/limits")).body)?.[1] ?? "";
  const { body } = await ratedBrowser.get(resolveLink("/limits", href));
  const form = body.slice(body.indexOf('id="change"'));
  expect(form).toContain('name="name" value="pay"');
  expect(form).toMatch(
    /It is now 1000 at once, 10 starts per 1100 ms, per key: 2 at once, 3 starts per 1 min/,
  );
  expect((await browse(fixture, { queue: rated }).get("/limits")).body).not.toMatch(link);
});

test("the overview links to the limits where it advises raising one", async () => {
  await runJob(queue);
  await queue.enqueueNow(db, "charge", "acme", { runAt: new Date(Date.now() - 3_600_000) });
  await fixture.rows(
    "insert into queue_workers (id, queues, names, poll_interval_ms) values ('w', '{pay}', '{charge}', 1000)",
  );
  await fixture.rows(
    `update queue_limits set max_starts = 1, per_ms = 3600000, starts = jsonb_build_array((extract(epoch from now()) * 1000000)::bigint)
     where queue = 'pay'`,
  );
  const { body } = await browse(fixture, { queue }).get();
  expect(body).toMatch(/raise the limit.*<a href="[^"]*limits">View limits</);
});

test.for<[Record<string, string>, string]>([
  [{ ...HOLD, for: "soon" }, 'name="for" value="soon"'],
  [{ ...HOLD, for: "" }, '<option value="hours" selected>'],
  [{ ...CHANGE, running: "0" }, 'name="running" value="0"'],
  [{ ...CHANGE, starts: "5" }, 'name="starts" value="5"'],
])("a refused form keeps what was typed: %j", async ([form, kept]) => {
  const { status, body } = await browser.post("/limits", form);
  expect(status).toBe(400);
  expect(body).toContain(kept);
  expect(body).toContain('name="name" value="pay"');
});

test.for<[string, Partial<DashboardOptions>, string]>([
  ["by default", {}, "same-origin"],
  ["if only another action is allowed", { allow: ["delete"] }, "same-origin"],
  ["from a read-only user", { allow: ["set-limit"], authorize: () => "read-only" }, "same-origin"],
  ["from another site", { allow: ["set-limit"] }, "cross-site"],
])("accepts neither form %s", async ([, options, site]) => {
  const dashboard = createDashboard({
    queue,
    db,
    basePath: "/admin/queue",
    authorize: () => true,
    ...options,
  });
  for (const form of [HOLD, CHANGE]) {
    const request = formRequest("/limits", form, { "sec-fetch-site": site });
    expect((await readResponse(await dashboard(request))).status).toBe(403);
  }
  expect([await admin.listThrottles(db), await admin.listOverrides(db)]).toEqual([[], []]);
  const { body } = await browse(fixture, { queue, ...options }).get("/limits");
  expect(body.includes('class="limit-form"')).toBe(site === "cross-site");
});
