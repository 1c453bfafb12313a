import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { dropRoles, uniqueRole } from "../support/roles.js";
import { waitUntil } from "../support/wait-until.js";
import { type GrantedFeature, narrowGrantsSql } from "./narrow-grants.js";

const payload = z.object({ n: z.number() });
const jobs = defineJobs({
  plain: defineJob({ payload }),
  keyed: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }),
  ordered: defineJob({ payload, orderingKey: () => "one" }),
  both: defineJob({ payload, idempotencyKey: ({ n }) => `${n}`, orderingKey: () => "both" }),
});

const WORKER = uniqueRole("app_worker");
const WEB = uniqueRole("app_web");

let database: TestDatabase;
const pools: pg.Pool[] = [];

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query(`
    create role ${WORKER} login password 'secret'; ${narrowGrantsSql(WORKER, "worker")}
    create role ${WEB} login password 'secret'; ${narrowGrantsSql(WEB, "enqueue")}`);
});

afterAll(async () => {
  await Promise.all(pools.map((pool) => pool.end()));
  await database.drop();
  await dropRoles(WORKER, WEB);
});

const grantWeb = (...features: readonly GrantedFeature[]) =>
  database.pool.query(narrowGrantsSql(WEB, ...features));

function connectAs(username: string) {
  const url = Object.assign(new URL(database.url), { username, password: "secret" });
  const pool = new pg.Pool({ connectionString: url.href, max: 4 });
  pools.push(pool);
  return drizzle(pool);
}

test("the enqueue-only role can enqueue, but cannot read payloads or modify jobs", async () => {
  const db = connectAs(WEB);
  const queue = createQueue({ jobs });
  await db.transaction(async (tx) => {
    expect(await queue.enqueue(tx, "plain", { n: 1 })).toMatchObject({ created: true });
    const delayed = await queue.enqueue(tx, "plain", { n: 1 }, { delay: { minutes: 1 } });
    expect(delayed).toMatchObject({ created: true, status: "queued" });
    const first = await queue.enqueue(tx, "keyed", { n: 1 });
    expect(await queue.enqueue(tx, "keyed", { n: 1 })).toMatchObject({ id: first.id });
    const many = [1, 2, 3].map((n) => ({ name: "keyed" as const, payload: { n } }));
    expect(await queue.enqueueMany(tx, many)).toHaveLength(3);
    const ordered = [1, 2].map((n) => ({ name: "ordered" as const, payload: { n } }));
    expect(await queue.enqueueMany(tx, ordered)).toHaveLength(2);
    expect(await queue.enqueue(tx, "ordered", { n: 3 })).toMatchObject({ created: true });
  });
  await queue.enqueueNow(db, "keyed", { n: 9 }, { runAt: new Date(Date.now() + 60_000) });
  for (const forbidden of [
    "select payload from queue_jobs",
    "select last_error from queue_jobs",
    "update queue_jobs set priority = 0",
    "delete from queue_jobs",
    "insert into queue_processed_keys (name, idempotency_key, job_id) values ('keyed', 'key 7', 7)",
  ]) {
    await expect(db.$client.query(forbidden), forbidden).rejects.toMatchObject({ code: "42501" });
  }
});

test("a tenant role that inherits the enqueue-only role can enqueue but cannot read payloads", async () => {
  const db = drizzle(database.pool);
  const tenant = uniqueRole("tenant");
  const transaction = db.transaction(async (tx) => {
    await tx.execute(`create role ${tenant}; grant ${WEB} to ${tenant}`);
    await tx.execute(`set local role ${tenant}`);
    const job = await createQueue({ jobs }).enqueue(tx, "keyed", { n: 100 });
    expect(job.created).toBe(true);
    await tx.execute("select payload from queue_jobs");
  });
  await expect(transaction).rejects.toMatchObject({
    query: "select payload from queue_jobs",
    cause: { code: "42501" },
  });
});

