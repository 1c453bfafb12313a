/** Vitest fails the run on an uncaught error or an unhandled rejection, which would end an app. */
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { createGate, openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { createTcpProxy } from "../support/tcp-proxy.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.string() }) } });
const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The pool has no error listener, so only the worker can keep its errors from being thrown. */
function openUnprotectedPool(url: string): AppDatabase {
  const pool = new pg.Pool({ connectionString: url });
  return { db: drizzle({ client: pool }), close: () => pool.end() };
}

const APPS = DRIVERS.map(({ driver, open }) => ({
  driver,
  open: driver === "node-postgres" ? openUnprotectedPool : open,
}));

test.each(APPS)("on $driver a worker outlives the loss of all connections", async ({ open }) => {
  const proxy = await createTcpProxy(fixture.url);
  const app = open(proxy.url);
  onTestFinished(() => app.close().then(() => proxy.close()));
  const gate = createGate();
  const runs: string[] = [];
  await using worker = createWorker({
    queue,
    db: app.db,
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async work({ payload }) {
        runs.push(payload);
        await gate.opened;
      },
    },
  });
  await worker.start();
  // This leaves an idle connection in the app's pool.
  await queue.enqueueNow(app.db, "work", "before");
  await fixture.spy.next("job.started");

  proxy.refuse();
  proxy.cut();
  gate.open();
  await fixture.spy.next("connection.lost");
  await queue.enqueueNow(fixture.db, "work", "during");
  proxy.resume();

  await fixture.spy.next("connection.restored");
  for (const _ of ["before", "during"]) await fixture.spy.next("job.done");
  expect(runs).toEqual(["before", "during"]);
});

test("listeners that throw or reject affect neither jobs nor other listeners", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const throwing = {
    event(): never {
      throw new Error("A broken listener.");
    },
  };
  const rejecting = { event: () => Promise.reject(new Error("A broken listener.")) };
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: [throwing, rejecting, fixture.spy.listener],
    handlers: { work() {} },
  });
  await worker.start();
  const { id } = await queue.enqueueNow(fixture.db, "work", "");
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id, attempt: 1 });
  expect(warn).toHaveBeenCalled();
});
