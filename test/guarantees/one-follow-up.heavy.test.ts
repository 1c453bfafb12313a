import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { failingJobs } from "./processes/failing-jobs.js";

const FAILING_JOB_COUNT = 300;
const KILLS = 2;

test("each failed job enqueues its whenFailed job exactly once, even if workers are killed", async () => {
  const database = await createDatabase();
  const { pool } = database;
  await drizzle(pool).transaction(async (tx) => {
    const jobs = Array.from({ length: FAILING_JOB_COUNT }, (_, n) => ({
      name: "hopeless" as const,
      payload: { n },
    }));
    await failingJobs.enqueueMany(tx, jobs);
    await failingJobs.enqueue(tx, "deadly", { n: -1 }, { priority: 0 });
  });
  const script = new URL("./processes/failing-worker-process.ts", import.meta.url);
  const spawn = () => spawnWorkerProcess(script, { env: { DATABASE_URL: database.url } });

  // The "deadly" job runs first and kills the worker on its only attempt.
  expect(await spawn().exit).toEqual({ code: null, signal: "SIGKILL" });
  for (let kills = 1; kills <= KILLS; kills += 1) {
    const worker = spawn();
    // Kill the worker while claims and outcome writes are in flight.
    for (let failing = 0; failing < 40 * kills; failing += 1) await worker.waitFor("failing");
    worker.kill("SIGKILL");
    await worker.exit;
  }
  const last = spawn();
  await last.waitFor("started");
  await waitUntil("all jobs have finished", async () => {
    const { rows } = await pool.query("select from queue_jobs where finished_at is null limit 1");
    return rows.length === 0;
  });
  last.kill("SIGKILL");
  await last.exit;

  const { rows } = await pool.query(
    `select count(*)::int as failed, sum(follow_ups)::int as follow_ups, max(follow_ups)::int as most
     from (
       select (select count(*) from queue_jobs as follow where follow.name = 'followUp' and follow.status = 'done'
         and (follow.payload ->> 'id')::bigint = failed.id) as follow_ups
       from queue_jobs as failed where name <> 'followUp' and status = 'failed'
     ) as job`,
  );
  expect(rows).toEqual([
    { failed: FAILING_JOB_COUNT + 1, follow_ups: FAILING_JOB_COUNT + 1, most: 1 },
  ]);
  await database.drop();
});
