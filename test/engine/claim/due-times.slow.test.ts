import { eq, relations } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { queueJobs } from "drizzle-queue/schema";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import fc from "fast-check";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const DAY_MS = 86_400_000;
const payload = z.string();
const identity = (text: string): string => text;
const debounce = { delay: { seconds: 0 }, maxDelay: { seconds: 0 } };
const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload }),
    keyed: defineJob({ payload, queue: "fair", limitKey: identity }),
    debounced: defineJob({ payload, orderingKey: identity, debounce }),
    flow: defineJob({ payload, backoff: { milliseconds: DAY_MS } }),
  }),
  messages: { approved: z.string() },
  limits: { fair: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });
type FlowHandler = HandlerFor<typeof queue, "flow", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const noop = (): undefined => undefined;

async function start(flow: FlowHandler = noop) {
  const worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { plain: noop, keyed: noop, debounced: noop, flow },
  });
  await worker.start();
  return worker;
}

const readJobRow = async (id: number) =>
  (await fixture.db.select().from(queueJobs).where(eq(queueJobs.id, id)))[0];

const waitUntilDone = (ids: readonly number[]) =>
  waitUntil("the jobs are done", () =>
    ids.every((id) => fixture.spy.all("job.done").some(({ jobId }) => jobId === id)),
  );

const [MIN_DATE, MAX_DATE] = [new Date("0001-01-01T00:00Z"), new Date("9999-12-31T23:59:59.999Z")];
const [SHIFTED_FROM, SHIFTED_BEFORE] = [new Date("2110"), new Date("2640")];

/** Due times to test: selected years, the boundaries of each range, and random samples. */
const DUE_TIMES: readonly Date[] = [
  ...["0050", "1880", "1900", "1970", "2120", "2320", "2520"].map(
    (year) => new Date(`${year}-06-01`),
  ),
  ...[SHIFTED_FROM, SHIFTED_BEFORE].flatMap((at) => [at, new Date(Number(at) - 1)]),
  MIN_DATE,
  MAX_DATE,
  // In floating point, this time's epoch seconds times 1,000 are just below a whole millisecond.
  new Date("7731-11-30T05:36:59.082Z"),
  ...fc.sample(fc.date({ min: MIN_DATE, max: MAX_DATE, noInvalidDate: true }), 4),
  ...fc.sample(fc.date({ min: SHIFTED_FROM, max: SHIFTED_BEFORE, noInvalidDate: true }), 4),
];

const toIso = (runAt: Date): string => runAt.toISOString();
const enqueueEach = (name: "plain" | "keyed" | "debounced", at = (time: Date) => time) =>
  Promise.all(
    DUE_TIMES.map((time) =>
      queue.enqueueNow(fixture.db, name as "plain", toIso(time), { runAt: at(time) }),
    ),
  );

/** Each method enqueues one job per entry of `DUE_TIMES`, with the due time as its payload. */
const ENQUEUE_METHODS: Readonly<Record<string, () => Promise<unknown>>> = {
  plain: () => enqueueEach("plain"),
  "with a limit key": () => enqueueEach("keyed"),
  debounced: () => enqueueEach("debounced"),
  async "in place of a debounced job"() {
    await enqueueEach("debounced", () => MAX_DATE);
    await enqueueEach("debounced");
  },
  "in a batch": () =>
    fixture.db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        DUE_TIMES.map((runAt) => ({ name: "plain", payload: toIso(runAt), options: { runAt } })),
      ),
    ),
  "from SQL": () =>
    fixture.rows(
      "select queue_enqueue('plain', to_jsonb(at), run_at => at::timestamptz) from unnest($1::text[]) as at",
      [DUE_TIMES.map(toIso)],
    ),
  async "as a child"() {
    const parent = createWorker({
      queue,
      db: fixture.db,
      only: ["flow"],
      instrumentation: fixture.spy.listener,
      handlers: {
        flow: async ({ step }) => {
          await Promise.all(
            DUE_TIMES.map((runAt, nth) => step.job("plain", toIso(runAt), { runAt, as: `${nth}` })),
          );
        },
      },
    });
    await queue.enqueueNow(fixture.db, "flow", "parent");
    await parent.start();
    await fixture.spy.next("job.waits");
    await parent.stop();
    await fixture.rows("delete from queue_jobs where name = 'flow'");
  },
};