test("extra grants let the enqueue-only role debounce jobs", async () => {
  const db = connectAs(WEB);
  const debounce = { delay: { seconds: 0 }, maxDelay: { seconds: 0 } };
  const index = defineJob({ payload, orderingKey: () => "index", debounce });
  const queue = createQueue({ jobs: defineJobs({ index }) });
  await expect(queue.enqueueNow(db, "index", { n: 1 })).rejects.toMatchObject({
    cause: { code: "42501" },
  });
  await grantWeb("debounce");
  expect(await queue.enqueueNow(db, "index", { n: 1 })).toMatchObject({ created: true });
  expect(await queue.enqueueNow(db, "index", { n: 2 })).toMatchObject({ created: false });
});

test("the enqueue-only role can enqueue tenant jobs, and debounce them with the extra grants", async () => {
  const db = connectAs(WEB);
  const index = defineJob({
    payload,
    orderingKey: () => "index",
    debounce: { delay: { seconds: 0 }, maxDelay: { seconds: 0 } },
  });
  const queue = createQueue({
    jobs: { index, plain: defineJob({ payload }) },
    context: { schema: z.string(), tenant: (org) => org, current: () => "acme" },
  });
  expect(await queue.enqueueNow(db, "plain", { n: 1 })).toMatchObject({ created: true });
  await grantWeb("debounce", "debounceAsTenant");
  for (const created of [true, false])
    expect(await queue.enqueueNow(db, "index", { n: 1 })).toMatchObject({ created });
});

test("extra grants let the enqueue-only role use keepKey and cancelsRunning", async () => {
  const db = connectAs(WEB);
  const sync = defineJob({ payload, idempotencyKey: () => "sync", keepKey: "while open" });
  const debounce = { cancelsRunning: true } as const;
  const answer = defineJob({ payload, orderingKey: () => "index", debounce });
  const queue = createQueue({ jobs: defineJobs({ sync, answer }) });
  await expect(queue.enqueueNow(db, "sync", { n: 1 })).rejects.toThrow("freed_key");
  await grantWeb("debounce", "keepKey", "restart");
  expect(await queue.enqueueNow(db, "sync", { n: 1 })).toMatchObject({ created: true });
  expect(await queue.enqueueNow(db, "answer", { n: 1 })).toMatchObject({ created: true });
});

test("extra grants let the enqueue-only role call waitForJob", async () => {
  const db = connectAs(WEB);
  const queue = createQueue({ jobs });
  const job = await queue.enqueueNow(db, "keyed", { n: 77 }, { delay: { minutes: 1 } });
  await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ cause: { code: "42501" } });
  await grantWeb("wait");
  expect(await queue.waitForJob(db, job, { timeout: { milliseconds: 200 } })).toBeUndefined();
  await database.pool.query("delete from queue_jobs where id = $1", [job.id]);
  await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ code: "JOB_DELETED" });
});

test("extra grants let the enqueue-only role watch the progress of child jobs", async () => {
  await grantWeb("wait", "followChildren");
  const { rows } = await database.pool.query(`
    with parent as (
      insert into queue_jobs (queue, name, payload, lease_version, available_at)
      values ('other', 'plain', '{}', 1, 'infinity') returning id
    )
    insert into queue_steps (job_id, kind, name, children)
    select id, 'jobs', 'gone', '{"name": "plain", "count": 1, "ids": "{0}"}' from parent returning job_id::int`);
  const { body } = await createQueue({ jobs }).watch(connectAs(WEB), rows[0].job_id).toResponse();
  let received = "";
  for await (const part of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    received += part;
    if (received.includes("data:")) break;
  }
  await database.pool.query(
    "delete from queue_steps; delete from queue_jobs where queue = 'other'",
  );
  expect(received).toContain('"progress":{"done":1,"of":1}');
});

test("the enqueue-only role can run concurrent enqueueMany calls that share an idempotency key", async () => {
  const db = connectAs(WEB);
  const queue = createQueue({ jobs });
  const batch = (...numbers: readonly number[]) =>
    numbers.map((n) => ({ name: "both" as const, payload: { n } }));
  const { answer } = await db.transaction(async (tx) => {
    await queue.enqueueMany(tx, batch(2));
    const concurrentEnqueue = db.transaction((other) => queue.enqueueMany(other, batch(1, 2, 3)));
    await waitUntil("the second enqueueMany waits for this transaction", async () => {
      const { rows } = await database.pool.query(
        "select from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'",
      );
      return rows.length === 1;
    });
    return { answer: concurrentEnqueue };
  });
  expect((await answer).map(({ created }) => created)).toEqual([true, false, true]);
});

