import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/jobs.js";

test("another worker retries a killed worker's jobs after their leases expire", async () => {
  const database = await createDatabase();
  const { pool } = database;
  await pool.query("create table runs (job_id bigint not null, pid int not null)");
  const env = { DATABASE_URL: database.url };
  const jobs = await drizzle(pool).transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 50 }, (_, n) => ({ name: "work" as const, payload: { n } })),
    ),
  );
  const victim = spawnWorkerProcess(
    new URL("./processes/hanging-worker-process.ts", import.meta.url),
    { env },
  );
  for (const { id } of jobs) await victim.waitFor("running", ({ jobId }) => jobId === id);
  const replacement = spawnWorkerProcess(
    new URL("./processes/recording-worker-process.ts", import.meta.url),
    { env },
  );
  await replacement.waitFor("started");

  victim.kill("SIGKILL");
  expect(await victim.exit).toEqual({ code: null, signal: "SIGKILL" });
  // Recovery must depend only on the job rows, since the dead worker's row may be pruned first.
  await pool.query("delete from queue_workers");
  await pool.query(
    "create table leases as select id, lease_until from queue_jobs where lease_version = 1",
  );
  await waitUntil("all 50 jobs are done", async () => {
    const { rows } = await pool.query("select from queue_jobs where status = 'done'");
    return rows.length === 50;
  });

  // Check that no job restarted before its lease expired. The crash tests measure recovery latency.
  const { rows: leaseChecks } = await pool.query(
    `select count(*) > 0 as were_leased, bool_and(started_at >= leases.lease_until) as were_left
       from leases join queue_jobs using (id)`,
  );
  expect(leaseChecks).toEqual([{ were_leased: true, were_left: true }]);
  const { rows: states } = await pool.query(
    `select distinct attempts, lease_version, expired_leases, error_history -> 0 ->> 'code' as error,
       (error_history -> 0 ->> 'attempt')::int as attempt from queue_jobs`,
  );
  expect(states).toEqual([
    { attempts: 2, lease_version: 2, expired_leases: 1, error: "LEASE_EXPIRED", attempt: 1 },
  ]);
  const { rows: runs } = await pool.query(
    "select count(distinct job_id)::int as jobs, count(*)::int as runs from runs",
  );
  expect(runs).toEqual([{ jobs: 50, runs: 50 }]);

  replacement.kill("SIGTERM");
  expect(await replacement.exit).toEqual({ code: 0, signal: null });
  // The killed worker's statistics are lost. The worker that recovers its jobs counts the lost
  // attempts.
  const { rows: activity } = await pool.query(
    "select sum(done)::int as done, sum(retried)::int as retried from queue_activity where minutes = 1",
  );
  expect(activity).toEqual([{ done: 50, retried: 50 }]);
  await database.drop();
});
