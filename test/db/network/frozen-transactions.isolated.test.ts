import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createScheduler } from "drizzle-queue/scheduler";
import { type BatchHandlerFor, createWorker, type Handlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runScheduleNow } from "../../../src/features/schedules/run-now.js";
import { type AppDatabase, DRIVERS, type DriverUnderTest } from "../../support/drivers.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { hasPgBouncer, startPgBouncer } from "../../support/pgbouncer.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const KINDS = ["plain", "step", "batch", "parent"] as const;
const spec = {
  payload: z.object({}),
  lease: { seconds: 2 },
  maxAttempts: 20,
  backoff: { milliseconds: 10 },
};
const queue = createQueue({
  jobs: {
    plain: defineJob({ ...spec, queue: "plain" }),
    step: defineJob({ ...spec, queue: "step" }),
    batch: defineJob({ ...spec, queue: "batch" }),
    parent: defineJob({ ...spec, queue: "parent" }),
    child: defineJob({
      ...spec,
      payload: z.object({ note: z.string().optional() }),
      idempotencyKey: () => "stall here",
    }),
  },
});

type Db = AppDatabase["db"];
const quiet = { event() {} };

async function write(tx: Pick<Db, "execute">, kind: string): Promise<void> {
  await tx.execute(sql`insert into effects values (${kind})`);
  await tx.execute(sql`select ${1}::int as "stall here"`);
}

const handlers: Omit<Handlers<typeof queue.jobs, Db>, "batch"> & {
  batch: BatchHandlerFor<typeof queue, "batch", Db>;
} = {
  plain: ({ commit }) => commit((tx) => write(tx, "plain")),
  step: ({ step }) => step.commit("write", (tx) => write(tx, "step")),
  batch: { batch: { max: 2 }, run: ({ commit }) => commit((tx) => write(tx, "batch")) },
  parent: async ({ step }) => void (await step.jobs("child", [{}])),
  child: () => {},
};

let fixture: Fixture;
const cleanups: (() => unknown)[] = [];
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table effects (kind text primary key)");
});
afterEach(async () => {
  for (const cleanUp of cleanups.splice(0).reverse()) await cleanUp();
  await fixture.clear();
  await fixture.rows("truncate effects");
});
afterAll(() => fixture.close());

const SYNC = Buffer.from("S\0\0\0\x04");

/** Opens a pool whose host disappears after it has sent `text`, but not the Sync that follows. */
async function openDoomed({ open }: DriverUnderTest, url: string, text: string) {
  const proxy = await createTcpProxy(url);
  const app = open(proxy.url, { throughPooler: url !== fixture.url });
  const gone = createGate();
  proxy.intercept((chunk, direction) => {
    if (direction === "toClient" || !chunk.includes(text)) return "pass";
    // Turns Sync into Flush.
    if (chunk.includes(SYNC)) chunk.write("H", chunk.lastIndexOf(SYNC));
    proxy.stall();
    gone.open();
    return "pass";
  });
  return { db: app.db, gone: gone.opened, close: () => proxy.close().then(app.close) };
}

async function freezeWorker(driver: DriverUnderTest, url: string, kind: (typeof KINDS)[number]) {
  const { db, gone, close } = await openDoomed(driver, url, "stall here");
  const throughPooler = url !== fixture.url;
  const worker = createWorker({
    queue,
    db,
    handlers,
    queues: [kind],
    throughPooler,
    instrumentation: quiet,
  });
  await queue.enqueueNow(fixture.db, kind as "plain", {});
  await worker.start();
  await gone;
  return () => Promise.all([worker.stop({ gracePeriod: { seconds: 0 } }), close()]);
}

const ROUTES = hasPgBouncer() ? ["directly", "through PgBouncer"] : ["directly"];
const [nodePostgres] = DRIVERS as [DriverUnderTest];

