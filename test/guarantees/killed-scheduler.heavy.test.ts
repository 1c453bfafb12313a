import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { random } from "../support/seed.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess, type WorkerProcess } from "../support/worker-process.js";

const ROUNDS = 8;

test("a schedule keeps firing without duplicate jobs while schedulers are killed, frozen and disconnected", async () => {
  const database = await createDatabase();
  const { pool } = database;
  const spawned: WorkerProcess[] = [];
  const spawn = async (): Promise<WorkerProcess> => {
    const child = spawnWorkerProcess(
      new URL("./processes/scheduling-process.ts", import.meta.url),
      { env: { DATABASE_URL: database.url } },
    );
    spawned.push(child);
    await child.waitFor("started");
    return child;
  };
  const enqueuedDueTimes = async (): Promise<number[]> => {
    const { rows } = await pool.query<{ n: string }>(
      "select payload->>'n' as n from queue_jobs order by id",
    );
    return rows.map(({ n }) => Number(n));
  };
  const terminateConnections = () =>
    pool.query(
      "select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()",
    );

  let running: WorkerProcess[] = await Promise.all([spawn(), spawn(), spawn()]);
  for (let round = 0; round < ROUNDS; round += 1) {
    const [victim, frozen, ...others] = running;
    // Schedulers fire at the start of each second, so vary when in the second the fault occurs.
    await sleep(300 + random() * 900);
    frozen?.kill("SIGSTOP");
    if (round % 3 === 0) await terminateConnections();
    victim?.kill("SIGKILL");
    const killedAtMs = Date.now();
    const [replacement] = await Promise.all([spawn(), victim?.exit]);
    // A scheduler frozen mid-transaction blocks its schedule until the server ends that
    // transaction.
    await waitUntil(
      "another scheduler enqueues while one is frozen",
      async () => (await enqueuedDueTimes()).some((ms) => ms > killedAtMs),
      { timeoutMs: 60_000 },
    );
    frozen?.kill("SIGCONT");
    running = [...others, frozen, replacement].filter((child) => child !== undefined);
  }
  const countBefore = (await enqueuedDueTimes()).length;
  await waitUntil(
    "the schedule has fired three more times",
    async () => (await enqueuedDueTimes()).length >= countBefore + 3,
  );
  for (const child of running) {
    child.kill("SIGKILL");
    await child.exit;
  }

  const due = await enqueuedDueTimes();
  expect(due).toEqual([...new Set(due)].toSorted((a, b) => a - b));
  expect(due.every((ms) => ms % 1_000 === 0)).toBe(true);
  // No job was enqueued before its scheduled time, by the database's clock.
  const { rows: early } = await pool.query(
    "select id from queue_jobs where created_at < 'epoch'::timestamptz + (payload->>'n')::bigint * interval '1 millisecond'",
  );
  expect(early).toEqual([]);
  expect(spawned).toHaveLength(3 + ROUNDS);
  await waitUntil("all schedulers have disconnected", async () => {
    const left = await pool.query(
      "select from pg_stat_activity where datname = current_database() and application_name <> 'test' and backend_type = 'client backend'",
    );
    return left.rows.length === 0;
  });
  await database.drop();
  // The timeout allows for starting eleven processes, mostly sequentially.
}, 120_000);
