import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { browse, hiddenFields, type PageResponse, resolveLink } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from queue_limits; delete from queue_controls");
});
afterAll(() => fixture.close());

const queue = createQueue({
  jobs: {
    charge: defineJob({ payload: z.string(), queue: "pay", limitKey: (customer) => customer }),
    mail: defineJob({ payload: z.string(), queue: "mails" }),
  },
  limits: { pay: { running: 9, perKey: { running: 2 } } },
});
const admin = createAdmin({ queue });
const browser = browse(fixture, { queue, allow: ["set-limit"] });
const HOUR = { duration: { hours: 1 } };
const HOLD = { action: "set-throttle", name: "pay", key: "", for: "2", unit: "hours" };
const CHANGE = { action: "set-limit", name: "pay" };

/** Enqueues a job that a worker has seen, as it has within a moment. */
async function addWaitingJob(customer: string): Promise<void> {
  await queue.enqueueNow(db, "charge", customer);
  await fixture.rows("update queue_jobs set line_checked_at = now()");
}

const listLimits = async () => (await admin.listOverrides(db)).map(({ limit }) => limit);
const listHeldKeys = async () => (await admin.listThrottles(db)).map(({ limitKey }) => limitKey);

const click = (page: PageResponse, action: string, typed = {}) =>
  browser.post("/limits", { ...hiddenFields(page, `value="${action}"`), action, ...typed });

const chooseKey = (key: string) => browser.get(`/limits?change=pay&key=${encodeURIComponent(key)}`);

function readChangeForm({ body }: PageResponse): Record<string, string> {
  const form = body.slice(body.indexOf('id="change"'));
  const fields = [...form.matchAll(/<input [^>]*name="(\w+)" value="([^"]*)"/g)];
  return { ...CHANGE, ...Object.fromEntries(fields.map((match) => match.slice(1))) };
}

const followChange = ({ body }: PageResponse) =>
  browser.get(resolveLink("/limits", /href="([^"]*)#change"/.exec(body)?.[1] ?? ""));

test("a form that was filled in before a colleague's change does not undo it", async () => {
  const stale = readChangeForm(await followChange(await browser.get("/limits")));
  await browser.post("/limits", { ...CHANGE, keyrunning: "1" });
  const refused = await browser.post("/limits", { ...stale, running: "5" });
  expect(await listLimits()).toEqual([{ perKey: { running: 1 } }]);
  expect(refused.status).toBe(409);
  expect(refused.text).toContain("has changed to per key: 1 at once");
  expect(refused.body).toContain('name="running" value="5"');
  await click(refused, "set-limit", { running: "5" });
  expect(await listLimits()).toEqual([{ running: 5, perKey: { running: 1 } }]);
});

test("the Change link of an old page is based on the current limit", async () => {
  const old = await browser.get("/limits");
  await browser.post("/limits", { ...CHANGE, keyrunning: "1" });
  await browser.post("/limits", { ...readChangeForm(await followChange(old)), running: "5" });
  expect(await listLimits()).toEqual([{ running: 5, perKey: { running: 1 } }]);
});

test("changing the limit per key overrides nothing else", async () => {
  const form = readChangeForm(await followChange(await browser.get("/limits")));
  await browser.post("/limits", { ...form, keyrunning: "1" });
  expect(await listLimits()).toEqual([{ perKey: { running: 1 } }]);
});

