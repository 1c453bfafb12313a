/**
 * The sample app that all libraries run. It enqueues a job with an idempotency key in the
 * transaction that inserts an order, and each job inserts one row into `effects`.
 */
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import type { TxOf } from "drizzle-queue";
import type pg from "pg";
import { type AppSettings, FLEET_JOB_NAMES, POOL_SIZE } from "../app-entries.js";
import { clockMs } from "../clock.js";
import type { Contender, ContenderOptions } from "../contender.js";
import { type Database, openDatabase } from "./database.js";

export type Transaction = TxOf<Database>;

export interface Job {
  readonly n: number;
  readonly key: string;
  /** An index into the app's job names. */
  readonly nameIndex: number;
}

export interface App extends Pick<ContenderOptions, "url" | "concurrency"> {
  readonly db: Database;
  readonly pool: pg.Pool;
  readonly names: readonly string[];
  readonly settings: AppSettings;
  end(): Promise<void>;
}

/** Calls `write`, and reports the jobs with these numbers to the benchmark. */
export type RunJobs = (numbers: readonly number[], write: () => Promise<unknown>) => Promise<void>;

/** The queue operations that the sample app uses. */
export interface Library {
  install(): Promise<void>;
  enqueue(tx: Transaction, job: Job): Promise<unknown>;
  enqueueMany(jobs: readonly Job[]): Promise<unknown>;
  start(run: RunJobs): Promise<unknown>;
  /** Returns a function that runs the due jobs, given how many to expect. */
  createDrain(run: RunJobs): (jobs: number) => Promise<unknown>;
  /** Stops the timers that a drain has left. */
  stop?(): Promise<void>;
}

const orders = pgTable("orders", { n: integer().notNull() });
export const effects = pgTable("effects", { n: integer() });
/** Keys of finished jobs, for a library that cannot complete a job in the app's transaction. */
export const seen = pgTable("seen", { key: text().primaryKey() });

const TABLES = `
  create table orders (n integer not null);
  create table if not exists effects (n integer);
  create table seen (key text primary key)`;

const SEED_BATCH = 5_000;

/** Returns a query that starts when it is awaited. */
export const writeEffect = (tx: Transaction, n: number): Promise<unknown> =>
  tx.insert(effects).values({ n });

export async function writeBatch(tx: Transaction, numbers: readonly number[]): Promise<void> {
  await tx.execute(sql`insert into effects select unnest(${sql.param(numbers)}::int[])`);
}

function connect({ url, concurrency, settings: rawSettings }: ContenderOptions): App {
  const settings: AppSettings = rawSettings;
  const { queues, poolSize = POOL_SIZE } = settings;
  const database = openDatabase(url, poolSize, settings);
  const length = queues === undefined ? 1 : FLEET_JOB_NAMES;
  const names = Array.from({ length }, (_, index) => `area.some-job-${index}`);
  return { ...database, url, concurrency: settings.concurrency ?? concurrency, names, settings };
}

/** Opens the app on a library. Its worker runs until the process is killed. */
export function openApp(options: ContenderOptions, create: (app: App) => Library): Contender {
  const app = connect(options);
  const { db, pool, names, settings } = app;
  const library = create(app);
  // 37 is coprime to the number of names, so consecutive jobs visit all names and queues.
  const createJob = (n: number): Job => ({
    n,
    key: randomUUID(),
    nameIndex: (n * 37) % names.length,
  });
  let started = 0;
  let drain: ((jobs: number) => Promise<unknown>) | undefined;
  let waitMs = 0;
  const startedAt: number[] = [];
  return {
    async install() {
      await library.install();
      await pool.query(TABLES);
    },
    async seed(count, from = 0) {
      const jobs = Array.from({ length: count }, (_, index) => createJob(from + index));
      while (jobs.length > 0) await library.enqueueMany(jobs.splice(0, SEED_BATCH));
    },
    enqueue: (n) =>
      db.transaction(async (tx) => {
        await tx.insert(orders).values({ n });
        await library.enqueue(tx, createJob(n));
      }),
    async start(handler) {
      // The fleet benchmark records when jobs start; the others record when they finish.
      const reportsStart = settings.queues !== undefined;
      await library.start(async (numbers, write) => {
        started += numbers.length;
        if (!reportsStart) await write();
        for (const n of numbers) await handler(n);
        if (reportsStart) await write();
      });
    },
    async runDue(jobs, handlerMs) {
      waitMs = handlerMs;
      drain ??= library.createDrain(async (_, write) => {
        startedAt.push(clockMs());
        if (waitMs > 0) await sleep(waitMs);
        await write();
      });
      await drain(jobs);
      return startedAt.splice(0);
    },
    isUnfinished: async () => (await db.$count(effects)) < started,
    async stop() {
      await library.stop?.();
      await app.end();
    },
  };
}
