import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/blocking-jobs.js";

/** Jobs that run alongside the blocking job. Half just return, and half call `commit`. */
const NEIGHBOURS = 20;

test("if the event loop blocks beyond their leases, single-attempt jobs complete or fail, and none restarts", async () => {
  const database = await createDatabase();
  const { pool } = database;
  await drizzle(pool).transaction(async (tx) => {
    for (let n = 0; n < NEIGHBOURS; n += 1)
      await queue.enqueue(tx, "neighbour", { commits: n % 2 === 0 });
    await queue.enqueue(tx, "busy", {});
  });
  const worker = spawnWorkerProcess(
    new URL("./processes/blocking-worker-process.ts", import.meta.url),
    { env: { DATABASE_URL: database.url, NEIGHBOURS: String(NEIGHBOURS) } },
  );
  await worker.waitFor("event_loop.blocked");
  await waitUntil("all jobs have finished", async () => {
    const { rows } = await pool.query("select from queue_jobs where finished_at is null");
    return rows.length === 0;
  });
  const { rows } = await pool.query(
    "select name, payload -> 'commits' as commits, status, count(*)::int from queue_jobs group by 1, 2, 3 order by 1, 2",
  );
  expect(rows).toEqual([
    { name: "busy", commits: null, status: "done", count: 1 },
    { name: "neighbour", commits: false, status: "done", count: NEIGHBOURS / 2 },
    // A commit needs an unexpired lease. After a restart, these would be done.
    { name: "neighbour", commits: true, status: "failed", count: NEIGHBOURS / 2 },
  ]);
  worker.kill("SIGKILL");
  await worker.exit;
  await database.drop();
});
