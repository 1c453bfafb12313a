import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import type pg from "pg";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { createEventSpy, type EventSpy } from "../support/events.js";
import { waitUntil } from "../support/wait-until.js";

/**
 * An app table has a foreign key to the jobs table. Inserting into it takes a FOR KEY SHARE lock on
 * the job's row until the app's transaction ends.
 */
const jobs = defineJobs({
  note: defineJob({ payload: z.object({ n: z.number() }), lease: { seconds: 3 } }),
});

let database: TestDatabase;
let db: ReturnType<typeof drizzle>;
let spy: EventSpy;
let queue: ReturnType<typeof createQueue<typeof jobs>>;
let worker: Worker | undefined;
let appClient: pg.PoolClient;

beforeEach(async () => {
  database = await createDatabase();
  db = drizzle(database.pool);
  spy = createEventSpy();
  queue = createQueue({ jobs, instrumentation: spy.listener });
  await database.pool.query(
    "create table notes (job_id bigint not null references queue_jobs (id))",
  );
  appClient = await database.pool.connect();
});

afterEach(async () => {
  await worker?.stop({ gracePeriod: { seconds: 0 } });
  appClient.release(true);
  await database.drop();
});

async function insertUncommittedReference(jobId: number): Promise<void> {
  await appClient.query("begin");
  await appClient.query("insert into notes (job_id) values ($1)", [jobId]);
}

async function getStatus(jobId: number): Promise<string | undefined> {
  const sql = "select status from queue_jobs where id = $1";
  const { rows } = await database.pool.query<{ status: string }>(sql, [jobId]);
  return rows[0]?.status;
}

describe("uncommitted foreign key references to a job", () => {
  test("claims, renews and completes a job despite a foreign key lock on its row", async () => {
    let finish = (): void => undefined;
    const finished = new Promise<void>((resolve) => {
      finish = resolve;
    });
    worker = createWorker({ queue, db, handlers: { note: () => finished } });
    const { id } = await queue.enqueueNow(db, "note", { n: 1 });
    await insertUncommittedReference(id);
    await worker.start();
    await spy.next("job.started");
    // Three renewals span a whole lease, so the lease would have expired without them.
    for (let renewal = 1; renewal <= 3; renewal += 1) {
      expect(await spy.next("leases.renewed")).toMatchObject({ count: 1, busy: 0 });
    }
    finish();
    expect(await spy.next("job.done")).toMatchObject({ jobId: id, attempt: 1 });
    expect(await getStatus(id)).toBe("done");
    expect(spy.all("lease.lost")).toEqual([]);
  });

  test("a foreign key lock delays the deletion of only the referenced job", async () => {
    worker = createWorker({
      queue,
      db,
      retention: { done: 0 },
      handlers: { note: () => undefined },
    });
    const many = Array.from({ length: 100 }, (_, n) => ({ name: "note" as const, payload: { n } }));
    const ids = (await db.transaction((tx) => queue.enqueueMany(tx, many))).map(({ id }) => id);
    const referencedId = ids[50] ?? -1;
    await insertUncommittedReference(referencedId);
    await worker.start();
    await waitUntil("the other 99 jobs are deleted", () => spy.all("job.done").length === 99);
    expect(await getStatus(referencedId)).toBe("running");
    const { rows } = await database.pool.query<{ id: string }>("select id from queue_jobs");
    expect(rows.map(({ id }) => Number(id))).toEqual([referencedId]);

    await appClient.query("commit");
    // The committed reference prevents deletion, so the job is marked as done instead.
    expect(await spy.next("job.done", ({ jobId }) => jobId === referencedId)).toMatchObject({
      attempt: 1,
    });
    expect(await getStatus(referencedId)).toBe("done");
  });

  test("deletes the completed job once the referencing transaction rolls back", async () => {
    worker = createWorker({
      queue,
      db,
      retention: { done: 0 },
      handlers: { note: () => undefined },
    });
    const { id } = await queue.enqueueNow(db, "note", { n: 1 });
    await insertUncommittedReference(id);
    await worker.start();
    // The worker keeps renewing the lease while the deletion is blocked.
    await spy.next("leases.renewed");
    expect(await getStatus(id)).toBe("running");
    await appClient.query("rollback");
    expect(await spy.next("job.done")).toMatchObject({ jobId: id, attempt: 1 });
    expect(await getStatus(id)).toBeUndefined();
  });
});
