import { setTimeout as sleep } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { z } from "zod";
import { type Benchmark, percentile, type ResultTable, summarize } from "./benchmark.js";

const DATABASE = "answers";
const queue = createQueue({
  jobs: { bench: defineJob({ payload: z.object({ ms: z.number() }) }) },
});
const CONCURRENT_WAITS = 1_000;

const ONE_SECOND_LABEL = "1,000 jobs finish within a second";

/** The period over which job completions are spread, in milliseconds, by row label. */
const CASES = { [ONE_SECOND_LABEL]: 1_000, "1,000 jobs finish within five seconds": 5_000 };

/** Measures the latency and statement rate of `waitForJob`. */
export const waitForJobBenchmark: Benchmark = {
  name: "answers",
  title: "`waitForJob` latency",
  async run({ server, rounds }): Promise<ResultTable> {
    await server.create(DATABASE);
    const pool = new pg.Pool({ connectionString: server.urlOf(DATABASE) });
    await migrate(drizzle(pool), { migrationsFolder: "drizzle" });
    const rows: ResultTable["rows"][number][] = [];
    for (const [label, spreadMs] of Object.entries(CASES)) {
      const runs: WaitStats[] = [];
      for (let round = 0; round < rounds; round += 1) runs.push(await waitForAll(pool, spreadMs));
      const cells = (["p50", "p99", "statementsPerSecond"] as const).map((metric) =>
        summarize(runs.map((run) => run[metric])),
      );
      rows.push({ label, cells });
    }
    await pool.end();
    await server.waitForDisconnects(DATABASE);
    await server.drop(DATABASE);
    return {
      columns: ["p50, ms", "p99, ms", "statements/s"],
      rows,
      notes: [
        "All waits start together, and the jobs finish at an even rate. Latency is measured from `finished_at`, so it includes the commit. The worker runs in the same process; its statements are not counted.",
      ],
    };
  },
};

interface WaitStats {
  readonly p50: number;
  readonly p99: number;
  readonly statementsPerSecond: number;
}

async function waitForAll(pool: pg.Pool, spreadMs: number): Promise<WaitStats> {
  await pool.query("truncate queue_jobs");
  const db = drizzle(pool);
  const items = Array.from({ length: CONCURRENT_WAITS }, (_, nth) => ({
    name: "bench" as const,
    payload: { ms: (nth * spreadMs) / CONCURRENT_WAITS },
  }));
  const jobs = await db.transaction((tx) => queue.enqueueMany(tx, items));
  await using worker = createWorker({
    queue,
    db,
    concurrency: CONCURRENT_WAITS,
    handlers: { bench: ({ payload }) => sleep(payload.ms) },
  });
  await worker.start();
  let statements = 0;
  const logQuery = (): void => {
    statements += 1;
  };
  const waiterPool = new pg.Pool({ connectionString: pool.options.connectionString });
  await waiterPool.query("select");
  const countingDb = drizzle(waiterPool, { logger: { logQuery } });
  const startedAtMs = performance.now();
  const resolvedAtMs = await Promise.all(
    jobs.map(({ id }) =>
      queue.waitForJob(countingDb, { id, name: "bench" }).then(() => Date.now()),
    ),
  );
  const statementsPerSecond = (statements * 1_000) / (performance.now() - startedAtMs);
  await waiterPool.end();
  const { rows } = await pool.query<{ ms: number }>(
    `select answer.at_ms - date_part('epoch', finished_at) * 1000 as ms
     from unnest($1::bigint[], $2::float8[]) as answer(id, at_ms) join queue_jobs using (id) order by ms`,
    [jobs.map(({ id }) => id), resolvedAtMs],
  );
  const sorted = rows.map(({ ms }) => ms);
  return { p50: percentile(sorted, 0.5), p99: percentile(sorted, 0.99), statementsPerSecond };
}
