import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, inject, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";
import { codeBlocks, readPage } from "./pages.js";

const payload = z.object({ n: z.number() });
const jobs = defineJobs({
  plain: defineJob({ payload }),
  keyed: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }),
  ordered: defineJob({ payload, orderingKey: () => "one" }),
  both: defineJob({ payload, idempotencyKey: ({ n }) => `${n}`, orderingKey: () => "both" }),
});

/** Roles are cluster-wide, so each test run needs unique role names. */
const suffix = crypto.randomUUID().slice(0, 8);
const roles = ["app_worker", "app_web"] as const;
const withUniqueRoleNames = (sql: string): string =>
  sql.replaceAll(/\bapp_(worker|web)\b/g, (role) => `${role}_${suffix}`);

const schemaPage = readPage("docs/schema.md");
const sqlBlocks = codeBlocks(schemaPage).filter(({ language }) => language === "sql");
const createsRole = ({ code }: { readonly code: string }): boolean =>
  code.startsWith("create role");
/** Split into single statements, because a multi-statement query returns an array of results. */
const statements = sqlBlocks
  .filter((block) => !createsRole(block))
  .flatMap(({ code }) => code.replaceAll(/^--.*\n/gm, "").split(/;\s*/))
  .filter((statement) => statement !== "");

let database: TestDatabase;
const pools: pg.Pool[] = [];

beforeAll(async () => {
  database = await createDatabase();
  for (const { code } of sqlBlocks.filter(createsRole))
    await database.pool.query(withUniqueRoleNames(code));
  for (const role of roles) {
    await database.pool.query(`alter role ${withUniqueRoleNames(role)} password 'secret'`);
  }
});

afterAll(async () => {
  await Promise.all(pools.map((pool) => pool.end()));
  await database.drop();
  // Dropping the database removed the grants. DROP OWNED could race with the server's catalog
  // updates.
  const server = new pg.Client({ connectionString: inject("databaseUrl") });
  await server.connect();
  await server.query(`drop role ${roles.map(withUniqueRoleNames).join(", ")}`);
  await server.end();
});

function connectAs(role: (typeof roles)[number]) {
  const url = new URL(database.url);
  url.username = withUniqueRoleNames(role);
  url.password = "secret";
  const pool = new pg.Pool({ connectionString: url.href, max: 4 });
  pools.push(pool);
  return drizzle(pool);
}

