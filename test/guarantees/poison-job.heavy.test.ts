import { drizzle } from "drizzle-orm/node-postgres";
import { expect, test } from "vitest";
import { createDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess, type WorkerProcess } from "../support/worker-process.js";
import { queue } from "./processes/jobs.js";

test("a job that crashes its worker fails, while 200 other jobs all complete", async () => {
  const database = await createDatabase();
  const { pool } = database;
  await drizzle(pool).transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: 201 }, (_, n) => ({
        name: n === 10 ? ("poison" as const) : ("innocent" as const),
        payload: {},
      })),
    ),
  );
  const countUnfinished = async () => {
    const { rows } = await pool.query("select from queue_jobs where finished_at is null");
    return rows.length;
  };

  // Restart the worker after each crash, as a process supervisor would.
  let isOver = false;
  let crashes = 0;
  let current: WorkerProcess | undefined;
  const supervised = (async () => {
    while (!isOver) {
      current = spawnWorkerProcess(
        new URL("./processes/self-killing-worker-process.ts", import.meta.url),
        { env: { DATABASE_URL: database.url } },
      );
      await current.exit;
      if (!isOver) crashes += 1;
    }
  })();
  await waitUntil("all jobs have finished", async () => (await countUnfinished()) === 0, {
    timeoutMs: 50_000,
    intervalMs: 100,
  });
  isOver = true;
  current?.kill("SIGKILL");
  await supervised;

  expect(crashes).toBe(3);
  const { rows } = await pool.query(
    "select name, status, count(*)::int from queue_jobs group by 1, 2 order by 1",
  );
  expect(rows).toEqual([
    { name: "innocent", status: "done", count: 200 },
    { name: "poison", status: "failed", count: 1 },
  ]);
  await database.drop();
});

test("prefetched jobs lose at most one attempt when another job repeatedly crashes the worker", async () => {
  const database = await createDatabase();
  const { pool } = database;
  const script = new URL("./processes/hoarding-worker-process.ts", import.meta.url);
  const env = { DATABASE_URL: database.url };
  const enqueue = (name: "quick" | "poison" | "innocent", count: number) =>
    drizzle(pool).transaction((tx) =>
      queue.enqueueMany(
        tx,
        Array.from({ length: count }, () => ({ name, payload: {} })),
      ),
    );
  const innocentJobIds = async (condition: string): Promise<number[]> => {
    const { rows } = await pool.query<{ id: string }>(
      `select id from queue_jobs where name = 'innocent' and ${condition} order by id`,
    );
    return rows.map(({ id }) => Number(id));
  };
  await enqueue("poison", 1);
  await enqueue("innocent", 40);

  await enqueue("quick", 200);
  expect(await spawnWorkerProcess(script, { env }).exit).toMatchObject({ signal: "SIGKILL" });
  const lost = await innocentJobIds("attempts = 1");
  expect(lost.length).toBeGreaterThan(10);
  await waitUntil(
    "all leases have expired",
    async () => (await innocentJobIds("lease_until > now()")).length === 0,
  );

  await enqueue("quick", 200);
  const second = spawnWorkerProcess(script, { env });
  await second.waitFor("poisoned");
  // Jobs recovered from a crash are never prefetched, so enqueue new jobs that can be.
  await enqueue("innocent", 40);
  expect(await second.exit).toMatchObject({ signal: "SIGKILL" });

  const started = second.messages.filter(
    ({ type, attempt }) => type === "innocent" && attempt === 2,
  );
  expect(await innocentJobIds("attempts = 2")).toEqual(started.map(({ id }) => id));
  expect(started.length).toBeLessThan(2);
  expect(await innocentJobIds("attempts > 2")).toEqual([]);
  await database.drop();
});
