import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob, defineJobs, type EnqueueOptions } from "drizzle-queue";
import { createWorker, type HandlerFor, type Retention, type Worker } from "drizzle-queue/worker";
import { z } from "zod";
import type { Contender, ContenderOptions } from "../contender.js";
import { type Database, openDatabase } from "./database.js";

/** Relative to the project root, the working directory of the measured processes. */
const MIGRATIONS = "drizzle";

/** The small payload that every library gets. Libraries that support validation validate it. */
export const payload = z.object({ n: z.int(), note: z.string() });
export const queue = createQueue({ jobs: defineJobs({ bench: defineJob({ payload }) }) });

export type BenchQueue = typeof queue;

type BenchHandler = HandlerFor<typeof queue, "bench", Database>;

const SEED_BATCH_SIZE = 10_000;

/** That of both drivers. */
const DEFAULT_POOL_SIZE = 10;

/**
 * Runs a worker until it has applied the jobs table's storage settings, as on a first deployment.
 * It also stores its retention, which must match that of the measured worker.
 */
async function startFirstWorker(
  queue: BenchQueue,
  db: Database,
  retention: Retention,
): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    const worker = createWorker({
      queue,
      db,
      retention,
      only: ["bench"],
      handlers: { bench: () => undefined },
      instrumentation: {
        event({ type }) {
          if (type === "storage.set") worker.stop().then(() => resolve(), reject);
        },
      },
    });
    worker.start().catch(reject);
  });
}

/** Opens the library as an app would: a pool, a Drizzle database, a worker. */
export const open = (options: ContenderOptions): Contender => openQueue(queue, options);

/** Like `open`, with a custom queue definition. `seed` enqueues job `n` with `seedOptions(n)`. */
export function openQueue(
  queue: BenchQueue,
  { url, concurrency, settings }: ContenderOptions,
  seedOptions?: (n: number) => EnqueueOptions,
): Contender {
  const hasDefaults = settings["defaults"] === true;
  const poolSize = hasDefaults ? DEFAULT_POOL_SIZE : concurrency + 2;
  const { db, pool, end } = openDatabase(url, poolSize, settings);
  const retention: Retention = settings["done"] === 0 ? { done: 0 } : {};
  let worker: Worker | undefined;
  return {
    async install() {
      const { migrations } = settings;
      const migrationsFolder = typeof migrations === "string" ? migrations : MIGRATIONS;
      await migrate(drizzle(pool), { migrationsFolder });
      await db.execute(sql`create table effects (n integer)`);
      if (typeof settings["fillfactor"] === "number")
        await db.execute(
          sql.raw(`alter table queue_jobs set (fillfactor = ${settings["fillfactor"]})`),
        );
      else await startFirstWorker(queue, db, retention);
    },
    async seed(count, from = 0) {
      for (let first = 0; first < count; first += SEED_BATCH_SIZE) {
        const size = Math.min(SEED_BATCH_SIZE, count - first);
        const items = Array.from({ length: size }, (_, index) => ({
          name: "bench" as const,
          payload: { n: from + first + index, note: "a small payload" },
          ...(seedOptions !== undefined && { options: seedOptions(from + first + index) }),
        }));
        await db.transaction((tx) => queue.enqueueMany(tx, items));
      }
    },
    async enqueue(number) {
      await queue.enqueueNow(db, "bench", { n: number, note: "a small payload" });
    },
    async enqueueLate(number, openMs) {
      await db.transaction(async (tx) => {
        await queue.enqueue(tx, "bench", { n: number, note: "a small payload" });
        await new Promise((resolve) => setTimeout(resolve, openMs));
      });
    },
    async start(handler) {
      const single: BenchHandler = ({ payload: { n }, commit }) =>
        settings["commit"] === true
          ? commit(async (tx) => {
              await tx.execute(sql`insert into effects (n) values (${n})`);
              await handler(n);
            })
          : handler(n);
      worker = createWorker({
        queue,
        db,
        ...(!hasDefaults && { concurrency }),
        handlers: { bench: single },
        retention,
      });
      await worker.start();
    },
    async isUnfinished() {
      const { rows } = await pool.query(
        "select exists (select from queue_jobs where finished_at is null and blockers = 0) as unfinished",
      );
      return rows[0].unfinished;
    },
    async stop() {
      await worker?.stop({ gracePeriod: { seconds: 2 } });
      await end();
    },
  };
}
