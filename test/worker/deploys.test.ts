/** The job, limit and worker rows of the table in docs/reference/edits.md. */
import { cancelledJob, createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import type { QueueLimit } from "../../src/define/queue-limits.js";
import { createInternalWorker } from "../../src/worker/create-worker.js";
import { runInProcess } from "../cli/in-process.js";
import { forEveryJob, openFixture, waitUntilRegistered } from "../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.string();
const hour = { hours: 1 };
const key = (text: string): string => text;
const otherKey = (text: string): string => `other ${text}`;
const rate = { count: 100, per: hour };
const define = (options: object = {}) => defineJob({ payload, backoff: hour, ...options });

interface Version {
  readonly job?: object;
  readonly limit?: QueueLimit;
  /** @default a handler with steps */
  readonly handler?: "plain" | "batch";
}

/** Each edit has its own job and queue, so that one pair of workers tries them all. */
const EDITS: Readonly<Record<string, readonly [Version, Version]>> = {
  priority: [{}, { job: { priority: 0 } }],
  maxAttempts: [{}, { job: { maxAttempts: 2 } }],
  lease: [{}, { job: { lease: hour } }],
  timeout: [{}, { job: { timeout: null } }],
  backoff: [{}, { job: { backoff: { minutes: 30 } } }],
  retryIf: [{}, { job: { retryIf: () => true } }],
  startWithin: [{}, { job: { startWithin: hour } }],
  payload: [{}, { job: { payload: payload.min(1) } }],
  result: [{}, { job: { result: z.string() } }],
  output: [{}, { job: { output: z.string() } }],
  tags: [{}, { job: { tags: (text: string) => ({ text }) } }],
  idempotencyKey: [{}, { job: { idempotencyKey: key } }],
  otherIdempotencyKey: [{ job: { idempotencyKey: key } }, { job: { idempotencyKey: otherKey } }],
  keepKey: [
    { job: { idempotencyKey: key } },
    { job: { idempotencyKey: key, keepKey: "while open" } },
  ],
  orderingKey: [{}, { job: { orderingKey: key } }],
  otherOrderingKey: [{ job: { orderingKey: key } }, { job: { orderingKey: otherKey } }],
  holdKeyWhenFailed: [{}, { job: { orderingKey: key, holdKeyWhenFailed: true } }],
  sequenceNumber: [
    { job: { orderingKey: key } },
    { job: { orderingKey: key, sequenceNumber: () => 1 } },
  ],
  debounce: [{}, { job: { debounce: { key, delay: hour, maxDelay: hour } } }],
  whenFailed: [{}, { job: { whenFailed: "failed" } }],
  whenCancelled: [{}, { job: { whenCancelled: "cancelled" } }],
  on: [{}, { job: { on: "signedUp" } }],
  earlierNames: [{}, { job: { earlierNames: ["former"] } }],
  running: [{}, { limit: { running: 1 } }],
  starts: [{}, { limit: { starts: rate } }],
  otherLimit: [{ limit: { running: 1 } }, { limit: { running: 5, starts: rate } }],
  waiting: [{}, { limit: { waiting: { jobs: 1_000 } } }],
  perKey: [{}, { job: { limitKey: key }, limit: { perKey: { running: 1 } } }],
  otherLimitKey: [
    { job: { limitKey: key }, limit: { perKey: { running: 1 } } },
    { job: { limitKey: otherKey }, limit: { perKey: { starts: rate } } },
  ],
  batch: [{ handler: "plain" }, { handler: "batch" }],
  steps: [{ handler: "plain" }, {}],
  batchAndSteps: [{ handler: "batch" }, {}],
};

const WORKER_EDITS = {
  concurrency: 200,
  queueConcurrency: { priority: 1 },
  pollInterval: { milliseconds: 100 },
  letDatabaseSleep: hour,
  retention: { done: hour },
  userSchedules: true,
};

/** Builds one version of the app. While `isOld()`, each job sleeps or waits for a retry. */
function buildApp(side: 0 | 1, isOld: () => boolean, effects: string[]) {
  const versions = Object.entries(EDITS).map(([name, pair]) => ({ name, ...pair[side] }));
  const followUps: object = {
    failed: defineJob({ payload: failedJob(payload) }),
    cancelled: defineJob({ payload: cancelledJob(payload) }),
  };
  const jobs = Object.fromEntries(
    versions.map(({ name, job }) => [name, define({ queue: name, ...job })]),
  );
  const limits = Object.fromEntries(
    versions.flatMap(({ name, limit }) => (limit ? [[name, limit]] : [])),
  );
  const queue = createQueue({
    jobs: { ...jobs, ...followUps },
    limits,
    messages: { signedUp: payload },
  });
  const finish = (id: number): void => {
    if (isOld()) throw new Error("Try again after the deploy.");
    effects.push(`end of ${id}`);
  };
  const kinds = defineHandlers(
    createQueue({
      jobs: { plain: define(), batch: define(), steps: defineJob({ payload, result: payload }) },
    }),
    db,
    {
      plain: ({ job }) => finish(job.id),
      batch: {
        batch: { max: 10 },
        run({ jobs: batch }) {
          for (const { job } of batch) finish(job.id);
        },
      },
      async steps({ payload: text, job, step }) {
        await step("first", () => void effects.push(`step of ${job.id}`));
        if (text === "sleeps") await step.sleep("nap", isOld() ? hour : { seconds: 0 });
        finish(job.id);
        return text;
      },
    },
  );
  const handlers = {
    failed() {},
    cancelled() {},
    ...Object.fromEntries(versions.map(({ name, handler }) => [name, kinds[handler ?? "steps"]])),
  };
  return {
    worker: createWorker({
      queue,
      db,
      handlers: handlers as never,
      instrumentation: [],
      pollInterval: { milliseconds: 200 },
      ...(side === 1 && WORKER_EDITS),
    }),
    enqueue: (text: string) =>
      db.transaction((tx) =>
        queue.enqueueMany(
          tx,
          versions.map(({ name }) => ({ name, payload: text })),
        ),
      ),
  };
}

const skipWaits = (): Promise<unknown> =>
  fixture.pool.query(`update queue_steps set due_at = now() where due_at > now();
    update queue_jobs set available_at = now() where available_at > now()`);
const namesWhere = (condition: string) => () =>
  fixture.rows(`select distinct name, last_error from queue_jobs where ${condition}`);

test.each([
  ["added", 0, 1],
  ["removed", 1, 0],
] as const)(
  "due, blocked, retrying and sleeping jobs finish once after an option is %s, beside old workers and in a rollback",
  async (_, from, to) => {
    const effects: string[] = [];
    let hasDeployed = false;
    const build = (side: 0 | 1) => buildApp(side, () => !hasDeployed, effects);
    const [before, after] = [build(from), build(to)];
    for (const text of ["retries", "sleeps"]) await before.enqueue(text);
    await skipWaits();
    await before.worker.start();
    await expect.poll(namesWhere("available_at <= now()")).toEqual([]);
    await before.worker.stop();
    hasDeployed = true;
    for (const app of [before, after]) await app.enqueue("retries");
    await skipWaits();
    await after.worker.start();
    await expect.poll(namesWhere("status <> 'done'")).toEqual([]);
    // Both versions now enqueue and run side by side, until the deploy is rolled back.
    await build(from).worker.start();
    for (const app of [before, after]) await app.enqueue("overlaps");
    await skipWaits();
    await expect.poll(namesWhere("status <> 'done'")).toEqual([]);
    await after.worker.stop();
    await after.enqueue("outlives");
    await skipWaits();
    await expect.poll(namesWhere("status <> 'done'")).toEqual([]);
    const ends = await fixture.rows("select 'end of ' || id as effect from queue_jobs");
    expect(effects).toEqual(expect.arrayContaining(ends.map((row) => row["effect"])));
    expect(effects).toEqual([...new Set(effects)]);
  },
);

const mailWith = (options: object) => createQueue({ jobs: { mail: define(options) } });
const handlers = { mail() {} };
const doctor = async (): Promise<string> =>
  (await runInProcess(["doctor"], fixture.url)).output.replaceAll(/\s+/g, " ");

test.each([
  ["default", "mails", {}],
  ["mails", "default", {}],
  ["mails", "letters", { delay: hour }],
])(
  "after a move from %s to %s, the worker and doctor name the option that runs the stored jobs",
  async (from, to, options) => {
    await mailWith({ queue: from }).enqueueNow(db, "mail", "ada", options);
    const app = { queue: mailWith({ queue: to }), db, handlers };
    await createWorker({ ...app, instrumentation: fixture.spy.listener }).start();
    expect((await fixture.spy.next("queue.unserved")).advice).toContain(
      `queues: ["${to}","${from}"]`,
    );
    await waitUntilRegistered(fixture);
    expect(await doctor()).toContain(`Add "${from}" to a worker's queues option.`);
    await skipWaits();
    await createWorker({ ...app, queues: [to, from], throughPooler: true }).start();
    await expect.poll(namesWhere("status <> 'done'")).toEqual([]);
  },
);

test("a drain warns too, but not of queues that are served, left out on purpose or another app's", async () => {
  await fixture.pool.query(`
    insert into queue_jobs (queue, name, payload) select unnest('{old, served, pooled, default}'::text[]), 'mail', '"ada"';
    insert into queue_jobs (queue, name, payload) values ('foreign', 'fax', '1');
    update queue_jobs set status = 'running', lease_until = now() + interval '1 hour' where queue = 'pooled';
    insert into queue_workers (id, queues, names, poll_interval_ms) values ('a', '{served}', '{mail}', 1000), ('b', '{old}', '{fax}', 1000)`);
  const queue = mailWith({});
  await createDrain({
    queue,
    db,
    handlers,
    queues: ["urgent"],
    maxDuration: { minutes: 1 },
    instrumentation: fixture.spy.listener,
  }).now();
  expect(fixture.spy.all("queue.unserved")).toMatchObject([{ queue: "old", jobName: "mail" }]);
});

test("doctor reports the jobs of a renamed definition, and earlierNames runs them", async () => {
  await mailWith({}).enqueueNow(db, "mail", "ada");
  await createWorker({
    queue: createQueue({ jobs: { send: define() } }),
    db,
    handlers: { send() {} },
  }).start();
  await waitUntilRegistered(fixture);
  expect(await doctor()).toContain("earlierNames");
  const queue = createQueue({ jobs: { send: define({ earlierNames: ["mail"] }) } });
  await drainJobs({ queue, db, handlers: forEveryJob(queue, () => {}) });
  expect(await namesWhere("status <> 'done'")()).toEqual([]);
});

test("removing the last holdKeyWhenFailed releases the jobs behind a failed one", async () => {
  const queue = mailWith({ orderingKey: key, holdKeyWhenFailed: true });
  for (const _ of [1, 2]) await queue.enqueueNow(db, "mail", "ada");
  await drainJobs({ queue, db, handlers: { mail: () => Promise.reject(new FailJob("No.")) } });
  await createDrain({
    queue: mailWith({ orderingKey: key }),
    db,
    handlers,
    maxDuration: { minutes: 1 },
  }).now();
  expect(await fixture.rows("select status from queue_jobs order by id")).toEqual([
    { status: "failed" },
    { status: "done" },
  ]);
});

test("a worker that outlives a rolled-back perKey limit runs the jobs that have a key", async () => {
  const old = createInternalWorker({ purpose: "app" }, { queue: mailWith({}), db, handlers });
  await using worker = old.worker;
  await worker.start();
  const queue = createQueue({
    jobs: { mail: define({ limitKey: key }) },
    limits: { default: { perKey: { running: 1 } } },
  });
  const canary = createWorker({ queue, db, handlers, instrumentation: [] });
  await canary.start();
  await canary.stop();
  await queue.enqueueNow(db, "mail", "ada");
  old.workload()?.runTasksNow();
  await expect.poll(namesWhere("status <> 'done'")).toEqual([]);
});

test("sharedKeys changes the keys of a tenant's jobs and user schedules", async () => {
  for (const sharedKeys of [false, true]) {
    const queue = createQueue({
      jobs: { mail: define({ sharedKeys }) },
      context: { schema: z.object({ org: z.string() }), tenant: ({ org }) => org },
    });
    const context = { org: "acme" };
    expect(
      await queue.enqueueNow(db, "mail", "ada", { idempotencyKey: "ada", context }),
    ).toMatchObject({ created: true });
    await db.transaction((tx) =>
      queue.schedule(tx, "mail", "ada", { key: "ada", cron: "0 8 * * *", context }),
    );
  }
  expect(await fixture.rows("select from queue_user_schedules")).toHaveLength(2);
});