test.each(DRIVERS.flatMap((driver) => ROUTES.map((route) => ({ ...driver, route }))))(
  "on $driver $route, a worker whose only slot is blocked ends each kind of frozen commit",
  async (driver) => {
    const pooler = driver.route === "directly" ? undefined : await startPgBouncer(fixture.url, 20);
    const url = pooler?.url ?? fixture.url;
    const throughPooler = pooler !== undefined;
    const { db, close } = driver.open(url, { max: 1, throughPooler });
    const stops = await Promise.all(KINDS.map((kind) => freezeWorker(driver, url, kind)));
    const instrumentation = fixture.spy.listener;
    const worker = createWorker({
      queue,
      db,
      handlers,
      concurrency: 1,
      throughPooler,
      instrumentation,
    });
    cleanups.push(
      () => pooler?.stop(),
      close,
      () => Promise.all([worker.stop(), ...stops.map((stop) => stop())]),
    );
    // Takes the pool's only connection until the locks are free.
    const blocked = db.transaction((tx) => tx.execute(sql`lock table effects`));
    await worker.start();
    for (const _ of KINDS) await fixture.spy.next("transaction.terminated");
    await blocked;
    await waitUntil(
      "all jobs are done",
      async () =>
        (await fixture.rows("select from queue_jobs where status <> 'done'")).length === 0,
    );
    expect(await fixture.rows("select from effects")).toHaveLength(3);
  },
);

test("a drain recovers a job whose row a frozen commit has locked", async () => {
  const { db, gone, close } = await openDoomed(nodePostgres, fixture.url, "stall here");
  const plain: typeof handlers.plain = ({ commit }) =>
    commit(async (tx) => {
      await tx.execute(sql`select from queue_jobs for update`);
      await write(tx, "plain");
    });
  const worker = createWorker({
    queue,
    db,
    handlers: { ...handlers, plain },
    instrumentation: quiet,
  });
  cleanups.push(() => Promise.all([worker.stop({ gracePeriod: { seconds: 0 } }), close()]));
  const { id } = await queue.enqueueNow(fixture.db, "plain", {});
  await worker.start();
  await gone;
  await waitUntil(
    "the lease has expired",
    async () => (await fixture.rows("select from queue_jobs where lease_until < now()")).length > 0,
  );
  // With the default lease, no periodic check falls within the drain.
  await createDrain({
    queue: createQueue({ jobs: { plain: defineJob({ payload: spec.payload, queue: "plain" }) } }),
    db: fixture.db,
    handlers: { plain: () => {} },
    maxDuration: { seconds: 55 },
    instrumentation: quiet,
  }).now();
  expect(await fixture.job(id)).toMatchObject({ status: "done" });
});

test.each(["scheduler", "dashboard"])(
  "a scheduler frees a schedule that a frozen %s has locked",
  async (frozen) => {
    setTiming({ responseTimeoutMs: 2_000, checkEveryMs: 200 });
    await fixture.db.transaction((tx) =>
      queue.schedule(
        tx,
        "child",
        { note: "stall here" },
        { key: "key", cron: "0 0 * * *", options: { idempotencyKey: null } },
      ),
    );
    await fixture.rows(
      "update queue_user_schedules set last_due_at = now() - interval '2 days', next_due_at = now() - interval '1 day'",
    );
    const { db, gone, close } = await openDoomed(nodePostgres, fixture.url, "stall here");
    const sick = createScheduler({ queue, db, userSchedules: true, instrumentation: quiet });
    const healthy = createScheduler({
      queue,
      db: fixture.db,
      userSchedules: true,
      instrumentation: fixture.spy.listener,
    });
    const ended = Promise.allSettled([
      frozen === "scheduler"
        ? sick.start()
        : runScheduleNow(db, queue as never, { name: "child", key: "key" }),
    ]);
    db.$client.on("connect", (client) => client.on("error", () => undefined));
    cleanups.push(() => Promise.all([sick.stop(), healthy.stop(), close(), ended]));
    await gone;
    await healthy.start();
    await fixture.spy.next("transaction.terminated");
    await fixture.spy.next("schedule.enqueued");
    expect(await fixture.rows("select name from queue_jobs")).toEqual([{ name: "child" }]);
  },
);
