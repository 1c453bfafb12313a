/** A process of the long run: the producer or a worker. */
import process from "node:process";
import { format } from "node:util";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createWorker, logEvents, type Worker } from "drizzle-queue/worker";
import { POOL_SIZE } from "../app-entries.js";
import { openDatabase } from "../contenders/database.js";
import { serve } from "../serve.js";
import { createHandlers, enqueueMix, PLANNED_FAILURE, queue } from "./workload.js";

export interface SoakRpc {
  install(): Promise<void>;
  /** Returns how many of the jobs will write an effect. */
  enqueue(task: { readonly from: number; readonly count: number }): Promise<number>;
  work(task: { readonly retentionSeconds: number; readonly hasJournal: boolean }): Promise<void>;
  /** Returns the times from enqueue to start since the last call. */
  takeWaitsMs(): Promise<readonly number[]>;
  /** Collects garbage first. */
  heapBytes(): Promise<number>;
  stop(): Promise<void>;
}

const USER_SCHEDULES = 50;
const CONCURRENCY = 50;

const { db, pool, end } = openDatabase(process.argv[2] ?? "", POOL_SIZE, {
  idleTimeoutMillis: 10_000,
});
const waitsMs: number[] = [];
let worker: Worker | undefined;

const ignore = (): void => undefined;

function print(...parts: readonly unknown[]): void {
  const line = format(...parts);
  // Only one worker writes the journal, so that both jobs and journal entries need pruning.
  if (line.includes(PLANNED_FAILURE) || line.startsWith("retention.differs")) return;
  process.stderr.write(`${line}\n`);
}

serve<SoakRpc>({
  async install() {
    await migrate(drizzle(pool), { migrationsFolder: "drizzle" });
    await pool.query("create table effects (n integer)");
    await Promise.all(
      Array.from({ length: USER_SCHEDULES }, (_, user) =>
        db.transaction((tx) =>
          queue.schedule(tx, "scheduled", {}, { key: `user ${user}`, cron: "* * * * *" }),
        ),
      ),
    );
  },
  enqueue: ({ from, count }) => enqueueMix(db, from, count),
  async work({ retentionSeconds, hasJournal }) {
    const period = { seconds: retentionSeconds };
    worker = createWorker({
      queue,
      db,
      concurrency: CONCURRENCY,
      handlers: createHandlers(db, (waitedMs) => waitsMs.push(waitedMs)),
      userSchedules: true,
      retention: {
        ...(hasJournal ? { done: "journal", journal: period } : { done: period }),
        failed: period,
        cancelled: period,
        processedKeys: period,
      },
      instrumentation: logEvents({ debug: ignore, info: ignore, warn: print, error: print }),
    });
    await worker.start();
  },
  takeWaitsMs: async () => waitsMs.splice(0),
  async heapBytes() {
    globalThis.gc?.();
    return process.memoryUsage().heapUsed;
  },
  async stop() {
    await worker?.stop();
    await end();
  },
});
