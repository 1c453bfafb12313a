import { once } from "node:events";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { z } from "zod";
import { hasPgBouncer, startPgBouncer } from "../../test/support/pgbouncer.js";
import {
  type BenchContext,
  type Benchmark,
  percentile,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import { runOnce } from "./child.js";
import { CHUNK_INTERVAL_MS, type OutputStats, type OutputTask } from "./output-contender.js";

const benchFolder = fileURLToPath(new URL(".", import.meta.url));
const DATABASE = "output";
const SECONDS = 8;
/** The number of streaming jobs is `--jobs` divided by this value. */
const JOBS_PER_WRITER = 500;
const OUR_MODULE = "dist/contenders/output.js";
const DBOS_MODULE = "peers/dbos-output.js";

const CANCEL_DIRECT = "cancel to signal, direct";
const CANCEL_POOLED = "cancel to signal, through PgBouncer";

type Row = ResultTable["rows"][number];
type Load = Omit<OutputTask, "urls">;

/** Measures how fast output reaches readers, and how fast a cancellation reaches the handler. */
export const output: Benchmark = {
  name: "output",
  title: "Streamed output and cancellation",
  async run(bench): Promise<ResultTable> {
    const jobs = Math.ceil(bench.jobs / JOBS_PER_WRITER);
    const seconds = Math.min(SECONDS, bench.seconds);
    const many = { jobs, readers: 5 * jobs, seconds };
    const few = { jobs: 5, readers: 5, seconds };
    const { server } = bench;
    await server.query(
      "postgres",
      "create role writer superuser login password 'bench'; create role reader superuser login password 'bench'",
    );
    const rows = [
      await measureStreaming(bench, "drizzle-queue", OUR_MODULE, many),
      await measureStreaming(bench, "DBOS", DBOS_MODULE, many),
      await measureStreaming(bench, "DBOS, ten chunks in a write", DBOS_MODULE, {
        ...many,
        gatherMs: 9 * CHUNK_INTERVAL_MS,
      }),
      await measureStreaming(bench, "drizzle-queue", OUR_MODULE, few),
      await measureStreaming(bench, "DBOS", DBOS_MODULE, few),
      ...(await measureCancels(bench, Math.ceil(jobs / 2))),
    ];
    await server.drop(DATABASE);
    await server.query("postgres", "drop role writer, reader");
    return {
      columns: [
        "p50, ms",
        "p99, ms",
        "chunks read, %",
        "statements/s, writing",
        "statements/s, reading",
      ],
      rows,
      notes: [
        `Each job writes ${1_000 / CHUNK_INTERVAL_MS} chunks per second from a step, in one run of ${seconds} s. One process runs the jobs and another runs all readers. Latency is measured from a chunk's due time, so it includes writer lag. Chunks still missing 1.5 s after the last was due are excluded from the latencies. Statements are counted by pg_stat_statements.`,
        "DBOS has a pool of 40 in each process, and its readers listen for notifications. Each of its writes is committed when it returns, which `output.write` does not promise.",
        `Cancellation is measured from the \`admin.cancel\` call. The jobs run concurrently and write as above, and one is cancelled every ${CANCEL_INTERVAL_MS} ms.`,
      ],
    };
  },
};

async function measureStreaming(
  bench: BenchContext,
  name: string,
  module: string,
  load: Load,
): Promise<Row> {
  const { server } = bench;
  const label = `write to reader, ${load.jobs} jobs and ${load.readers.toLocaleString("en")} readers: ${name}`;
  bench.progress(label);
  await server.drop(DATABASE);
  await server.create(DATABASE);
  await server.query(
    DATABASE,
    `create extension pg_stat_statements; alter database ${DATABASE} set pg_stat_statements.track = 'top'`,
  );
  const watcher = server.urlOf(DATABASE);
  const urlOf = (username: string): string =>
    Object.assign(new URL(watcher), { username, password: "bench" }).href;
  const urls = { writer: urlOf("writer"), reader: urlOf("reader"), watcher };
  const stats = await runOnce<OutputStats>("output-process.js", [
    join(benchFolder, module),
    JSON.stringify({ ...load, urls } satisfies OutputTask),
  ]);
  const { p50, p99, percentRead, writerStatements, readerStatements } = stats;
  const values = [p50, p99, percentRead, writerStatements, readerStatements];
  return { label, cells: values.map((value) => summarize([value])) };
}

/** The interval between cancellations, chosen not to align with any worker interval. */
const CANCEL_INTERVAL_MS = 67;

const queue = createQueue({
  jobs: { answer: defineJob({ payload: z.object({ writes: z.boolean() }), output: z.string() }) },
});

async function measureCancels(
  { server, progress }: BenchContext,
  count: number,
): Promise<readonly Row[]> {
  await server.drop(DATABASE);
  await server.create(DATABASE);
  const row = async (label: string, url: string, writes: boolean): Promise<Row> => {
    progress(label);
    const sorted = (await cancelEach(url, count, writes)).toSorted((a, b) => a - b);
    const times = [0.5, 0.99].map((share) => summarize([percentile(sorted, share)]));
    return { label, cells: [...times, "", "", ""] };
  };
  const direct = await row(CANCEL_DIRECT, server.urlOf(DATABASE), true);
  if (!hasPgBouncer()) return [direct];
  const { url, stop } = await startPgBouncer(server.urlOf(DATABASE), 10);
  try {
    return [
      direct,
      await row(CANCEL_POOLED, url, true),
      await row(`${CANCEL_POOLED}, without output`, url, false),
    ];
  } finally {
    await stop();
  }
}

/**
 * Starts jobs and cancels them one by one. Returns the milliseconds from each cancel to its abort
 * signal.
 */
async function cancelEach(url: string, count: number, writes: boolean): Promise<number[]> {
  const pool = new pg.Pool({ connectionString: url });
  const db = drizzle(pool);
  await migrate(db, { migrationsFolder: "drizzle" });
  const items = Array.from({ length: count }, () => ({
    name: "answer" as const,
    payload: { writes },
  }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  const signals = new Map<number, AbortSignal>();
  const worker = createWorker({
    queue,
    db,
    concurrency: count,
    instrumentation: { event: () => undefined },
    handlers: {
      async answer({ job, payload, signal, output: chunks }) {
        signals.set(job.id, signal);
        for (;;) {
          if (payload.writes) chunks.write("a word ");
          await sleep(CHUNK_INTERVAL_MS, undefined, { signal });
        }
      },
    },
  });
  await worker.start();
  while (signals.size < count) await sleep(CANCEL_INTERVAL_MS);
  const admin = createAdmin({ queue });
  const cancel = async ([id, signal]: [number, AbortSignal], nth: number): Promise<number> => {
    await sleep(nth * CANCEL_INTERVAL_MS);
    const startedAtMs = performance.now();
    const aborted = once(signal, "abort").then(() => performance.now() - startedAtMs);
    while ((await admin.cancel(db, id)) === "busy");
    return aborted;
  };
  const tookMs = await Promise.all([...signals].map(cancel));
  await worker.stop();
  await pool.end();
  return tookMs;
}
