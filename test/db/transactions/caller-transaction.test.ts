import { drizzle } from "drizzle-orm/postgres-js";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import postgres3 from "postgres-3";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openTransaction } from "../../enqueue/insert-jobs-fixture.js";
import { type AppDatabase, DRIVERS, IS_POSTGRES_JS_3 } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

type Db = AppDatabase["db"];
type Tx = TxOf<Db>;
type Call = (tx: Tx) => Promise<unknown>;

const payload = z.string();
const key = (): string => "key";
const queue = createQueue({
  messages: { heard: payload, unheard: payload },
  jobs: {
    plain: defineJob({ payload, keepKey: "always", tags: () => ({ tenant: "acme" }) }),
    ordered: defineJob({ payload, orderingKey: key }),
    subscriber: defineJob({ payload, orderingKey: key, on: "heard" }),
    capped: defineJob({ payload, orderingKey: key, queue: "capped" }),
    kept: defineJob({ payload, idempotencyKey: key, keepKey: "while open" }),
    debounced: defineJob({
      payload,
      debounce: { key, delay: { hours: 1 }, maxDelay: { hours: 2 } },
    }),
  },
  limits: { capped: { running: 1, waiting: { jobs: 2 } } },
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const readTables = (): Promise<unknown> =>
  fixture.rows(`select job::text from queue_jobs job
    union all select message::text from queue_messages message
    union all select schedule::text from queue_user_schedules schedule
    union all select control::text from queue_controls control order by 1`);

/** Rolls back as soon as the call has started. Returns its result or error. */
async function abandon(db: Db | Tx, call: Call): Promise<unknown> {
  let outcome: Promise<unknown> | undefined;
  const ended = db.transaction(async (tx) => {
    outcome = call(tx).catch((error: unknown) => error);
    await Promise.all([outcome, queue.enqueue(tx, "plain", 1 as never)]);
  });
  await expect(ended).rejects.toMatchObject({ code: "INVALID_PAYLOAD" });
  return outcome;
}

const ROLLBACKS = Object.entries<(db: Db, call: Call) => Promise<unknown>>({
  transaction: abandon,
  savepoint: (db, call) =>
    db.transaction(async (tx) => {
      // The mark of an earlier call survives the rollback.
      await admin.cancel(tx, 999_999);
      return abandon(tx, call);
    }),
});

const REVERSE_KEYS = `
  update queue_jobs set ordering_key = reverse(ordering_key), idempotency_key = reverse(idempotency_key);
  update queue_messages set idempotency_key = reverse(idempotency_key)`;

/**
 * Makes the keys of `winner` appear after the snapshot of `loser`, which then has to retry. An
 * update restores them, because nobody waits for the ordering key of an open enqueue.
 */
async function race(winner: Call, loser: () => Promise<unknown>): Promise<unknown> {
  await fixture.db.transaction(winner);
  await fixture.db.execute(REVERSE_KEYS);
  const open = await openTransaction(fixture.db as unknown as Db);
  await open.tx.execute(REVERSE_KEYS);
  const outcome = loser();
  const waiting =
    "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
  try {
    await waitUntil("the loser waits", async () => (await fixture.rows(waiting)).length > 0);
  } finally {
    await open.commit();
  }
  return outcome;
}

const RACES = Object.entries<(tx: Tx, value: string) => Promise<unknown>>({
  "a debounce key": (tx, value) => queue.enqueue(tx, "debounced", value),
  "an ordering key": (tx, value) => queue.enqueue(tx, "ordered", value),
  "both kinds of key": (tx, value) =>
    queue.enqueueNow(tx, "ordered", value, { idempotencyKey: value }),
  "a kept key": (tx, value) => queue.enqueue(tx, "kept", value),
  "a key in a capped queue": (tx, value) => queue.enqueue(tx, "capped", value),
  "a key of a batch": (tx, value) =>
    queue.enqueueMany(tx, [
      { name: "plain", payload: value },
      { name: "ordered", payload: value },
    ]),
  "a subscriber's key": (tx, value) => queue.send(tx, "heard", "a", value),
  "a message's key": (tx) => queue.send(tx, "unheard", "a", "winner", { idempotencyKey: "key" }),
  "the key of a message with subscribers": (tx) =>
    queue.send(tx, "heard", "a", "winner", { idempotencyKey: "key" }),
});

const QUEUED = { name: "plain", idempotencyKey: "queued" } as const;
const CRON = "0 0 * * *";
const CHANGES = Object.entries<
  (tx: Tx, ids: { queued: number; cancelled: number }) => Promise<unknown>
>({
  "cancel by key": (tx) => admin.cancel(tx, QUEUED),
  "cancel with children": (tx, { queued }) => admin.cancel(tx, queued, { withChildren: true }),
  "cancel by tags": (tx) => admin.cancelMany(tx, { tags: { tenant: "acme" } }),
  "cancel for a tenant": (tx, { queued }) => admin.cancel(tx, { id: queued, tenant: "acme" }),
  reschedule: (tx) => admin.reschedule(tx, QUEUED, { runAt: new Date(Date.now() + 60_000) }),
  requeue: (tx, { cancelled }) => admin.requeue(tx, cancelled),
  updateJob: (tx, { queued }) => admin.updateJob(tx, queued, { payload: "new" }),
  deleteJob: (tx, { cancelled }) => admin.deleteJob(tx, cancelled),
  eraseTenant: (tx) => admin.eraseTenant(tx, "acme"),
  pauseJobs: (tx) => admin.pauseJobs(tx, "plain"),
  resumeUserSchedule: (tx) => admin.resumeUserSchedule(tx, { name: "plain", key: "paused" }),
  schedule: (tx) => queue.schedule(tx, "plain", "", { key: "new", cron: CRON }),
  unschedule: (tx) => queue.unschedule(tx, "plain", { key: "active" }),
  pauseSchedule: (tx) => queue.pauseSchedule(tx, "plain", { key: "active" }),
  resumeSchedule: (tx) => queue.resumeSchedule(tx, "plain", { key: "paused" }),
});

const seed = (): Promise<{ queued: number; cancelled: number }> =>
  fixture.db.transaction(async (tx) => {
    const options = { idempotencyKey: "queued" };
    const queued = (await queue.enqueue(tx, "plain", "", options)).id;
    const cancelled = (await queue.enqueue(tx, "plain", "")).id;
    await admin.cancel(tx, cancelled);
    await queue.schedule(tx, "plain", "", { key: "active", cron: CRON });
    await queue.schedule(tx, "plain", "", { key: "paused", cron: CRON });
    await queue.pauseSchedule(tx, "plain", { key: "paused" });
    return { queued, cancelled };
  });

const isPostgresJs3 = (driver: string): boolean =>
  driver === "postgres.js 3.4" || (driver === "postgres.js" && IS_POSTGRES_JS_3);

function openPostgresJs3(url: string): AppDatabase {
  const client = postgres3(url);
  return { db: drizzle({ client: client as never }) as never, close: () => client.end() };
}

describe.for([...DRIVERS, { driver: "postgres.js 3.4", open: openPostgresJs3 }])(
  "$driver",
  (driver) => {
    let app: AppDatabase;
    beforeAll(() => {
      app = driver.open(fixture.url);
    });
    afterAll(() => app.close());

    // 3.4 neither sends nor settles a query that it has queued behind a ROLLBACK.
    const rollbacks = ROLLBACKS.filter(
      ([of]) => of === "savepoint" || !isPostgresJs3(driver.driver),
    );

    describe.for(rollbacks)("after the rollback of its %s", ([, rollBack]) => {
      test.for(RACES)(
        "a call that lost the race for %s fails and writes nothing",
        async ([, call]) => {
          const outcome = await race(
            (tx) => call(tx, "winner"),
            () => rollBack(app.db, (tx) => call(tx, "loser")),
          );
          expect(
            await fixture.rows("select from queue_jobs where payload <> '\"winner\"'"),
          ).toEqual([]);
          // Some drivers refuse the statement themselves.
          expect(outcome).toBeInstanceOf(Error);
          expect(outcome).toMatchObject(
            driver.driver === "node-postgres" ? { code: "NOT_A_TRANSACTION" } : {},
          );
        },
      );

      test.for(CHANGES)("%s changes nothing", async ([, change]) => {
        const ids = await seed();
        const before = await readTables();
        await rollBack(app.db, (tx) => change(tx, ids));
        expect(await readTables()).toEqual(before);
        await app.db.transaction((tx) => change(tx, ids));
        expect(await readTables()).not.toEqual(before);
      });
    });

    test.for(["debounced", "ordered"] as const)(
      "enqueueNow on a pool retries a job that is %s",
      async (name) => {
        await race(
          (tx) => queue.enqueue(tx, name, "winner"),
          () => queue.enqueueNow(app.db, name, "loser"),
        );
        expect(
          await fixture.rows("select from queue_jobs where payload = '\"loser\"'"),
        ).toHaveLength(1);
      },
    );

    test("a retry succeeds beside other calls of its transaction", async () => {
      const enqueue: Call = (tx) => queue.enqueue(tx, "ordered", "");
      await race(enqueue, () =>
        app.db.transaction((tx) => Promise.all([enqueue(tx), enqueue(tx)])),
      );
      expect(await fixture.rows("select from queue_jobs")).toHaveLength(3);
    });
  },
);

test("a call writes nothing in the next transaction of its connection", async () => {
  const { queued } = await seed();
  await fixture.db.transaction((tx) =>
    Promise.all([
      expect(admin.cancel(tx, QUEUED)).rejects.toMatchObject({ code: "NOT_A_TRANSACTION" }),
      tx.execute("rollback and chain").execute(),
      admin.cancel(tx, 999_999),
    ]),
  );
  expect(await fixture.job(queued)).toMatchObject({ status: "queued" });
});

test("setLimit sends its write before a rollback can overtake it", async () => {
  await fixture.db.transaction((tx) =>
    Promise.all([
      admin.setLimit(tx, { queue: "capped" }, { running: 2 }),
      tx.execute("rollback").execute(),
    ]),
  );
  expect(await admin.listOverrides(fixture.db)).toEqual([]);
});
