import { drizzle } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  failedJob,
  type PayloadOutput,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, type WorkerSettings } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const charge = z.object({ order: z.string(), cents: z.number().default(100) });
const backoff = { seconds: 0 };
const queue = createQueue({
  jobs: defineJobs({
    charge: defineJob({ payload: charge, maxAttempts: 2, backoff, whenFailed: "chargeFailed" }),
    slow: defineJob({
      payload: charge,
      maxAttempts: 1,
      timeout: { milliseconds: 50 },
      whenFailed: "chargeFailed",
    }),
    chargeFailed: defineJob({
      payload: failedJob(charge),
      queue: "failures",
      priority: 1,
      maxAttempts: 1,
      whenFailed: "alert",
    }),
    alert: defineJob({
      payload: z.object({ id: z.number(), name: z.string() }),
      // The first alert about a job is enough.
      idempotencyKey: ({ name }) => name,
      orderingKey: ({ name }) => name,
    }),
    plain: defineJob({ payload: charge, maxAttempts: 1 }),
  }),
});
type FailedJobPayload = PayloadOutput<(typeof queue.jobs)["chargeFailed"]>;

let fixture: Fixture;
let followUpPayloads: FailedJobPayload[];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
  followUpPayloads = [];
});
afterAll(() => fixture.close());

const fail = (): never => {
  throw Object.assign(new Error("no money"), { code: "E_CARD" });
};
const start = async (
  settings: WorkerSettings = {},
  overrides: { readonly charge?: () => void; readonly chargeFailed?: () => void } = {},
) => {
  followUpPayloads = [];
  const worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    ...settings,
    handlers: {
      charge: fail,
      slow: ({ signal }) =>
        new Promise((resolve) => signal.addEventListener("abort", () => resolve())),
      chargeFailed: ({ payload }) => {
        followUpPayloads.push(payload);
        overrides.chargeFailed?.();
      },
      alert: () => {},
      plain: fail,
      ...(overrides.charge && { charge: overrides.charge }),
    },
  });
  await worker.start();
  return worker;
};
const waitForDone = (name: string) =>
  fixture.spy.next("job.done", ({ jobName }) => jobName === name);
const jobNames = async () =>
  (await fixture.rows<{ name: string }>("select name from queue_jobs order by id")).map(
    ({ name }) => name,
  );

test("enqueues the whenFailed job after the last attempt fails", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "charge", { order: "a" });
  await using _ = await start();
  const enqueued = await fixture.spy.next("job.enqueued");
  expect(enqueued).toMatchObject({ jobName: "chargeFailed", queue: "failures", created: true });
  await waitForDone("chargeFailed");
  expect(followUpPayloads).toEqual([
    {
      id,
      name: "charge",
      steps: [],
      attempts: 2,
      payload: { order: "a", cents: 100 },
      error: { name: "Error", message: "no money", code: "E_CARD" },
    },
  ]);
  expect(await jobNames()).toEqual(["charge", "chargeFailed"]);
  const [row] = await fixture.rows(
    "select priority, max_attempts from queue_jobs order by id desc",
  );
  expect(row).toEqual({ priority: 1, max_attempts: 1 });
});

