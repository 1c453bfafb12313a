import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob, isQueueError } from "drizzle-queue";
import pg from "pg";
import { z } from "zod";
import { bareSql } from "../../test/support/bare-sql.js";
import { type Benchmark, type ResultTable, summarize } from "./benchmark.js";

const DATABASE = "backlog";
const jobs = { bench: defineJob({ payload: z.object({ n: z.int() }) }) };

/** Pairs of [concurrent producers, jobs per call]. */
const CASES = [
  [1, 1],
  [8, 1],
  [32, 1],
  [8, 100],
] as const;

/**
 * Measures how far producers overshoot a backlog limit, and how often they query the backlog size.
 */
export const backlogBenchmark: Benchmark = {
  name: "backlog",
  title: "Overshoot of a backlog limit",
  async run({ server, jobs: limit, rounds }): Promise<ResultTable> {
    await server.create(DATABASE);
    const pool = new pg.Pool({ connectionString: server.urlOf(DATABASE), max: 32 });
    await migrate(drizzle(pool), { migrationsFolder: "drizzle" });
    const rows: ResultTable["rows"][number][] = [];
    for (const [producers, size] of CASES) {
      const runs: FillStats[] = [];
      for (let round = 0; round < rounds; round += 1)
        runs.push(await fillBacklog(pool, limit, producers, size));
      const cells = (["beyond", "measurements", "measureMs"] as const).map((metric) =>
        summarize(runs.map((run) => run[metric])),
      );
      rows.push({ label: `producers: ${producers}, jobs per call: ${size}`, cells });
    }
    await pool.end();
    await server.waitForDisconnects(DATABASE);
    await server.drop(DATABASE);
    return {
      columns: ["jobs beyond the limit", "backlog queries", "query of a full backlog, ms"],
      rows,
      notes: [
        `The limit is ${limit} jobs, and no worker runs. Each producer has its own queue object and connection, and stops at its first \`BACKLOG_FULL\` error.`,
      ],
    };
  },
};

interface FillStats {
  readonly beyond: number;
  readonly measurements: number;
  readonly measureMs: number;
}

async function fillBacklog(
  pool: pg.Pool,
  limit: number,
  producers: number,
  size: number,
): Promise<FillStats> {
  await pool.query("truncate queue_jobs");
  let measurements = 0;
  const logQuery = (text: string): void => {
    if (bareSql(text).startsWith("with recursive")) measurements += 1;
  };
  const db = drizzle(pool, { logger: { logQuery } });
  const items = Array.from({ length: size }, (_, n) => ({
    name: "bench" as const,
    payload: { n },
  }));
  const produce = async (): Promise<void> => {
    const queue = createQueue({ jobs, limits: { default: { waiting: { jobs: limit } } } });
    try {
      for (;;)
        await (size === 1
          ? queue.enqueueNow(db, "bench", { n: 0 })
          : db.transaction((tx) => queue.enqueueMany(tx, items)));
    } catch (error) {
      if (!isQueueError(error, "BACKLOG_FULL")) throw error;
    }
  };
  await Promise.all(Array.from({ length: producers }, produce));
  const { rows } = await pool.query("select count(*)::int as jobs from queue_jobs");
  const filled = { beyond: rows[0].jobs - limit, measurements };
  const startedMs = performance.now();
  await produce();
  return { ...filled, measureMs: performance.now() - startedMs };
}
