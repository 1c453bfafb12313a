import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, failedJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import {
  createGate,
  type Fixture,
  openFixture,
  waitUntilRegistered,
} from "../../support/fixture.js";
import { recordLeases } from "../../support/lease-audit.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { NEVER_MS, setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ tenant: z.string(), doc: z.number().default(0) });
const limitKey = ({ tenant }: z.output<typeof payload>) => tenant;
const sync = { payload, queue: "sync", limitKey };
const jobs = defineJobs({
  sync: defineJob({ ...sync, backoff: { milliseconds: 50 }, whenFailed: "report" }),
  inOrder: defineJob({ ...sync, orderingKey: ({ doc }) => `doc ${doc}` }),
  latest: defineJob({
    ...sync,
    orderingKey: ({ tenant }) => `latest of ${tenant}`,
    debounce: { delay: { milliseconds: 200 }, maxDelay: { seconds: 1 } },
  }),
  report: defineJob({
    payload: failedJob(payload),
    queue: "sync",
    limitKey: ({ payload: original }) => original?.tenant ?? null,
  }),
  note: defineJob({ payload, queue: "sync" }),
});
const queue = createQueue({ jobs, limits: { sync: { running: 10, perKey: { running: 2 } } } });
const admin = createAdmin({ queue });

type Handlers = Parameters<typeof createWorker<typeof jobs, Fixture["db"]>>[0]["handlers"];

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await recordLeases(fixture.pool);
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate leases");
});
afterAll(() => fixture.close());

const countUnfinished = async (): Promise<number> =>
  (await fixture.rows("select from queue_jobs where finished_at is null")).length;
const waitForAllDone = () =>
  waitUntil("all jobs are done", async () => (await countUnfinished()) === 0);

/** Starts `count` workers. Omitted handlers default to no-ops. */
async function startWorkers(count: number, handlers: Partial<Handlers> = {}, pollIntervalMs = 50) {
  const noop = () => undefined;
  const defaults = {
    sync: noop,
    inOrder: noop,
    latest: noop,
    report: noop,
    note: noop,
  };
  const workers = Array.from({ length: count }, () =>
    createWorker({
      queue,
      db: fixture.db,
      pollInterval: { milliseconds: pollIntervalMs },
      instrumentation: fixture.spy.listener,
      handlers: { ...defaults, ...handlers } as Handlers,
    }),
  );
  for (const worker of workers) await worker.start();
  return { stop: () => Promise.all(workers.map((worker) => worker.stop())) };
}

/** Returns the maximum number of jobs of one limit key that were leased at the same time. */
async function peakConcurrencyPerKey(): Promise<number> {
  const [found] = await fixture.rows<{ most: number }>(
    `with lease as (select leases.*, fair_key from leases join queue_jobs on queue_jobs.id = job_id where fair_key is not null)
     select max((select count(*) from lease as other
       where other.fair_key = lease.fair_key and other.from_at <= lease.from_at and other.to_at > lease.from_at))::int as most
     from lease`,
  );
  return found?.most ?? 0;
}

const tenantJobs = (tenant: string, count: number, name: "sync" | "inOrder" = "sync") =>
  Array.from({ length: count }, (_, doc) => ({ name, payload: { tenant, doc: doc % 3 } }));

test("enforces the per-key limit across three workers, including for ordered jobs", async () => {
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, [
      ...tenantJobs("big", 150),
      ...tenantJobs("big", 30, "inOrder"),
      ...tenantJobs("small", 20),
      ...tenantJobs("small", 10, "inOrder"),
      { name: "note", payload: { tenant: "none" } },
    ]),
  );
  const workers = await startWorkers(3);
  await waitForAllDone();
  await workers.stop();
  expect(await peakConcurrencyPerKey()).toBe(2);
  const doneIds = fixture.spy.all("job.done").map(({ jobId }) => jobId);
  // Round robin: the small tenant's jobs finish before the big tenant's backlog does.
  expect(Math.max(...[181, 190, 200].map((id) => doneIds.indexOf(id)))).toBeLessThan(150);
});

test("a handler batch respects the per-key limit", async () => {
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, [
      ...tenantJobs("one", 6),
      ...tenantJobs("two", 6),
      ...tenantJobs("three", 1),
    ]),
  );
  const batches: (readonly string[])[] = [];
  const workers = await startWorkers(1, {
    sync: {
      batch: { max: 10 },
      run: ({ jobs: all }) => void batches.push(all.map(({ payload: { tenant } }) => tenant)),
    },
  });
  await waitForAllDone();
  await workers.stop();
  expect(batches[0]?.toSorted()).toEqual(["one", "one", "three", "two", "two"]);
  expect(batches.flat()).toHaveLength(13);
  expect(await peakConcurrencyPerKey()).toBe(2);
});