describe("causes of failure", () => {
  const errorCodes = () => followUpPayloads.map(({ error }) => error.code ?? error.message);

  test("enqueues the whenFailed job after FailJob", async () => {
    await queue.enqueueNow(fixture.db, "charge", { order: "a" });
    const charge = () => {
      throw new FailJob("closed");
    };
    await using _ = await start({}, { charge });
    await waitForDone("chargeFailed");
    expect(errorCodes()).toEqual(["closed"]);
  });

  test("enqueues the whenFailed job after a timeout", async () => {
    await queue.enqueueNow(fixture.db, "slow", { order: "a" });
    await using _ = await start();
    await waitForDone("chargeFailed");
    expect(errorCodes()).toEqual(["ATTEMPT_TIMED_OUT"]);
  });

  test.each([
    ["the worker died during the last attempt", "running", "now() - interval '1 second'"],
    ["a manual update has used up the attempts", "queued", "null"],
  ])(
    "enqueues the whenFailed job of a job found with no attempts left (%s)",
    async (_, status, leaseUntil) => {
      const [row] = await fixture.rows<{ id: string }>(
        `insert into queue_jobs (queue, name, payload, status, attempts, max_attempts, lease_version, locked_by, lease_until)
       values ('default', 'charge', '{"order": "a"}', '${status}', 2, 2, 2, 'host:1:gone', ${leaseUntil}) returning id`,
      );
      await using worker = await start();
      await waitForDone("chargeFailed");
      expect(errorCodes()).toEqual(["LEASE_EXPIRED"]);
      expect(fixture.spy.all("lease.expired")).toMatchObject([{ retried: false }]);
      expect(fixture.spy.all("job.failed")).toHaveLength(1);
      // Only the follow-up ran, and the failed job's error is recorded once.
      expect(fixture.spy.all("job.started")).toHaveLength(1);
      const job = await fixture.job(Number(row?.id));
      expect(job).toMatchObject({ status: "failed", attempts: 2, lockedBy: null });
      expect(job?.errors).toMatchObject([{ code: "LEASE_EXPIRED" }]);
      expect(worker.id).not.toBe("");
    },
  );

  test("enqueues the whenFailed job if no worker can parse the payload for a day", async () => {
    await fixture.rows(
      `insert into queue_jobs (queue, name, payload) values ('default', 'charge', '{"order": 7}')`,
    );
    {
      await using _ = await start();
      await fixture.spy.next("job.released");
    }
    await fixture.rows(
      `update queue_jobs set error_history = jsonb_set(error_history, '{-1,at}', '"2001-01-01T00:00:00Z"')`,
    );
    await using _ = await start();
    await waitForDone("chargeFailed");
    expect(followUpPayloads).toMatchObject([
      { payload: null, error: { code: "STORED_PAYLOAD_INVALID" } },
    ]);
    // The follow-up's row still contains the raw payload.
    const [row] = await fixture.rows(
      "select payload -> 'payload' as stored from queue_jobs where name = 'chargeFailed'",
    );
    expect(row).toEqual({ stored: { order: 7 } });
  });

  test("enqueues the whenFailed job if a trigger prevents marking the job done", async () => {
    await fixture.rows(`
      create function refuse() returns trigger language plpgsql as $$ begin raise exception 'never'; end $$;
      create trigger refuse before update on queue_jobs for each row
        when (new.status = 'done' and new.name = 'charge') execute function refuse()`);
    await queue.enqueueNow(fixture.db, "charge", { order: "a" });
    await using _ = await start({}, { charge: () => {} });
    await waitForDone("chargeFailed");
    await fixture.rows("drop trigger refuse on queue_jobs; drop function refuse");
    expect(errorCodes()).toEqual(["OUTCOME_REFUSED"]);
  });
});

test("enqueues no whenFailed job for a cancelled job or a job without whenFailed", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "charge", { order: "a" });
  await fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [id]);
  await queue.enqueueNow(fixture.db, "plain", { order: "a" });
  await using _ = await start();
  await fixture.spy.next("job.cancelled");
  await fixture.spy.next("job.failed", ({ jobName }) => jobName === "plain");
  expect(await jobNames()).toEqual(["charge", "plain"]);
});

test("enqueues another whenFailed job if the job fails again after a requeue", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "charge", { order: "a" });
  await using _ = await start({ retention: { done: 0 } });
  await waitForDone("chargeFailed");
  await createAdmin({ queue }).requeue(fixture.db, id);
  await waitForDone("chargeFailed");
  expect(followUpPayloads.map((failed) => failed.id)).toEqual([id, id]);
});

