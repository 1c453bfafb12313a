import { sql } from "drizzle-orm";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { createDatabaseOn, type TestDatabase } from "../support/database.js";
import { createEventSpy } from "../support/events.js";
import { type PostgresServer, startPostgresServer } from "../support/postgres-server.js";
import { waitUntil } from "../support/wait-until.js";

const queue = createQueue({ jobs: defineJobs({ letter: defineJob({ payload: z.void() }) }) });

let server: PostgresServer;
let database: TestDatabase;
let db: NodePgDatabase;
beforeAll(async () => {
  server = await startPostgresServer({ settings: { max_prepared_transactions: "5" } });
  database = await createDatabaseOn(server.url);
  db = drizzle(database.pool);
});
afterAll(async () => {
  await database.drop();
  await server.dispose();
});

/** Enqueues a job and prepares the transaction for a two-phase commit. */
const enqueueAndPrepare = (id: string): Promise<void> =>
  db.transaction(async (tx) => {
    await queue.enqueue(tx, "letter", undefined);
    await tx.execute(sql.raw(`prepare transaction '${id}'`));
  });

async function startWorker(throughPooler: boolean) {
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db,
    throughPooler,
    pollInterval: { milliseconds: 50 },
    instrumentation: spy.listener,
    handlers: { letter: () => undefined },
  });
  await worker.start();
  return { worker, spy };
}

test("PostgreSQL rejects PREPARE TRANSACTION after an enqueue that issued a NOTIFY", async () => {
  const { worker } = await startWorker(false);
  await waitUntil("the worker is waiting for notifications", async () => {
    const { rowCount } = await database.pool.query("select from queue_workers where waiting");
    return rowCount === 1;
  });
  await expect(enqueueAndPrepare("refused")).rejects.toMatchObject({
    cause: { code: "0A000", message: expect.stringContaining("NOTIFY") },
  });
  await worker.stop();
});

test("PREPARE TRANSACTION succeeds if no worker listens, and the job runs after COMMIT PREPARED", async () => {
  const { worker, spy } = await startWorker(true);
  await enqueueAndPrepare("accepted");
  await database.pool.query("commit prepared 'accepted'");
  expect(await spy.next("job.done")).toMatchObject({ jobName: "letter" });
  await worker.stop();
});
