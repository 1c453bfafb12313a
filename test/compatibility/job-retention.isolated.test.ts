import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { expect, test, vi } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../src/db/executor.js";
import { readStoredDefinitions } from "../../src/engine/prune/stored-retention.js";
import { createReleasedTables, upgradeTables } from "./released-tables.js";
import { importRelease, PREVIOUS_VERSION } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

test(`a drain of ${PREVIOUS_VERSION} honours the retention that this release stored for a job`, async () => {
  await using database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
  const { db, pool } = database;
  const payload = z.string();
  const options = { db, maxDuration: { minutes: 1 } };
  const invoice = defineJob({ payload, retention: { done: { days: 365 } } });
  const queue = createQueue({ jobs: { invoice, mail: defineJob({ payload }) } });
  for (const name of ["invoice", "mail"] as const) await queue.enqueueNow(db, name, "a");
  await createDrain({ ...options, queue, handlers: { invoice() {}, mail() {} } }).now();
  await pool.query("update queue_jobs set finished_at = now() - interval '100 days'");

  const { queue: previous, drain } = await importRelease(PREVIOUS_VERSION);
  const old = previous.createQueue({ jobs: { mail: previous.defineJob({ payload }) } });
  await drain.createDrain({ ...options, queue: old, handlers: { mail() {} } }).now();
  expect((await pool.query("select name from queue_jobs")).rows).toEqual([{ name: "invoice" }]);
});

test(`a drain of ${PREVIOUS_VERSION} keeps the stored definitions when it stores a period`, async () => {
  await using database = await createReleasedTables(PREVIOUS_VERSION);
  await upgradeTables(database);
  const { db, pool } = database;
  const payload = z.string();
  const options = { db, maxDuration: { minutes: 1 } };
  const queue = createQueue({ jobs: { mail: defineJob({ payload, earlierNames: ["sendMail"] }) } });
  await createDrain({ ...options, queue, handlers: { mail() {} } }).now();

  const { queue: previous, drain } = await importRelease(PREVIOUS_VERSION);
  const sendMail = previous.defineJob({ payload, retention: { done: { days: 365 } } });
  const old = previous.createQueue({ jobs: { sendMail } });
  await drain.createDrain({ ...options, queue: old, handlers: { sendMail() {} } }).now();
  const periods = await pool.query(
    "select from queue_limits where retention -> 'jobs' ? 'done sendMail'",
  );
  expect(periods.rows).toHaveLength(1);
  expect(await readStoredDefinitions(drizzleExecutor(db), queue.tables)).toMatchObject({
    mail: { earlierNames: ["sendMail"] },
  });
});
