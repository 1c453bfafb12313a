import { once } from "node:events";
import { afterEach, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import { createGate } from "../support/fixture.js";
import { createReleasedTables, type ReleasedTables, upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, PREVIOUS_VERSION, type Release } from "./releases.js";

const previous = await importRelease(PREVIOUS_VERSION);

let database: ReleasedTables;
beforeEach(async () => {
  database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
});
afterEach(() => database.drop());

const createApp = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: {
      sync: defineJob({ payload: z.string(), idempotencyKey: () => "ada", keepKey: "while open" }),
    },
  });

test.for([
  ["the source", currentRelease],
  ["the previous release", previous],
] as const)(
  "the source restarts a job that the previous release enqueued, and that %s runs",
  async ([, release]) => {
    const { db } = database;
    const [spy, started] = [createEventSpy(), createGate()];
    const startWorker = async (of: Release) => {
      const worker = of.worker.createWorker({
        queue: createApp(of),
        db,
        instrumentation: spy.listener,
        handlers: {
          async sync({ payload, signal }) {
            if (payload !== "old") return;
            started.open();
            await once(signal, "abort");
          },
        },
      });
      await worker.start();
      return worker;
    };
    const old = await createApp(previous).enqueueNow(db, "sync", "old");
    const first = await startWorker(release);
    await started.opened;
    const queue = createApp(currentRelease);
    const next = await db.transaction(async (tx) => {
      await currentRelease.admin.createAdmin({ queue }).cancel(tx, old.id);
      const added = await queue.enqueue(tx, "sync", "new");
      const duplicate = await createApp(previous).enqueue(tx, "sync", "duplicate");
      expect([added.created, duplicate.id]).toEqual([true, added.id]);
      return added;
    });
    await spy.next("job.cancelled");
    await first.stop();
    // The previous release finds the blocked job when it starts, and then once a minute.
    const second = await startWorker(release);
    await spy.next("job.done", ({ jobId }) => jobId === next.id);
    await second.stop();
    const { rows } = await database.pool.query(
      "select payload, status from queue_jobs order by id",
    );
    expect(rows).toEqual([
      { payload: "old", status: "cancelled" },
      { payload: "new", status: "done" },
    ]);
  },
);
