import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/blocking-jobs.js";

/** Jobs that run alongside the blocking job. Half just return, and half call `commit`. */
const NEIGHBOURS = 20;

test("single-attempt jobs still complete when another job blocks the event loop beyond their leases", async () => {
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
    "select name, status, attempts, count(*)::int from queue_jobs group by 1, 2, 3 order by 1",
  );
  expect(rows).toEqual([
    { name: "busy", status: "done", attempts: 1, count: 1 },
    { name: "neighbour", status: "done", attempts: 1, count: NEIGHBOURS },
  ]);
  expect(worker.messages.filter(({ type }) => type === "job.failed")).toEqual([]);
  worker.kill("SIGKILL");
  await worker.exit;
  await database.drop();
});
