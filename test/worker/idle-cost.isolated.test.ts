import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { expect, test } from "vitest";
import { z } from "zod";
import { countStatements } from "../support/count-statements.js";
import { openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

const MEASUREMENT_MS = 30_000;

test("an idle worker sends at most 82 statements per minute", {
  timeout: 90_000,
}, async () => {
  const fixture = await openFixture();
  const statements = await countStatements(fixture.url);
  const pool = new pg.Pool({ connectionString: statements.url });
  const queue = createQueue({ jobs: defineJobs({ note: defineJob({ payload: z.object({}) }) }) });
  const worker = createWorker({ queue, db: drizzle(pool), handlers: { note: () => undefined } });
  await worker.start();
  await waitUntil(
    "the rapid polling after startup has ended",
    () => statements.sent() > 10 && performance.now() - statements.lastSentAt() > 500,
  );
  const before = statements.sent();
  const startedAt = performance.now();
  await waitUntil(
    "half a minute has passed",
    () => performance.now() - startedAt >= MEASUREMENT_MS,
    {
      timeoutMs: MEASUREMENT_MS + 5_000,
      intervalMs: 500,
    },
  );
  const perMinute = ((statements.sent() - before) * 60_000) / MEASUREMENT_MS;
  expect(perMinute).toBeGreaterThan(20);
  expect(perMinute).toBeLessThanOrEqual(82);
  await worker.stop();
  await pool.end();
  await statements.close();
  await fixture.close();
});