test.each([{ done: "keep" }, { done: 0 }] as const)(
  "the worker role can run and complete jobs when retention.done is $done",
  async (retention) => {
    const db = connectAs(WORKER);
    const spy = createEventSpy();
    const queue = createQueue({ jobs });
    const worker = createWorker({
      queue,
      db,
      retention,
      instrumentation: spy.listener,
      handlers: {
        plain: async ({ commit, payload: { n }, job }) => {
          if (n === 100 && job.attempt === 1) throw new Error("once");
          await commit(async (tx) => {
            await queue.enqueue(tx, "keyed", { n: n + (retention.done === 0 ? 5_000 : 1_000) });
          });
        },
        keyed: () => undefined,
        ordered: () => undefined,
        both: () => undefined,
      },
    });
    await worker.start();
    await db.transaction((tx) => queue.enqueue(tx, "plain", { n: 100 }));
    await spy.next("attempt.errored");
    await db.transaction((tx) => queue.enqueue(tx, "plain", { n: 200 }));
    await spy.next("job.done", ({ jobName }) => jobName === "plain");
    const follow = (event: { jobName: string; jobId: number }) => event.jobName === "keyed";
    await spy.next("job.done", follow);
    for (const n of [1, 2, 3]) await db.transaction((tx) => queue.enqueue(tx, "ordered", { n }));
    for (let done = 0; done < 3; done += 1)
      await spy.next("job.done", ({ jobName }) => jobName === "ordered");
    await worker.stop({ gracePeriod: { seconds: 1 } });
    expect(spy.all("statement.errored")).toEqual([]);
  },
);

test("the worker role runs durable functions, and an extra grant lets the app send them messages", async () => {
  const durable = createQueue({
    jobs: defineJobs({ ask: defineJob({ payload }), plain: defineJob({ payload }) }),
    messages: { answered: payload },
  });
  const web = connectAs(WEB);
  const send = () => web.transaction((tx) => durable.send(tx, "answered", "one", { n: 7 }));
  await expect(send()).rejects.toMatchObject({ cause: { code: "42501" } });
  await grantWeb("send");

  const spy = createEventSpy();
  const worker = createWorker({
    queue: durable,
    db: connectAs(WORKER),
    instrumentation: spy.listener,
    handlers: {
      ask: async ({ step, commit }) => {
        await step.commit("before", () => undefined);
        await step.sleep("a little", { seconds: 0.01 });
        const { n } = await step.waitFor("answered", "one");
        await step.job("plain", { n });
        await commit(() => undefined);
      },
      plain: () => undefined,
    },
  });
  await worker.start();
  await durable.enqueueNow(web, "ask", { n: 1 });
  await spy.next("job.waits", ({ dueInMs }) => dueInMs === null);
  await send();
  await spy.next("job.done", ({ jobName }) => jobName === "ask");
  await worker.stop();
  expect(spy.all("statement.errored")).toEqual([]);
});

test("extra grants let the app send idempotent messages to subscribers", async () => {
  const outbox = createQueue({
    jobs: defineJobs({ note: defineJob({ payload, on: "noted", orderingKey: () => "notes" }) }),
    messages: { noted: payload },
  });
  const web = connectAs(WEB);
  const send = () =>
    web.transaction((tx) => outbox.send(tx, "noted", "one", { n: 1 }, { idempotencyKey: "a" }));
  await expect(send()).rejects.toThrow("grant select (name, idempotency_key, input_hash) on");
  await grantWeb("send", "sendOnce");
  expect([await send(), await send()]).toEqual([{ created: true }, { created: false }]);
  await database.pool.query("delete from queue_jobs where name = 'note'");
});