test("two workers commit each batched job once and within the per-key limit, even if a batch throws", async () => {
  const items = ["one", "two", "three", "four"].flatMap((tenant) => tenantJobs(tenant, 10));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  await fixture.rows("create table synced (id bigint)");
  let calls = 0;
  const workers = await startWorkers(2, {
    sync: {
      batch: { max: 3 },
      run: ({ commit }) =>
        commit(async (tx, leased) => {
          for (const { job } of leased)
            await tx.execute(sql`insert into synced values (${job.id})`);
          calls += 1;
          if (calls === 1) throw new Error("half-way");
        }),
    },
  });
  await waitForAllDone();
  await workers.stop();
  expect(
    await fixture.rows(
      "select count(*)::int as writes, count(distinct id)::int as jobs from synced",
    ),
  ).toEqual([{ writes: 40, jobs: 40 }]);
  expect(await peakConcurrencyPerKey()).toBe(2);
});

test("a job waiting for a retry, a snooze or a step does not count against the per-key limit", async () => {
  const once = new Set<number>();
  const isFirst = (doc: number): boolean => !once.has(doc) && once.add(doc) !== undefined;
  const workers = await startWorkers(1, {
    async sync({ payload: { doc }, step }) {
      if (doc === 0) await step.sleep("nap", { minutes: 1 });
      if (doc === 1 && isFirst(1)) throw new SnoozeJob({ delay: { minutes: 1 } });
      if (doc === 2 && isFirst(2)) throw new Error("again");
    },
  });
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, tenantJobs("acme", 6)));
  await fixture.spy.next("job.waits");
  await fixture.spy.next("job.waits");
  await waitUntil("the other jobs are done", async () => (await countUnfinished()) === 3);
  const waiting = await fixture.rows<{ id: string }>(
    "select id from queue_jobs where finished_at is null",
  );
  for (const { id } of waiting) expect(await admin.runNow(fixture.db, Number(id))).toBe("due");
  await waitForAllDone();
  await workers.stop();
});

test("requeued jobs and whenFailed jobs are stored with their limit key", async () => {
  const workers = await startWorkers(1, {
    sync({ payload: { doc } }) {
      if (doc === 0) throw new Error("no");
    },
  });
  const { id } = await queue.enqueueNow(fixture.db, "sync", { tenant: "acme" }, { maxAttempts: 1 });
  await fixture.spy.next("job.failed");
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
  expect(await admin.requeue(fixture.db, id)).toBe("requeued");
  await fixture.spy.next("job.failed");
  await fixture.spy.next("job.done", ({ jobName }) => jobName === "report");
  await workers.stop();
  const keys = await fixture.rows(
    "select distinct fair_key from queue_jobs where fair_key = 'acme'",
  );
  expect(keys).toHaveLength(1);
  expect(await fixture.rows("select from queue_jobs where fair_key is null")).toEqual([]);
});

test("a debounced job with a limit key runs with the latest payload", async () => {
  const payloads: unknown[] = [];
  const workers = await startWorkers(1, {
    latest: ({ payload: received }) => void payloads.push(received),
  });
  for (const doc of [1, 2, 3])
    await queue.enqueueNow(fixture.db, "latest", { tenant: "acme", doc });
  await fixture.spy.next("job.done");
  await workers.stop();
  expect(payloads).toEqual([{ tenant: "acme", doc: 3 }]);
});

test("explainJob names the running jobs that fill a key's limit, and the job starts when they finish", async () => {
  const gate = createGate();
  // Use a long poll interval, so the job cannot be started by a poll.
  const workers = await startWorkers(1, { sync: () => gate.opened }, 600_000);
  const [first, second, third] = await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, tenantJobs("acme", 3)),
  );
  await fixture.spy.next("job.started");
  await fixture.spy.next("job.started");
  await waitUntilRegistered(fixture);
  expect(await admin.explainJob(fixture.db, third?.id ?? 0)).toEqual([
    {
      reason: "limited",
      text: `Limit key "acme" has reached its concurrency limit: 2 of 2 jobs running (ids: ${first?.id}, ${second?.id}).`,
    },
  ]);
  expect(await admin.listSaturatedKeys(fixture.db)).toEqual([
    { queue: "sync", key: "acme", running: 2, maxRunning: 2, waiting: 1 },
  ]);
  expect(await admin.getJob(fixture.db, third?.id ?? 0)).toMatchObject({ limitKey: "acme" });
  gate.open();
  await fixture.spy.next("job.done", ({ jobId }) => jobId === third?.id);
  await workers.stop();
  expect(await admin.listSaturatedKeys(fixture.db)).toEqual([]);
});