test.for(Object.keys(ENQUEUE_METHODS))(
  "stores any valid runAt exactly and never runs the job early: %s",
  async (method) => {
    await ENQUEUE_METHODS[method]?.();
    const rows = await fixture.db.select().from(queueJobs);
    expect(new Set(rows.map((row) => row.payload))).toEqual(new Set(DUE_TIMES.map(toIso)));
    for (const { id, payload: text, availableAt, unshiftedAt } of rows) {
      const runAt = new Date(String(text));
      expect(availableAt).toEqual(runAt);
      expect(unshiftedAt).toEqual(runAt >= SHIFTED_FROM && runAt < SHIFTED_BEFORE ? runAt : null);
      expect((await admin.getJob(fixture.db, id))?.availableAt).toEqual(runAt);
    }

    const worker = await start();
    const due = rows.filter(({ availableAt }) => availableAt <= new Date()).map(({ id }) => id);
    await waitUntilDone(due);
    await worker.stop();
    const later = rows.filter(({ id }) => !due.includes(id));
    for (const row of later) expect(await readJobRow(row.id)).toEqual(row);
  },
);

test.for([Number(MIN_DATE) - 1, Number(MAX_DATE) + 1, 8.64e15])(
  "rejects a runAt outside the years 1 to 9999: %d",
  async (ms) => {
    await expect(
      queue.enqueueNow(fixture.db, "plain", "a", { runAt: new Date(ms) }),
    ).rejects.toThrow("a valid Date in the years 1 to 9999");
  },
);

test.for(["plain", "keyed"] as const)(
  "runNow starts a %s job scheduled for the year 2400",
  async (name) => {
    const { id } = await queue.enqueueNow(fixture.db, name as "plain", "a", {
      runAt: new Date("2400"),
    });
    await using _worker = await start();
    expect(await admin.runNow(fixture.db, id)).toBe("due");
    await waitUntilDone([id]);
    expect(await readJobRow(id)).toMatchObject({ status: "done", unshiftedAt: null });
  },
);

