/**
 * Scenarios with a low `maxAttempts`. The random runs miss these: their jobs have spare attempts.
 */
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type PostgresServer, startPostgresServer } from "../support/postgres-server.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess, type WorkerProcess } from "../support/worker-process.js";

vi.setConfig({ testTimeout: 600_000 });

const PROGRAM = new URL("../../tools/crash/programs/outage-program.ts", import.meta.url);
const TEST_OPTIONS = { timeout: 90_000 };

let server: PostgresServer;
let pool: pg.Pool;
beforeAll(async () => {
  server = await startPostgresServer();
  pool = new pg.Pool({ connectionString: server.url }).on("error", () => undefined);
  await migrate(drizzle(pool), { migrationsFolder: "drizzle" });
  await pool.query("create table effects (name text)");
});
beforeEach(async () => void (await pool.query("delete from queue_jobs")));
afterAll(async () => {
  await pool.end();
  await server.dispose();
});

function spawn(): WorkerProcess {
  const worker = spawnWorkerProcess(PROGRAM, { env: { DATABASE_URL: server.url } });
  onTestFinished(() => worker.kill("SIGKILL"));
  return worker;
}

const rows = async (text: string): Promise<unknown[]> => (await pool.query(text)).rows;
const areAllFinished = async (): Promise<boolean> =>
  (await rows("select from queue_jobs where finished_at is null")).length === 0;

async function enqueue(name: string, maxAttempts: number, payload: object = {}): Promise<void> {
  await pool.query(
    "insert into queue_jobs (queue, name, max_attempts, payload) values ('default', $1, $2, $3)",
    [name, maxAttempts, payload],
  );
}

test(
  "a job that keeps crashing its worker does not exhaust the attempts of jobs running beside it",
  TEST_OPTIONS,
  async () => {
    await enqueue("poison", 4, { ms: 3_000 });
    await enqueue("healthy", 3, { ms: 3_500 });
    await enqueue("healthy", 3, { ms: 3_500 });
    let isAlive = false;
    await waitUntil(
      "all jobs have finished",
      () => {
        if (!isAlive) void spawn().exit.then(() => (isAlive = false));
        isAlive = true;
        return areAllFinished();
      },
      { intervalMs: 100 },
    );
    expect(await rows("select name, status, attempts from queue_jobs order by id")).toEqual([
      { name: "poison", status: "failed", attempts: 4 },
      { name: "healthy", status: "done", attempts: 3 },
      { name: "healthy", status: "done", attempts: 3 },
    ]);
  },
);

test(
  "long jobs still run in parallel after their worker was killed twice",
  TEST_OPTIONS,
  async () => {
    for (let job = 0; job < 3; job += 1) await enqueue("healthy", 10, { ms: 3_600_000 });
    for (let attempt = 1; attempt <= 3; attempt += 1) {
      const worker = spawn();
      for (let job = 0; job < 3; job += 1) await worker.waitFor("job.started");
      worker.kill("SIGKILL");
    }
    expect(await rows("select distinct status, expired_leases from queue_jobs")).toEqual([
      { status: "running", expired_leases: 2 },
    ]);
  },
);

test(
  "a database outage at the start of commit() does not consume an attempt",
  TEST_OPTIONS,
  async () => {
    await enqueue("commit", 1);
    await enqueue("stepCommit", 1);
    const worker = spawn();
    await worker.waitFor("step.done");
    await server.stop("immediate");
    worker.kill("SIGUSR2");
    // Without retries the step errors instead.
    await waitUntil("the commits have hit the outage", () =>
      worker.messages.some(
        ({ type, statement }) => statement === "begin" || type === "step.errored",
      ),
    );
    await server.start();
    await waitUntil("all jobs have finished", areAllFinished);
    expect(await rows("select distinct status, lease_version from queue_jobs")).toEqual([
      { status: "done", lease_version: 1 },
    ]);
    expect(await rows("select name from effects order by name")).toEqual([
      { name: "commit" },
      { name: "stepCommit" },
    ]);
  },
);
