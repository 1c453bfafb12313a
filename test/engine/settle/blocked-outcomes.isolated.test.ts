import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import type pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload: z.object({}) }),
    keyed: defineJob({ payload: z.object({ key: z.string() }), idempotencyKey: ({ key }) => key }),
  }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const startWorker = async () => {
  const worker = createWorker({
    queue,
    db: fixture.db,
    retention: { done: 0 },
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: { plain: () => undefined, keyed: () => undefined },
  });
  await worker.start();
  return worker;
};

/**
 * Runs a locking query in another session's transaction, and returns a function that releases the
 * lock.
 */
async function acquireLock(sql: string, values: unknown[]): Promise<() => Promise<void>> {
  const client: pg.PoolClient = await fixture.pool.connect();
  await client.query("begin");
  await client.query(sql, values);
  return async () => {
    await client.query("rollback");
    client.release();
  };
}

const doneJobIds = () => fixture.spy.all("job.done").map(({ jobId }) => jobId);

test("keeps claiming and settling other jobs while a row lock blocks one job's cascading delete", async () => {
  await fixture.rows(
    "create table children (id int primary key, job_id bigint references queue_jobs on delete cascade)",
  );
  const jobs = await fixture.db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 20 }, () => ({ name: "plain" as const, payload: {} })),
    ),
  );
  const blockedId = jobs[7]?.id ?? 0;
  await fixture.rows("insert into children values (1, $1)", [blockedId]);
  const releaseLock = await acquireLock("select from children where id = 1 for update", []);
  await using _ = await startWorker();
  await waitUntil("the other jobs are done", () => doneJobIds().length === 19);
  await queue.enqueueNow(fixture.db, "plain", {});
  await waitUntil("a newly enqueued job is done", () => doneJobIds().length === 20);
  expect(doneJobIds()).not.toContain(blockedId);
  expect(await fixture.job(blockedId)).toMatchObject({ status: "running" });
  expect(fixture.spy.all("statement.errored")).toMatchObject([
    { statement: "settle", error: { code: "55P03" } },
  ]);
  await releaseLock();
  await waitUntil("the blocked job is done", () => doneJobIds().includes(blockedId));
  expect(await fixture.rows("select id from queue_jobs")).toEqual([]);
  expect(fixture.spy.all("lease.lost")).toEqual([]);
  await fixture.rows("drop table children");
});

test("a locked idempotency key row delays only its own job", async () => {
  await fixture.rows(
    "insert into queue_processed_keys (name, idempotency_key, job_id, expires_at) values ('keyed', 'a', 1, now() + interval '1 second')",
  );
  await waitUntil("the key has expired", async () => {
    const [row] = await fixture.rows("select from queue_processed_keys where expires_at <= now()");
    return row !== undefined;
  });
  const releaseLock = await acquireLock(
    "select from queue_processed_keys where idempotency_key = 'a' for update",
    [],
  );
  const { id } = await queue.enqueueNow(fixture.db, "keyed", { key: "a" });
  await queue.enqueueNow(fixture.db, "keyed", { key: "b" });
  await using _ = await startWorker();
  await waitUntil("the job with the unlocked key is done", () => doneJobIds().length === 1);
  expect(doneJobIds()).not.toContain(id);
  await releaseLock();
  await waitUntil("both jobs are done", () => doneJobIds().length === 2);
});

test("a trigger that raises a custom SQLSTATE fails only the affected job", async () => {
  await fixture.rows(
    `create function refuse() returns trigger language plpgsql as
     $$ begin if old.payload ? 'bad' then raise 'no' using errcode = 'QX001'; end if; return old; end $$`,
  );
  await fixture.rows(
    "create trigger refuse before delete on queue_jobs for each row execute function refuse()",
  );
  const ids = await fixture.rows<{ id: string }>(
    `insert into queue_jobs (queue, name, payload) select 'default', 'plain', case n when 4 then '{"bad":1}' else '{}' end::jsonb
     from generate_series(1, 9) as n returning id`,
  );
  await using _ = await startWorker();
  await waitUntil("the other jobs are done", () => doneJobIds().length === 8);
  await waitUntil("the rejected job has failed", () => fixture.spy.all("job.failed").length === 1);
  expect(await fixture.job(Number(ids[3]?.id))).toMatchObject({
    status: "failed",
    lastError: expect.stringContaining("QX001") as string,
  });
  await fixture.rows("drop function refuse cascade");
});
