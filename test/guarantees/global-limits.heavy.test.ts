import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { auditLeases, recordLeases } from "../support/lease-audit.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { limitedQueue } from "./processes/limited-jobs.js";

test("enforces queue limits while workers are killed and frozen, and frees the capacity they used", async () => {
  const database = await createDatabase();
  const { pool } = database;
  await recordLeases(pool);
  const db = drizzle(pool);
  const start = async () => {
    const script = new URL("./processes/limited-worker-process.ts", import.meta.url);
    const worker = spawnWorkerProcess(script, { env: { DATABASE_URL: database.url } });
    await worker.waitFor("started");
    return worker;
  };
  const call = (hangs: boolean) => ({ name: "call" as const, payload: { hangs } });

  // Three hanging jobs use up the queue's whole concurrency limit.
  const hanging = Array.from({ length: 3 }, () => call(true));
  const killed = await start();
  await db.transaction((tx) => limitedQueue.enqueueMany(tx, hanging));
  for (const _ of hanging) await killed.waitFor("hangs");
  killed.kill("SIGKILL");
  expect(await killed.exit).toEqual({ code: null, signal: "SIGKILL" });
  const frozen = await start();
  await db.transaction((tx) => limitedQueue.enqueueMany(tx, hanging));
  for (const _ of hanging) await frozen.waitFor("hangs");
  frozen.kill("SIGSTOP");

  await db.transaction((tx) =>
    limitedQueue.enqueueMany(
      tx,
      Array.from({ length: 150 }, () => call(false)),
    ),
  );
  const replacements = await Promise.all([start(), start(), start()]);
  await waitUntil(
    "all jobs are done",
    async () => (await pool.query("select from queue_jobs where status <> 'done'")).rowCount === 0,
    { timeoutMs: 30_000 },
  );
  frozen.kill("SIGCONT");
  for (const worker of [frozen, ...replacements]) {
    worker.kill("SIGTERM");
    expect(await worker.exit).toEqual({ code: 0, signal: null });
  }
  const { mostAtOnce, mostStarts, starts } = await auditLeases(pool, "calls", 500);
  expect(mostAtOnce).toBe(3);
  // A slow machine may not reach the rate limit.
  expect(mostStarts).toBeLessThanOrEqual(30);
  // Of the 156 jobs, at least the six hanging jobs started twice.
  expect(starts).toBeGreaterThanOrEqual(162);
  await database.drop();
});
