// The `drizzle-1.0` entry of the test matrix also runs the shared driver tests on this driver.
import { join } from "node:path";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { type AppDatabase, loadDrizzlePostgres } from "../../support/drivers.js";
import { createEventSpy } from "../../support/events.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const jobs = defineJobs({
  note: defineJob({ payload: z.string(), result: z.string(), idempotencyKey: (text) => text }),
});
const queue = createQueue({ jobs });

describe("the drizzle-orm/postgres driver", () => {
  let database: TestDatabase;
  let open: (connection: object) => AppDatabase;

  beforeAll(async () => {
    const folder = installFixture("test/support/matrix/drizzle-v1");
    open = await loadDrizzlePostgres(join(folder, "node_modules/drizzle-orm"));
    database = await createDatabase();
    await database.pool.query("create table notes (text text)");
  }, 120_000);
  afterAll(() => database.drop());

  function openApp(connection: object = {}) {
    const { db, close } = open({ url: database.url, ...connection });
    onTestFinished(close);
    const handlers = defineHandlers(queue, db, {
      note: ({ payload, commit }) =>
        commit(async (tx) => {
          await tx.execute(sql`insert into notes values (${payload})`);
          return payload;
        }),
    });
    return { queue, db, handlers };
  }

  test("a worker is notified of a new job without polling, even after its sessions were terminated", async () => {
    const app = openApp();
    const spy = createEventSpy();
    const worker = createWorker({
      ...app,
      pollInterval: { minutes: 1 },
      instrumentation: spy.listener,
    });
    await worker.start();
    for (const text of ["first", "second"]) {
      await waitUntil("the worker is waiting for notifications", async () => {
        return (
          (await database.pool.query("select from queue_workers where waiting")).rowCount === 1
        );
      });
      const job = await app.db.transaction((tx) => queue.enqueue(tx, "note", text));
      expect(await queue.waitForJob(app.db, job)).toMatchObject({ status: "done", result: text });
      await database.pool.query(
        `select pg_terminate_backend(pid) from pg_stat_activity
           where datname = current_database() and application_name like 'drizzle-queue%'`,
      );
      await spy.next("connection.restored", ({ role }) => role === "listen");
    }
    await worker.stop();
  });

  test("drains and admin queries work with non-default pool options", async () => {
    const app = openApp({ max: 1, pooler: true, int8: "bigint", temporal: "string" });
    const { id } = await queue.enqueueNow(app.db, "note", "drained");
    expect(await createDrain({ ...app, maxDuration: { seconds: 20 } }).now()).toMatchObject({
      done: 1,
    });
    expect(await createAdmin({ queue }).getJob(app.db, id)).toMatchObject({ id, status: "done" });
    const notes = await database.pool.query("select from notes where text = 'drained'");
    expect(notes.rowCount).toBe(1);
  });
});
