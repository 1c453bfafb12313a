import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/jobs.js";

test("waitForJob survives a worker crash and returns the result of the retry", async () => {
  const database = await createDatabase();
  const { pool } = database;
  const db = drizzle(pool);
  await pool.query("create table runs (job_id bigint not null, pid int not null)");
  const env = { DATABASE_URL: database.url };
  const start = (program: string) =>
    spawnWorkerProcess(new URL(`./processes/${program}-worker-process.ts`, import.meta.url), {
      env,
    });
  const job = await queue.enqueueNow(db, "work", { n: 1 });
  const waiting = queue.waitForJob(db, job);
  const victim = start("hanging");
  await victim.waitFor("running");
  victim.kill("SIGKILL");
  await victim.exit;
  const replacement = start("recording");

  expect(await waiting).toEqual({ status: "done", id: job.id, result: null });
  const { rows } = await pool.query("select attempts, expired_leases as lost from queue_jobs");
  expect(rows).toEqual([{ attempts: 2, lost: 1 }]);

  replacement.kill("SIGTERM");
  await replacement.exit;
  await database.drop();
});