test("two workers enqueue exactly 100 whenFailed jobs for 100 failures", async () => {
  const orders = Array.from({ length: 100 }, (_, n) => `order ${n}`);
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      orders.map((order) => ({ name: "charge" as const, payload: { order } })),
    ),
  );
  await using _first = await start({ concurrency: 20 });
  await using _second = await start({ concurrency: 20 });
  for (const _ of orders) await waitForDone("chargeFailed");
  const [row] = await fixture.rows(
    `select count(*)::int as jobs, count(distinct payload -> 'id')::int as failed from queue_jobs where name = 'chargeFailed'`,
  );
  expect(row).toEqual({ jobs: 100, failed: 100 });
});

test("a failed whenFailed job can have its own whenFailed job, with idempotency and ordering keys", async () => {
  const chargeFailed = () => {
    throw new Error("nobody at home");
  };
  await queue.enqueueNow(fixture.db, "charge", { order: "a" });
  await using _ = await start({ pollInterval: { minutes: 1 } }, { chargeFailed });
  const alert = await waitForDone("alert");
  await queue.enqueueNow(fixture.db, "charge", { order: "b" });
  // The idempotency key is taken, so the existing alert job is returned.
  const again = await fixture.spy.next("job.enqueued", ({ created }) => !created);
  expect(again).toMatchObject({ jobId: alert.jobId, jobName: "alert" });
  expect(await jobNames()).toEqual(["charge", "chargeFailed", "alert", "charge", "chargeFailed"]);
  const [row] = await fixture.rows(
    "select idempotency_key, ordering_key, input_hash is not null as has_hash from queue_jobs where name = 'alert'",
  );
  expect(row).toEqual({
    idempotency_key: "chargeFailed",
    ordering_key: "chargeFailed",
    has_hash: true,
  });
});

test("enqueues the whenFailed job even if its schema rejects the payload, so that the failure is not lost", async () => {
  const strict = createQueue({
    jobs: defineJobs({
      plain: defineJob({ payload: charge, maxAttempts: 1, whenFailed: "odd" }),
      odd: defineJob({ payload: z.object({ id: z.number().refine((id) => id < 0) }) }),
    }),
  });
  const { id } = await strict.enqueueNow(fixture.db, "plain", { order: "a" });
  await using _ = createWorker({
    queue: strict,
    db: fixture.db,
    handlers: { plain: fail, odd: () => {} },
    instrumentation: fixture.spy.listener,
  });
  await _.start();
  await fixture.spy.next("job.failed");
  await fixture.spy.next("job.unreadable");
  const [row] = await fixture.rows(
    "select payload -> 'id' as id from queue_jobs where name = 'odd'",
  );
  expect(row).toEqual({ id });
});

test("if the role may not insert the whenFailed job, the worker keeps retrying while other jobs finish", async () => {
  await fixture.rows(`
    create role queue_worker login password 'secret';
    grant all on all tables in schema public to queue_worker`);
  const url = new URL(fixture.url);
  url.username = "queue_worker";
  url.password = "secret";
  const pool = new pg.Pool({ connectionString: url.href });
  const worker = createWorker({
    queue,
    db: drizzle(pool),
    only: ["charge", "plain"],
    handlers: { charge: fail, plain: fail },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  await fixture.rows("revoke insert on queue_jobs from queue_worker");
  const { id } = await queue.enqueueNow(fixture.db, "charge", { order: "a" });
  const denied = await fixture.spy.next("statement.errored", ({ error }) => error.code === "42501");
  expect(denied.statement).toBe("settle");
  await queue.enqueueNow(fixture.db, "plain", { order: "a" });
  await fixture.spy.next("job.failed", ({ jobName }) => jobName === "plain");
  expect(await fixture.job(id)).toMatchObject({ status: "running" });
  await fixture.rows("grant insert on queue_jobs to queue_worker");
  await fixture.spy.next("job.failed", ({ jobName }) => jobName === "charge");
  expect(await jobNames()).toEqual(["charge", "plain", "chargeFailed"]);
  await worker.stop();
  await pool.end();
  await fixture.rows("drop owned by queue_worker; drop role queue_worker");
});
