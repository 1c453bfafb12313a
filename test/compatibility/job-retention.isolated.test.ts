import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { expect, test, vi } from "vitest";
import { z } from "zod";
import { waitUntil } from "../support/wait-until.js";
import { createReleasedTables, upgradeTables } from "./released-tables.js";
import { importRelease } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

test("a job's retention covers jobs that 0.5.0 enqueued and ran, but workers of 0.5.0 prune by their own", async () => {
  await using database = await createReleasedTables("0.5.0");
  await upgradeTables(database);
  const { db, pool } = database;
  const select = async (text: string): Promise<unknown[]> => (await pool.query(text)).rows;
  const payload = z.string();
  const handlers = { invoice() {} };
  const previous = await importRelease("0.5.0");
  const old = previous.queue.createQueue({
    jobs: { invoice: previous.queue.defineJob({ payload }) },
  });
  await old.enqueueNow(db, "invoice", "a");
  await previous.testing.drainJobs({ queue: old, db, handlers, timeout: { minutes: 1 } });
  await pool.query("update queue_jobs set finished_at = now() - interval '100 days'");

  const queue = createQueue({
    jobs: { invoice: defineJob({ payload, retention: { done: { days: 365 } } }) },
  });
  await createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } }).now();
  expect(await select("select status from queue_jobs")).toEqual([{ status: "done" }]);
  const stored = await select("table queue_limits");

  await using worker = previous.worker.createWorker({ queue: old, db, handlers });
  await worker.start();
  await waitUntil(
    "0.5.0 has pruned the job",
    async () => (await select("table queue_jobs")).length === 0,
  );
  expect(await select("table queue_limits")).toEqual(stored);
});
