import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { orderingQueue } from "./processes/ordering-jobs.js";

const ACCOUNTS = 6;

const pause = (ms: number) =>
  new Promise<void>((resolve) => {
    setTimeout(resolve, ms);
  });

test("jobs with the same ordering key commit once and in order while workers are killed, frozen and disconnected", {
  timeout: 90_000,
}, async () => {
  const database = await createDatabase();
  const { pool } = database;
  await pool.query(
    "create table steps (place bigint generated always as identity, account text, n int)",
  );
  const db = drizzle(pool);
  const start = () =>
    spawnWorkerProcess(new URL("./processes/ordering-worker-process.ts", import.meta.url), {
      env: { DATABASE_URL: database.url },
    });
  let isOver = false;
  /** Enqueues jobs until fault injection ends, and returns their number. */
  const produce = async (account: string): Promise<number> => {
    let n = 0;
    for (; !isOver; n += 1) {
      await db.transaction(async (tx) => {
        await orderingQueue.enqueue(tx, "step", { account, n });
        await pause(n % 4 === 0 ? 150 : 0);
      });
    }
    return n;
  };

  const producing = Promise.all(
    Array.from({ length: ACCOUNTS }, (_, n) => produce(`account ${n}`)),
  );
  for (let round = 0; round < 3; round += 1) {
    const [killed, frozen] = [start(), start()];
    await killed.waitFor("started");
    await frozen.waitFor("started");
    await pause(400);
    // The workers are idle for much of the time, and a fault then would test nothing.
    await waitUntil("the workers are frozen with a job", async () => {
      for (const worker of [killed, frozen]) worker.kill("SIGSTOP");
      await pause(50); // The server finishes the statements that they have sent.
      const { rows } = await pool.query("select from queue_jobs where status = 'running'");
      if (rows.length === 0) for (const worker of [killed, frozen]) worker.kill("SIGCONT");
      return rows.length > 0;
    });
    killed.kill("SIGKILL");
    await pool.query(
      "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'drizzle-queue main' and datname = current_database()",
    );
    // Wait longer than a lease, so that the new worker takes over both workers' jobs.
    const replacement = start();
    await replacement.waitFor("started");
    await pause(1_300);
    frozen.kill("SIGCONT");
    for (const worker of [frozen, replacement]) {
      worker.kill("SIGTERM");
      expect(await worker.exit).toEqual({ code: 0, signal: null });
    }
    expect(await killed.exit).toEqual({ code: null, signal: "SIGKILL" });
  }
  const last = start();
  await last.waitFor("started");
  isOver = true;
  const counts = await producing;
  expect(Math.min(...counts)).toBeGreaterThan(10);
  await waitUntil("all jobs are done", async () => {
    const { rows } = await pool.query("select from queue_jobs where status <> 'done'");
    return rows.length === 0;
  });

  const { rows } = await pool.query<{ account: string; steps: number[] }>(
    "select account, array_agg(n order by place) as steps from steps group by account order by account",
  );
  expect(rows).toEqual(
    counts.map((count, n) => ({
      account: `account ${n}`,
      steps: Array.from({ length: count }, (_, step) => step),
    })),
  );
  const { rows: lost } = await pool.query(
    "select count(*) filter (where expired_leases > 0) > 0 as some from queue_jobs",
  );
  expect(lost).toEqual([{ some: true }]);

  last.kill("SIGTERM");
  expect(await last.exit).toEqual({ code: 0, signal: null });
  await database.drop();
});