test("drainJobs runs all jobs of a limit key, regardless of the limit", async () => {
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, tenantJobs("acme", 5)));
  await queue.enqueueNow(fixture.db, "sync", { tenant: "acme" }, { delay: { hours: 1 } });
  const noop = () => undefined;
  const { done } = await drainJobs({
    queue,
    db: fixture.db,
    runsScheduled: true,
    handlers: { sync: noop, inOrder: noop, latest: noop, report: noop, note: noop },
  });
  expect(done).toHaveLength(6);
});

test("promptly runs backdated jobs that sort before the index position from which claims resume", async () => {
  setTiming({ slowCursorScanMs: 0 });
  const workers = await startWorkers(1, {}, NEVER_MS);
  const runAt = new Date("2020-01-01");
  for (const tenant of ["one", "two", "three"]) {
    await fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "sync", { tenant: `lost of ${tenant}` }, { runAt });
      await tx.execute(
        sql`update queue_jobs set status = 'running', attempts = 1, lease_until = available_at where finished_at is null`,
      );
      await queue.enqueue(tx, "sync", { tenant }, { runAt });
      for (const _ of [1, 2]) await queue.enqueue(tx, "inOrder", { tenant }, { runAt });
    });
    await waitForAllDone();
  }
  await workers.stop();
  expect(fixture.spy.all("job.done")).toHaveLength(12);
  expect(fixture.spy.all("statement.errored")).toEqual([]);
});

const unlimitedQueue = createQueue({
  jobs: defineJobs({ note: jobs.note, sync: defineJob({ payload, queue: "sync" }) }),
});

test("promptly runs jobs enqueued by a process that has no per-key limit configured", async () => {
  await unlimitedQueue.enqueueNow(fixture.db, "note", { tenant: "older than the worker" });
  const workers = await startWorkers(1, {}, 600_000);
  await waitForAllDone();
  for (const options of [{}, { delay: { milliseconds: 100 } }, { runAt: new Date("2020-01-01") }]) {
    await unlimitedQueue.enqueueNow(fixture.db, "note", { tenant: "none" }, options);
    await waitForAllDone();
  }
  await workers.stop();
  expect(fixture.spy.all("job.done")).toHaveLength(4);
});

test("a drain runs jobs that were enqueued before their queue got a per-key limit", async () => {
  const notes = Array.from({ length: 1_200 }, () => ({
    name: "note" as const,
    payload: { tenant: "none" },
  }));
  await fixture.db.transaction((tx) => unlimitedQueue.enqueueMany(tx, notes));
  await fixture.rows("update queue_jobs set available_at = '2020-01-01'");
  const noop = () => undefined;
  const handlers = {
    sync: noop,
    inOrder: noop,
    latest: noop,
    report: noop,
    note: noop,
  };
  const { done } = await drainJobs({ queue, db: fixture.db, handlers });
  expect(done).toHaveLength(1_200);
});

test("jobs still queued after a per-key limit is removed from the code obey the limit saved in the database", async () => {
  await (await startWorkers(1)).stop();
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, tenantJobs("acme", 12)));
  await unlimitedQueue.enqueueNow(fixture.db, "sync", { tenant: "acme" });
  const noop = () => undefined;
  const worker = createWorker({
    queue: unlimitedQueue,
    db: fixture.db,
    handlers: { sync: noop, note: noop },
  });
  await worker.start();
  await waitForAllDone();
  await worker.stop();
  expect(await peakConcurrencyPerKey()).toBe(2);
});

test("per-key limits take effect in workers that were started during a database outage", async () => {
  const proxy = await createTcpProxy(fixture.url);
  const pool = new pg.Pool({ connectionString: proxy.url });
  onTestFinished(() => pool.end().then(proxy.close));
  const common = { db: drizzle(pool), instrumentation: [] };
  const noop = () => undefined;

  proxy.refuse();
  await using limitedWorker = createWorker({
    ...common,
    queue,
    only: ["note"],
    handlers: { note: noop },
  });
  await limitedWorker.start();
  proxy.resume();
  await waitUntil(
    "the limit is stored",
    async () => (await fixture.rows("select from queue_limits where max_per_key = 2")).length === 1,
  );
  await limitedWorker.stop();

  await fixture.db.transaction((tx) => queue.enqueueMany(tx, tenantJobs("acme", 12)));
  proxy.refuse();
  await using other = createWorker({
    ...common,
    queue: unlimitedQueue,
    handlers: { sync: noop, note: noop },
  });
  await other.start();
  proxy.resume();
  await waitForAllDone();
  await other.stop();
  expect(await peakConcurrencyPerKey()).toBe(2);
});