test("no form changes a limit before it has shown it, or offers a key that cannot apply", async () => {
  const { body } = await browser.get("/limits");
  expect(body).not.toContain('method="post"');
  const keyForm = body.match(/<form.*?<\/form>/gs)?.find((form) => form.includes("Choose key"));
  expect(keyForm?.match(/(?<=<option value=")\w+/g)).toEqual(["pay"]);
  expect((await browser.get("/limits?change=mails")).text).toMatch(/Hold queue mails.* Hold$/);
  expect((await browser.get("/limits?change=mails&key=acme")).body).not.toContain('method="post"');
  expect((await browser.get("/limits?change=pay&key=acme")).body).not.toContain("keyrunning");
});

test("a key's forms show its own limit and hold, and not those of its queue", async () => {
  const acme = { queue: "pay", limitKey: "acme" };
  await admin.setLimit(db, { queue: "pay" }, { running: 7, perKey: { running: 3 } });
  await admin.setThrottle(db, acme, HOUR);
  const show = async (query: string) =>
    (await browser.get(`/limits?change=pay${query}`)).text.match(/It is [^.]*/g);
  expect(await show("")).toEqual(["It is now 7 at once, per key: 3 at once"]);
  expect(await show("&key=other")).toEqual(["It is now 3 at once"]);
  await admin.setLimit(db, acme, { running: 1 });
  expect(await show("&key=acme")).toEqual([
    expect.stringMatching(/^It is held until .* UTC/),
    "It is now 1 at once",
  ]);
});

test("simultaneous changes of different fields all stay", async () => {
  const fields = [{ running: "4" }, { keyrunning: "1" }, { starts: "7", seconds: "1" }];
  await Promise.all(fields.map((each) => browser.post("/limits", { ...CHANGE, ...each })));
  expect(await listLimits()).toEqual([
    { running: 4, starts: { count: 7, perMs: 1_000 }, perKey: { running: 1 } },
  ]);
});

test.for([
  "umbrella ",
  " umbrella",
  "umbrella\u00a0",
  "\u200bumbrella",
  '"umbrella"',
  "“umbrella”",
])("the pasted key %j holds and limits that customer", async (key) => {
  const page = await chooseKey(key);
  await click(page, "set-throttle", { for: "2" });
  await click(page, "set-limit", { running: "1" });
  expect(await listHeldKeys()).toEqual(["umbrella"]);
  expect(await admin.listOverrides(db)).toMatchObject([{ limitKey: "umbrella" }]);
});

test("a key that really ends in a space can be held and cleared", async () => {
  await addWaitingJob("umbrella ");
  const page = await click(await chooseKey("umbrella "), "set-throttle", { for: "2" });
  expect(await listHeldKeys()).toEqual(["umbrella "]);
  await click(page, "clear-throttle");
  expect(await listHeldKeys()).toEqual([]);
});

test.for([" ", "\u200b"])("the key %j does not choose the whole queue", async (key) => {
  const { status, text } = await chooseKey(key);
  expect([status, text]).toEqual([400, expect.stringContaining("has only spaces")]);
});

test("numbers and times are read as they are typed", async () => {
  await browser.post("/limits", { ...CHANGE, running: "1.000", starts: "20", seconds: "2 min" });
  expect(await listLimits()).toEqual([{ running: 1_000, starts: { count: 20, perMs: 120_000 } }]);
  expect((await browser.post("/limits", { ...HOLD, for: "10m" })).text).toContain("in 10 min");
  await browser.post("/limits", { ...HOLD, for: "1,5" });
  const [throttle] = await admin.listThrottles(db);
  expect(Math.round((Number(throttle?.until) - Date.now()) / 60_000)).toBe(90);
});

test.for<[Record<string, string>, string]>([
  [{ ...HOLD, for: "" }, '"For how long" must be a length of time'],
  [{ ...CHANGE, running: "1001" }, '"Jobs at once" must be a whole number from 1 to 1,000'],
  [{ ...CHANGE, keystarts: "x" }, '"Starts per key and period" must be a whole number'],
  [{ ...CHANGE, starts: "5" }, 'needs both "Starts per period" and "Period in seconds"'],
  [{ ...CHANGE, starts: "5", seconds: "2d" }, '"Period in seconds" must be at most 1 d'],
  [{ ...CHANGE, key: "acme", keyrunning: "1" }, "applies only to a whole queue"],
  [CHANGE, "Fill in at least one field"],
])("an error uses the form's words: %j", async ([form, message]) => {
  const { status, text } = await browser.post("/limits", form);
  expect(status).toBe(400);
  expect(text.replaceAll("&quot;", '"')).toContain(message);
  expect([await listLimits(), await listHeldKeys()]).toEqual([[], []]);
});

test.for([
  ["clear-throttle", (limitKey: string) => admin.setThrottle(db, { queue: "pay", limitKey }, HOUR)],
  [
    "reset-limit",
    (limitKey: string) => admin.setLimit(db, { queue: "pay", limitKey }, { running: 1 }),
  ],
] as const)(
  "among many keys, %s is offered for the one with waiting jobs",
  async ([action, set]) => {
    for (let index = 0; index < 40; index++) await set(`customer ${index}`);
    await set("zenith");
    await addWaitingJob("zenith");
    const page = await browser.get("/limits");
    expect(hiddenFields(page, `value="${action}"`)).toMatchObject({ key: "zenith" });
    expect(page.text).toContain("the limit keys with the most waiting jobs");
  },
);

test("shows a pause, even of a queue without a limit or jobs, and ends it", async () => {
  await admin.pauseQueue(db, "mails");
  const page = await browser.get("/limits");
  expect(page.text).toMatch(/mails paused .* Resume/);
  await click(page, "resume-queue");
  expect(await admin.listPausedQueues(db)).toEqual([]);
});