describe("the waits_for column", () => {
  const TEN_YEARS = { days: 3_652 };
  const throwError = (): never => {
    throw new Error("Not now.");
  };
  const CASES: readonly (readonly [
    what: string,
    waitsFor: string,
    days: number,
    flow: FlowHandler,
  ])[] = [
    ["an error", "retry", 1, throwError],
    [
      "a snooze",
      "snooze",
      3_652,
      () => Promise.reject(new SnoozeJob({ delay: { milliseconds: 3_652 * DAY_MS } })),
    ],
    ["a sleep", "sleep", 3_652, ({ step }) => step.sleep("nap", TEN_YEARS)],
    [
      "a step's backoff",
      "retry",
      2,
      ({ step }) =>
        step("call", throwError, { maxAttempts: 2, backoff: { milliseconds: 2 * DAY_MS } }),
    ],
    [
      "a wait with a timeout",
      "message",
      3,
      async ({ step }) => void (await step.waitFor("approved", "a", { days: 3 })),
    ],
    [
      "a wait without a timeout",
      "message",
      Number.POSITIVE_INFINITY,
      async ({ step }) => void (await step.waitFor("approved", "a")),
    ],
    [
      "a child",
      "children",
      Number.POSITIVE_INFINITY,
      async ({ step }) => void (await step.job("plain", "a", { runAt: MAX_DATE })),
    ],
    [
      "a combination of waits",
      "sleep",
      4,
      async ({ step }) =>
        void (await Promise.all([step.waitFor("approved", "a"), step.sleep("nap", { days: 4 })])),
    ],
  ];

  const readWait = async (id: number) =>
    (
      await fixture.rows(
        `select waits_for, round((date_part('epoch', available_at) - date_part('epoch', now())) / 86400) + 0 as days
         from queue_jobs where id = $1`,
        [id],
      )
    )[0];

  test.for(CASES)(
    "records why a job is delayed until runNow clears it (%s: %s)",
    async ([, waitsFor, days, flow]) => {
      const { id } = await queue.enqueueNow(fixture.db, "flow", "a");
      const worker = await start(flow);
      await waitUntil(
        "the job is postponed",
        async () => (await readJobRow(id))?.waitsFor !== null,
      );
      await worker.stop();
      expect(await readWait(id)).toEqual({ waits_for: waitsFor, days });
      await admin.runNow(fixture.db, id);
      expect(await readWait(id)).toEqual({ waits_for: null, days: 0 });
    },
  );

  test("is cleared when the job is requeued", async () => {
    const { id } = await queue.enqueueNow(fixture.db, "flow", "a");
    const worker = await start(throwError);
    await fixture.spy.next("attempt.errored");
    await worker.stop();
    await admin.cancel(fixture.db, id);
    await admin.requeue(fixture.db, id);
    expect(await readWait(id)).toEqual({ waits_for: null, days: 0 });
  });
});

test("a job resumed from an indefinite wait receives a second message sent while it runs", async () => {
  const [running, sent] = [createGate(), createGate()];
  const send = (key: string) =>
    fixture.db.transaction((tx) => queue.send(tx, "approved", key, "yes"));
  await using _worker = await start(async ({ step }) => {
    const second = step.waitFor("approved", "second", { as: "second" });
    await step.waitFor("approved", "first");
    await step("busy", () => (running.open(), sent.opened));
    await second;
  });
  const { id } = await queue.enqueueNow(fixture.db, "flow", "a");
  await fixture.spy.next("job.waits");
  await send("first");
  await running.opened;
  await send("second");
  await waitUntil(
    "the running job is woken",
    async () =>
      (await fixture.rows("select from queue_jobs where available_at > started_at")).length > 0,
  );
  sent.open();
  await waitUntilDone([id]);
  expect(await readJobRow(id)).toMatchObject({ status: "done" });
});

test.for(["UTC", "Europe/Berlin", "America/New_York"])(
  "the exported Drizzle table round-trips every due time in time zone %s",
  async (zone) => {
    const toItself = relations(queueJobs, ({ one }) => ({
      same: one(queueJobs, { fields: [queueJobs.id], references: [queueJobs.id] }),
    }));
    const texts = [...DUE_TIMES.map(toIso), "infinity", "-infinity"];
    const dates = [...DUE_TIMES, new Date(8.64e15), new Date(-8.64e15)];
    await fixture.rows(
      "insert into queue_jobs (queue, name, payload, available_at) select 'q', 'n', to_jsonb(at), at::timestamptz from unnest($1::text[]) as at",
      [texts],
    );
    await drizzle(fixture.pool, { schema: { queueJobs, toItself } }).transaction(async (tx) => {
      await tx.execute(`set local time zone '${zone}'`);
      const rows = await tx.query.queueJobs.findMany({
        with: { same: true },
        orderBy: queueJobs.id,
      });
      expect(rows.map((row) => row.availableAt)).toEqual(dates);
      expect(rows.map((row) => row.same.availableAt)).toEqual(dates);
      for (const { id, availableAt } of rows)
        await tx.update(queueJobs).set({ availableAt }).where(eq(queueJobs.id, id));
    });
    const changed = "select from queue_jobs where available_at <> (payload #>> '{}')::timestamptz";
    expect(await fixture.rows(changed)).toEqual([]);
  },
);
