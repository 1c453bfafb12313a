/** Two operators have opened a page. An action does what that page showed, or nothing. */
import { drizzle as drizzleProxy } from "drizzle-orm/pg-proxy";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import type { DashboardOptions } from "drizzle-queue/dashboard";
import { createScheduler } from "drizzle-queue/scheduler";
import { drainJobs } from "drizzle-queue/testing";
import pg from "pg";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { roleGrantsSql } from "../../src/db/grants/roles.js";
import { openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { waitUntil } from "../support/wait-until.js";
import { type Browser, browse, hiddenFields, type PageResponse, resolveLink } from "./fixture.js";

const fixture = await openFixture();
const { db } = fixture;
const role = uniqueRole("app");
const pools: pg.Pool[] = [];
afterEach(() => fixture.clear());
afterAll(async () => {
  for (const pool of pools) await pool.end();
  await fixture.close();
  await dropRoles(role);
});

const payload = z.unknown();
const day = { days: 1 };
const queue = createQueue({
  jobs: {
    sleeps: defineJob({ payload }),
    review: defineJob({ payload, result: z.array(z.string()) }),
    retries: defineJob({ payload }),
    snoozes: defineJob({ payload }),
    fails: defineJob({ payload, orderingKey: () => "one", holdKeyWhenFailed: true }),
    broken: defineJob({ payload, idempotencyKey: () => "INV-7" }),
    parent: defineJob({ payload }),
    latest: defineJob({
      payload,
      debounce: { key: () => "one", delay: day, maxDelay: { days: 2 } },
    }),
  },
  limits: { default: { running: 5 } },
  messages: { approved: z.string() },
  context: { schema: z.object({ org: z.string() }).optional(), tenant: ({ org }) => org },
});
const admin = createAdmin({ queue: { ...queue, jobContext: undefined } });
const schedules = { nightly: { job: "retries", cron: "0 0 1 1 *", payload: {} } } as const;
await fixture.rows(`create role ${role}; ${roleGrantsSql(queue.tables, "app", role)}`);

const options = {
  queue,
  schedules,
  showPayloads: true,
  allow: ["enqueue", "send", "reschedule", "delete", "edit-payload", "run-schedule"],
} satisfies Partial<DashboardOptions>;

/** Has one connection, so an action that asks for a second one hangs. */
function createOperator(settings = ""): Browser {
  const pool = new pg.Pool({ connectionString: fixture.url, max: 1, options: settings });
  pools.push(pool);
  return browse(fixture, { ...options, db: drizzle({ client: pool }) });
}
const [ada, bob] = [createOperator(), createOperator()];

const work = () =>
  drainJobs({
    queue,
    db,
    concurrency: 5,
    handlers: {
      async sleeps({ step }) {
        await step.sleep("first", day);
        await step.sleep("second", day);
      },
      review: async ({ step }) => [
        await step.waitFor("approved", "7", { as: "round 1" }),
        await step.waitFor("approved", "7", { as: "round 2" }),
      ],
      retries: () => Promise.reject(new Error("down")),
      snoozes: () => Promise.reject(new SnoozeJob({ delay: day })),
      fails: () => Promise.reject(new FailJob("no paper")),
      async broken({ step }) {
        await step("reserve", () => 1);
        throw new FailJob("no <paper>");
      },
      async parent({ step }) {
        await step.job("sleeps", {});
      },
      latest: async () => {},
    },
  });

async function start(name: keyof typeof queue.jobs, more = {}): Promise<number> {
  const { id } = await queue.enqueueNow(db, name, {}, { context: { org: "acme" }, ...more });
  await work();
  return id;
}

type Click = (operator: Browser, more?: Record<string, string>) => Promise<PageResponse>;

/** Without the token, by which two clicks would count as one operator's double click. */
function readForm(page: PageResponse, path: string, text: string, action?: string): Click {
  expect(page.body).toContain(text);
  const { once: _, ...fields } = hiddenFields(page, text);
  return (operator, more) => operator.post(path, { ...fields, ...(action && { action }), ...more });
}

const open = async (path: string, action: string, text = `value="${action}"`): Promise<Click> =>
  readForm(await ada.get(path), path, text, action);

async function openSend(id: number): Promise<Click> {
  const link = /href="([^"]*send\?[^"]*)"/.exec((await ada.get(`/jobs/${id}`)).body)?.[1] ?? "";
  const path = resolveLink(`/jobs/${id}`, link);
  return readForm(await ada.get(path), path, "json-form");
}

const readTables = () =>
  Promise.all(
    ["jobs", "steps", "messages", "controls", "limits", "schedules", "user_schedules"].map(
      (table) => fixture.rows(`select to_json(t)::text from queue_${table} as t order by 1`),
    ),
  );

/** Checks that a click is refused and changes nothing, and returns the page's text. */
async function refusalOf(click: () => Promise<PageResponse>): Promise<string> {
  const before = await readTables();
  const { status, text } = await click();
  expect([status, await readTables()]).toEqual([409, before]);
  return text;
}

/** Lets both clicks arrive before either can act. */
async function clickTogether(id: number, clicks: (() => Promise<PageResponse>)[]) {
  const { pages } = await db.transaction(async (tx) => {
    await tx.execute(`select from queue_jobs where id = ${id} for update`);
    let ended = 0;
    const pages = Promise.all(clicks.map((click) => click().finally(() => (ended += 1))));
    await waitUntil("both clicks wait or have ended", async () => {
      const waiting = await fixture.rows(
        "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'",
      );
      return waiting.length + ended === clicks.length;
    });
    return { pages };
  });
  return (await pages).map(({ status }) => status).toSorted((a, b) => a - b);
}

describe("Run now", () => {
  const withoutTransactions = drizzleProxy(async (text, values) =>
    fixture.pool.query(text, values),
  );

  test.for([
    ["a pool", bob],
    ["a driver without transactions", browse(fixture, { ...options, db: withoutTransactions })],
  ] as const)("ends only the sleep that was shown, on %s", async ([, operator]) => {
    const click = await open(`/jobs/${await start("sleeps")}`, "run-now");
    expect((await click(operator)).text).toMatch(/^Due now/);
    await work();
    expect(await refusalOf(() => click(operator))).toContain("another sleep, in the step second");
  });

  test("ends only the snooze that was shown", async () => {
    const click = await open(`/jobs/${await start("snoozes")}`, "run-now");
    await click(ada);
    await work();
    expect(await refusalOf(() => click(bob))).toContain("the due time has changed");
  });

  test("does not undo a colleague's reschedule", async () => {
    const id = await start("retries", { delay: day });
    const click = await open(`/jobs/${id}`, "run-now");
    await admin.reschedule(db, id, { runAt: new Date("2090-01-01Z") });
    expect(await refusalOf(() => click(bob))).toContain("has changed to 2090-01-01");
  });

  test("acts for a script, which sends no state", async () => {
    const job = String(await start("sleeps"));
    for (const _ of ["first", "second"]) {
      await bob.post(`/jobs/${job}`, { action: "run-now", job });
      await work();
    }
    expect(await fixture.job(Number(job))).toMatchObject({ status: "done" });
  });
});

test.for([
  ["run-now", "retries", /^Due now/],
  ["cancel", "retries", /^Cancelled/],
  ["cancel", "sleeps", /^Cancelled/],
  ["cancel", "snoozes", /^Cancelled/],
] as const)("%s acts on a job that merely %s", async ([action, name, result]) => {
  const id = await start(name);
  const click = await open(`/jobs/${id}`, action);
  await admin.runNow(db, id);
  await work();
  expect((await click(bob)).text).toMatch(result);
});

test.for([
  ["knows", bob],
  ["lacks", browse(fixture, { queue: createQueue({ jobs: {} }) })],
] as const)(
  "Run now acts on a debounced job that enqueues keep moving, if the dashboard %s it",
  async ([, operator]) => {
    const click = await open(`/jobs/${await start("latest")}`, "run-now");
    await start("latest");
    expect((await click(operator)).text).toMatch(/^Due now/);
  },
);

describe("Send", () => {
  const senders = [
    ["the owner", ada, bob],
    ["the role app", createOperator(`-c role=${role}`), createOperator(`-c role=${role}`)],
    [
      "a strict default isolation",
      ada,
      createOperator("-c default_transaction_isolation=serializable"),
    ],
  ] as const;

  test.for(senders)("answers each wait once, with %s", async ([, first, second]) => {
    const id = await start("review");
    const click = await openSend(id);
    const clicks = [() => click(first, { value: '"a"' }), () => click(second, { value: '"b"' })];
    expect(await clickTogether(id, clicks)).toEqual([200, 409]);
    expect(await refusalOf(() => click(second, { value: '"c"' }))).toContain(
      "has already been sent",
    );
    await work();
    expect(await refusalOf(() => click(second, { value: '"c"' }))).toContain(
      "now waits in the step round 2",
    );
    await (await openSend(id))(second, { value: '"d"' });
    await work();
    expect((await admin.getJob(db, id))?.result).toEqual([expect.stringMatching(/a|b/), "d"]);
  });

  test("does not answer a wait to which the app has sent a message", async () => {
    const click = await openSend(await start("review"));
    await db.transaction((tx) =>
      queue.send(tx, "approved", "7", "app", { context: { org: "acme" } }),
    );
    expect(await refusalOf(() => click(bob, { value: '"b"' }))).toContain("has already been sent");
  });
});

describe("a job that has failed again", () => {
  test.for(["requeue", "requeue-from-start", "requeue-from", "delete"])(
    "is left alone by %s",
    async (action) => {
      const id = await start("broken");
      const click = await open(`/jobs/${id}`, action);
      await admin.requeue(db, id);
      expect(await refusalOf(() => click(bob, { confirmed: "yes" }))).toContain(
        "has been requeued",
      );
      await work();
      expect(await refusalOf(() => click(bob, { confirmed: "yes" }))).toContain(
        "has finished as failed",
      );
      const again = await open(`/jobs/${id}`, action);
      expect((await again(bob, { confirmed: "yes" })).text).toMatch(/^(Requeued|Deleted)/);
    },
  );

  test("is left alone by Edit payload and requeue", async () => {
    const id = await start("broken");
    const path = `/edit-payload?job=${id}&name=broken`;
    const click = readForm(await ada.get(path), path, "json-form");
    await admin.requeue(db, id);
    await work();
    expect(await refusalOf(() => click(bob, { payload: "1", steps: "keep" }))).toContain(
      "has finished as failed",
    );
  });

  test.for(["skip", "cancel"])("keeps blocking its key after %s", async (action) => {
    const id = await start("fails");
    const click = await open(`/jobs/${id}`, action);
    await admin.requeue(db, id);
    await work();
    expect(await refusalOf(() => click(bob))).toContain("has finished as failed");
  });
});

test("Requeue does not run a job out of order that a colleague has skipped", async () => {
  const id = await start("fails");
  const click = await open(`/jobs/${id}`, "requeue");
  await admin.skip(db, id);
  expect(await refusalOf(() => click(bob))).toContain("stopped blocking its ordering key");
});

test("of a simultaneous Requeue and Skip, one acts", async () => {
  const id = await start("fails");
  const [requeue, skip] = [await open(`/jobs/${id}`, "requeue"), await open(`/jobs/${id}`, "skip")];
  expect(await clickTogether(id, [() => skip(ada), () => requeue(bob)])).toEqual([200, 409]);
});

test.for([
  ["cancel", "retries"],
  ["cancel-with-children", "parent"],
] as const)("%s spares a job that a colleague has corrected", async ([action, name]) => {
  const id = await start(name);
  const click = await open(`/jobs/${id}`, action);
  await admin.cancel(db, id);
  await admin.requeue(db, id, { payload: 1, keepSteps: true });
  expect(await refusalOf(() => click(bob))).toContain("payload has been edited");
});

test("cancelling a child wakes its parent without a worker's help", async () => {
  const id = await start("parent");
  const [child] = await admin.listOpenChildren(db, [id]);
  await (await open(`/jobs/${child}`, "cancel"))(bob);
  expect((await fixture.job(id))?.availableMs).toBeLessThanOrEqual(Date.now() + 1);
});

test("a cancel is not reported as done if a later read aborts its transaction", async () => {
  const id = await start("sleeps");
  const click = await open(`/jobs/${id}`, "cancel");
  await fixture.rows(`
    create function hide_steps() returns trigger language plpgsql as $$
      begin alter table queue_steps rename to hidden_steps; return null; end $$;
    create trigger hide_steps after update on queue_jobs execute function hide_steps()`);
  onTestFinished(async () => void (await fixture.rows("drop function hide_steps cascade")));
  const { status } = await click(bob);
  expect([status, (await admin.getJob(db, id))?.status]).toEqual([503, "queued"]);
});

test("an action is reported once it has committed, and a refusal is not", async () => {
  const events: object[] = [];
  const instrumentation = [{ event: (event: object) => void events.push(event) }];
  const operator = browse(fixture, { ...options, queue: { ...queue, instrumentation } });
  const id = await start("broken");
  const click = await open(`/jobs/${id}`, "requeue");
  await click(operator);
  await click(operator);
  expect(events).toMatchObject([{ action: "requeue", jobIds: [id], inTransaction: false }]);
});

async function registerSchedules(): Promise<void> {
  await using scheduler = createScheduler({ queue, db, schedules, instrumentation: [] });
  await scheduler.start();
  const rules = { key: "ada", cron: "0 0 1 1 *", context: { org: "acme" } };
  await db.transaction((tx) => queue.schedule(tx, "snoozes", {}, rules));
}

const userSchedule = { name: "snoozes", key: 'tenant:"acme":ada' };

test.for([
  ["/all-queues", "queue", { name: "default" }],
  ["/schedules", "schedule", { name: "nightly" }],
  ["/schedules", "schedule", userSchedule],
] as const)(
  "Resume on %s ends only the pause of the %s %j that was shown",
  async ([path, kind, target]) => {
    await start("sleeps");
    await registerSchedules();
    const act = (verb: string) => ada.post(path, { action: `${verb}-${kind}`, ...target });
    await act("pause");
    const click = async (page: PageResponse) =>
      readForm(page, path, `value="resume-${kind}"`, `resume-${kind}`)(bob, target);
    const stale = await ada.get(path);
    await act("resume");
    const fresh = await act("pause");
    expect(await refusalOf(() => click(stale))).toContain("a new pause has begun");
    expect((await click(fresh)).text).toMatch(/^Resumed/);
  },
);

describe("Clear throttle", () => {
  const target = { queue: "default" };
  const hold = (hours: number) => admin.setThrottle(db, target, { duration: { hours } });

  test.for([
    ["extended", false, 2],
    ["replaced with a longer one", true, 3],
    ["replaced with a shorter one", true, 0.5],
  ] as const)("leaves a throttle that a colleague has %s", async ([, isCleared, hours]) => {
    await hold(1);
    const click = await open("/limits", "clear-throttle");
    if (isCleared) await admin.clearThrottle(db, target);
    await hold(hours);
    expect(await refusalOf(() => click(bob))).toContain("another throttle has been set");
  });

  test("ends a throttle that a snooze has extended", async () => {
    await queue.enqueueNow(db, "snoozes", {});
    let click: Click | undefined;
    const snoozes = async () => {
      await hold(1);
      click = await open("/limits", "clear-throttle");
      throw new SnoozeJob({ delay: day, throttle: "queue" });
    };
    await drainJobs({ queue, db, only: ["snoozes"], handlers: { snoozes } });
    expect(await fixture.rows("select from queue_limits where held_until > now()")).toHaveLength(2);
    expect((await click?.(bob))?.text).toMatch(/^No longer throttled/);
  });
});

test("Hold acts although a handler's throttle has begun, or the one that was shown has ended", async () => {
  const operator = browse(fixture, { ...options, allow: ["set-limit"] });
  const openHold = async () =>
    readForm(await operator.get("/limits?change=default"), "/limits", ">Hold<", "set-throttle");
  const before = await openHold();
  await queue.enqueueNow(db, "snoozes", {});
  const snoozes = () => Promise.reject(new SnoozeJob({ delay: day, throttle: "queue" }));
  await drainJobs({ queue, db, only: ["snoozes"], handlers: { snoozes } });
  expect((await before(operator, { for: "5" })).text).toMatch(/^Throttled.*lasts longer/);
  const during = await openHold();
  await admin.clearThrottle(db, { queue: "default" });
  expect((await during(operator, { for: "5" })).text).toMatch(/^Throttled/);
});

test("Reset removes only the override that was shown", async () => {
  await admin.setLimit(db, { queue: "default" }, { running: 3 });
  const click = await open("/limits", "reset-limit");
  await admin.setLimit(db, { queue: "default" }, { running: 1 });
  expect(await refusalOf(() => click(bob))).toContain("the override has changed to 1 at once");
  expect((await (await open("/limits", "reset-limit"))(bob)).text).toContain("override removed");
});

describe("the button of an incident", () => {
  test.for(["requeue", "skip"])("does not %s a failure that it did not show", async (action) => {
    const id = await start("fails");
    await start("fails");
    const click = await open("/", action);
    await admin.requeue(db, id);
    await work();
    expect(await refusalOf(() => click(bob))).toContain("has run again");
    expect((await (await open("/", action))(bob)).status).toBe(200);
  });

  test("does not end a later pause", async () => {
    await admin.pauseQueue(db, "default");
    await fixture.rows("update queue_controls set paused_at = now() - interval '1 day'");
    await queue.enqueueNow(db, "retries", {});
    const page = await ada.get("/");
    const incidents = { ...page, body: page.body.split('class="queues"')[0] ?? "" };
    const click = readForm(incidents, "/", 'value="resume-queue"', "resume-queue");
    await admin.resumeQueue(db, "default");
    await admin.pauseQueue(db, "default");
    expect(await refusalOf(() => click(bob))).toContain("a new pause has begun");
  });
});

describe("a confirmation", () => {
  test("of a delete names the job, its tenant, its error and its time", async () => {
    const id = await start("broken");
    const page = await (await open(`/jobs/${id}`, "delete"))(bob);
    expect(page.text).toMatch(/broken of the tenant acme : failed at .*no &lt;paper&gt;/);
    expect(page.body).toMatch(/failed at <time datetime=/);
    await admin.requeue(db, id);
    await work();
    const confirm = readForm(page, `/jobs/${id}`, 'name="confirmed"');
    expect(await refusalOf(() => confirm(bob, { confirmed: "yes" }))).toContain(
      "has finished as failed",
    );
  });

  test("of Free key names the key, its tenant and the job", async () => {
    const id = await start("broken");
    await admin.deleteJob(db, id);
    const { text } = await (await open(`/jobs/${id}`, "free-key"))(bob);
    expect(text).toContain("Free the key INV-7 (tenant acme) of broken");
  });

  test.for([{ name: "nightly" }, userSchedule])(
    "of a run of %j names its pause",
    async (target) => {
      await registerSchedules();
      const ask = () => bob.post("/schedules", { action: "run-schedule", ask: "yes", ...target });
      const confirm = (page: PageResponse) =>
        readForm(page, "/schedules", 'name="confirmed"')(bob, target);
      const unpaused = await ask();
      expect(unpaused.text).not.toContain("paused");
      await ada.post("/schedules", { action: "pause-schedule", ...target });
      expect(await refusalOf(() => confirm(unpaused))).toContain("a new pause has begun");
      const paused = await ask();
      expect(paused.body).toMatch(/has been paused<\/b> since <time datetime=/);
      expect((await confirm(paused)).text).toMatch(/^Enqueued/);
    },
  );
});

test.for([
  ["optional", queue.jobContext?.schema, 200, "Enqueued."],
  ["required", z.object({ org: z.string() }), 400, "Context is required."],
] as const)("Enqueue makes up no %s context", async ([, schema, status, message]) => {
  const context = { schema: schema ?? z.never(), tenant: false } as const;
  const app = createQueue({ jobs: { report: defineJob({ payload }) }, context: context as never });
  const operator = browse(fixture, { queue: app, allow: ["enqueue"] });
  expect((await operator.get("/enqueue?name=report")).body).toMatch(
    /id="context"[^>]*>\n<\/textarea>/,
  );
  const page = await operator.post("/enqueue?name=report", { payload: "1", context: "" });
  expect(page).toMatchObject({ status, text: expect.stringContaining(message) });
  const stored = await fixture.rows(
    "select from queue_jobs where coalesce(context, 'null') = 'null'",
  );
  expect(stored).toHaveLength(status === 200 ? 1 : 0);
});