describe("the roles of docs/schema.md", () => {
  test("the enqueue-only role can enqueue, but cannot read payloads or modify jobs", async () => {
    const db = connectAs("app_web");
    const queue = createQueue({ jobs });
    await db.transaction(async (tx) => {
      expect(await queue.enqueue(tx, "plain", { n: 1 })).toMatchObject({ created: true });
      const delayed = await queue.enqueue(tx, "plain", { n: 1 }, { delayMs: 60_000 });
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
    const tenant = `tenant_${suffix}`;
    const transaction = db.transaction(async (tx) => {
      await tx.execute(
        `create role ${tenant}; grant ${withUniqueRoleNames("app_web")} to ${tenant}`,
      );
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

  test("the documented extra grants let the enqueue-only role debounce jobs", async () => {
    const db = connectAs("app_web");
    const debounce = { delay: { seconds: 0 }, maxDelay: { seconds: 0 } };
    const index = defineJob({ payload, orderingKey: () => "index", debounce });
    const queue = createQueue({ jobs: defineJobs({ index }) });
    await expect(queue.enqueueNow(db, "index", { n: 1 })).rejects.toMatchObject({
      cause: { code: "42501" },
    });
    const [grant = ""] = /(?<=`)grant select \(created_at[^`]*/.exec(schemaPage.text) ?? [];
    await database.pool.query(withUniqueRoleNames(grant));
    expect(await queue.enqueueNow(db, "index", { n: 1 })).toMatchObject({ created: true });
    expect(await queue.enqueueNow(db, "index", { n: 2 })).toMatchObject({ created: false });
  });

  test("the enqueue-only role can enqueue tenant jobs, and debounce them with the extra grants", async () => {
    const db = connectAs("app_web");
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
    const rows = schemaPage.text
      .split("\n")
      .filter((row) => /^\| debounces .*a (context|tenant)/.test(row));
    for (const [grant] of rows.join().matchAll(/update \([^)]*\)/g))
      await database.pool.query(withUniqueRoleNames(`grant ${grant} on queue_jobs to app_web`));
    for (const created of [true, false])
      expect(await queue.enqueueNow(db, "index", { n: 1 })).toMatchObject({ created });
  });

  test("the documented extra grants let the enqueue-only role use keepKey and cancelsRunning", async () => {
    const db = connectAs("app_web");
    const sync = defineJob({ payload, idempotencyKey: () => "sync", keepKey: "while open" });
    const debounce = { cancelsRunning: true } as const;
    const answer = defineJob({ payload, orderingKey: () => "index", debounce });
    const queue = createQueue({ jobs: defineJobs({ sync, answer }) });
    await expect(queue.enqueueNow(db, "sync", { n: 1 })).rejects.toThrow("freed_key");
    const grants = /(?<=`)grant select \((created_at|keep_key_ms|id, processed_at)[^`]*/g;
    for (const [grant] of schemaPage.text.matchAll(grants))
      await database.pool.query(withUniqueRoleNames(grant));
    expect(await queue.enqueueNow(db, "sync", { n: 1 })).toMatchObject({ created: true });
    expect(await queue.enqueueNow(db, "answer", { n: 1 })).toMatchObject({ created: true });
  });

  test("the documented extra grants let the enqueue-only role call waitForJob", async () => {
    const db = connectAs("app_web");
    const queue = createQueue({ jobs });
    const job = await queue.enqueueNow(db, "keyed", { n: 77 }, { delayMs: 60_000 });
    await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ cause: { code: "42501" } });
    const grants =
      /(?<=`)grant select \(started_at[^|]*/.exec(schemaPage.text)?.[0].split("`") ?? [];
    for (const grant of grants.filter((part) => part.startsWith("grant")))
      await database.pool.query(withUniqueRoleNames(grant));
    expect(await queue.waitForJob(db, job, { timeoutMs: 200 })).toBeUndefined();
    // Roles set up for 0.2.0 cannot read `created_at`, and must keep working.
    await database.pool.query(
      withUniqueRoleNames("revoke select (created_at) on queue_jobs from app_web"),
    );
    expect(await createQueue({ jobs }).waitForJob(db, job, { timeoutMs: 200 })).toBeUndefined();
    await database.pool.query(
      withUniqueRoleNames("grant select (created_at) on queue_jobs to app_web"),
    );
    await database.pool.query("delete from queue_jobs where id = $1", [job.id]);
    await expect(queue.waitForJob(db, job)).rejects.toMatchObject({ code: "JOB_DELETED" });
  });

  test("the documented extra grants let the enqueue-only role watch the progress of child jobs", async () => {
    const grants = /(?<=`)grant select \((started_at|parent_id|id, job_id)[^`]*/g;
    for (const [grant] of schemaPage.text.matchAll(grants))
      await database.pool.query(withUniqueRoleNames(grant));
    const { rows } = await database.pool.query(`
      with parent as (
        insert into queue_jobs (queue, name, payload, lease_version, available_at)
        values ('other', 'plain', '{}', 1, 'infinity') returning id
      )
      insert into queue_steps (job_id, kind, name, children)
      select id, 'jobs', 'gone', '{"name": "plain", "count": 1, "ids": "{0}"}' from parent returning job_id::int`);
    const { body } = await createQueue({ jobs })
      .watch(connectAs("app_web"), rows[0].job_id)
      .toResponse();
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
    const db = connectAs("app_web");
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
    "the documented worker role can run and complete jobs when retention.done is $done",
    async (retention) => {
      const db = connectAs("app_worker");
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
      await worker.stop({ gracePeriodMs: 1_000 });
      expect(spy.all("statement.errored")).toEqual([]);
    },
  );

  test("the worker role runs durable functions, and an extra grant lets the app send them messages", async () => {
    const durable = createQueue({
      jobs: defineJobs({ ask: defineJob({ payload }), plain: defineJob({ payload }) }),
      messages: { answered: payload },
    });
    const web = connectAs("app_web");
    const send = () => web.transaction((tx) => durable.send(tx, "answered", "one", { n: 7 }));
    await expect(send()).rejects.toMatchObject({ cause: { code: "42501" } });
    const [grant = ""] =
      /(?<=`)grant insert, select \(id\) on queue_messages[^`]*/.exec(schemaPage.text) ?? [];
    await database.pool.query(withUniqueRoleNames(grant));

    const spy = createEventSpy();
    const worker = createWorker({
      queue: durable,
      db: connectAs("app_worker"),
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

  test("the documented extra grants let the app send idempotent messages to subscribers", async () => {
    const outbox = createQueue({
      jobs: defineJobs({ note: defineJob({ payload, on: "noted", orderingKey: () => "notes" }) }),
      messages: { noted: payload },
    });
    const web = connectAs("app_web");
    const send = () =>
      web.transaction((tx) => outbox.send(tx, "noted", "one", { n: 1 }, { idempotencyKey: "a" }));
    await expect(send()).rejects.toThrow("grant select (name, idempotency_key, input_hash) on");
    for (const [grant] of schemaPage.text.matchAll(/(?<=`)grant [^`]*\) on queue_messages[^`]*/g))
      await database.pool.query(withUniqueRoleNames(grant));
    expect([await send(), await send()]).toEqual([{ created: true }, { created: false }]);
    await database.pool.query("delete from queue_jobs where name = 'note'");
  });
});

describe("the statements of docs/schema.md", () => {
  test("every documented SQL statement runs without errors", async () => {
    expect(statements.length).toBeGreaterThan(10);
    for (const statement of statements) {
      const answer = await database.pool.query(statement).catch((error: unknown) => error);
      expect(answer, statement).toMatchObject({
        command: statement.slice(0, 6).toUpperCase(),
        rowCount: expect.any(Number),
      });
    }
  });

  test("the query for blocked ordering keys shows the blocking job's due time", async () => {
    await database.pool.query(
      `insert into queue_jobs (queue, name, payload, ordering_key, blockers, available_at)
       select 'held', 'plain', '{"n":1}', 'a', n, now() from generate_series(0, 1) as n`,
    );
    const blockedKeysQuery = statements.find((statement) =>
      statement.startsWith("select head.queue"),
    );
    const { rows } = await database.pool.query<{ queue: string; due_at: Date }>(
      blockedKeysQuery ?? "",
    );
    const blockingJob = rows.find(({ queue }) => queue === "held");
    expect(Math.abs(Number(blockingJob?.due_at) - Date.now())).toBeLessThan(60_000);
  });

  test("the manual cancel and requeue statements update the given job", async () => {
    const findManualStatement = (start: string): string =>
      (statements.find((statement) => statement.startsWith(start)) ?? "").replaceAll(
        "id = 1",
        "id = $1",
      );
    const insert = async (columns: string, values: string): Promise<number> => {
      const { rows } = await database.pool.query<{ id: string }>(
        `insert into queue_jobs (queue, name, payload, ${columns})
         values ('elsewhere', 'plain', '{"n":1}', ${values}) returning id`,
      );
      return Number(rows[0]?.id);
    };
    const row = async (id: number) => {
      const { rows } = await database.pool.query("select * from queue_jobs where id = $1", [id]);
      return rows[0] as Record<string, unknown> | undefined;
    };

    const waiting = await insert("start_by", "now()");
    await database.pool.query(findManualStatement("update queue_jobs set status = 'cancelled'"), [
      waiting,
    ]);
    expect(await row(waiting)).toMatchObject({ status: "cancelled", outcome: "cancelled" });

    await database.pool.query(findManualStatement("update queue_jobs set status = 'queued'"), [
      waiting,
    ]);
    expect(await row(waiting)).toMatchObject({
      status: "queued",
      outcome: null,
      attempts: 0,
      start_by: null,
    });

    const running = await insert("status, lease_until", "'running', now() + interval '1 minute'");
    await database.pool.query(findManualStatement("update queue_jobs set cancel_requested_at"), [
      running,
    ]);
    expect(await row(running)).toMatchObject({ cancel_requested_at: expect.any(Date) });
  });
});

test("a job's earlier attempt cannot complete it after a manual SQL requeue", async () => {
  const requeue = statements.find((statement) =>
    statement.startsWith("update queue_jobs set status = 'queued'"),
  );
  // Jobs left over from earlier tests would occupy one of the worker's two slots.
  await database.pool.query("delete from queue_jobs");
  const spy = createEventSpy();
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const finishHandlers: (() => void)[] = [];
  const worker = createWorker({
    queue,
    db: drizzle(database.pool),
    only: ["keyed"],
    concurrency: 2,
    pollIntervalMs: 20,
    handlers: { keyed: () => new Promise<void>((resolve) => void finishHandlers.push(resolve)) },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(drizzle(database.pool), "keyed", { n: 4_711 });
  await spy.next("job.started", ({ jobId }) => jobId === id);
  await database.pool.query(
    `update queue_jobs set status = 'failed', outcome = 'failed', finished_at = now(), lease_until = null,
       last_error = 'Error: first life', error_history = '[{"attempt": 1}]' where id = $1`,
    [id],
  );
  await database.pool.query((requeue ?? "").replaceAll("id = 1", "id = $1"), [id]);
  await spy.next("job.started", ({ jobId }) => jobId === id);

  const row = async () => {
    const { rows } = await database.pool.query(
      "select status, attempts, lease_version, last_error, idempotency_key from queue_jobs where id = $1",
      [id],
    );
    return rows[0] as unknown;
  };
  const second = {
    status: "running",
    attempts: 1,
    lease_version: 2,
    last_error: "Error: first life",
    idempotency_key: "key 4711",
  };
  expect(await row()).toEqual(second);
  finishHandlers[0]?.();
  expect(await spy.next("lease.lost")).toMatchObject({ jobId: id, leaseVersion: 1 });
  expect(await row()).toEqual(second);
  finishHandlers[1]?.();
  expect(await spy.next("job.done")).toMatchObject({ jobId: id, leaseVersion: 2 });
  expect(await row()).toEqual({ ...second, status: "done" });
  await worker.stop();
});
