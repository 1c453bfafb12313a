/** The library configurations that run the sample app in `contenders/app.ts`. */
import type { BenchEntry } from "./contender.js";

export const POOL_SIZE = 10;
export const BATCH_SIZE = 100;
export const FLEET_JOB_NAMES = 100;
export const FLEET_DELAYED_JOBS = 3_000;

export interface AppSettings {
  /** Defaults to node-postgres. */
  readonly driver?: "postgres.js 3.4" | "postgres.js 4";
  /** Connects through a proxy that hides the backend's process id. */
  readonly isProxied?: boolean;
  /** Passes `prepareBehindProxy: true` to `createQueue`. */
  readonly alwaysPrepares?: boolean;
  /** The option of postgres.js. */
  readonly prepare?: boolean;
  readonly pollIntervalMs?: number;
  readonly poolSize?: number;
  /** The size of a peer's node-postgres pool beside postgres.js. Defaults to 3. */
  readonly peerPoolSize?: number;
  /** The pool's idle timeout. Unset or 0 keeps idle connections open. "default" is the driver's. */
  readonly idleTimeoutMillis?: number | "default";
  /** Overrides `--concurrency`. */
  readonly concurrency?: number;
  /** Leaves the worker's settings and concurrency at the library's defaults, where they keep up. */
  readonly isUntuned?: boolean;
  /** Makes the app part of a fleet, with its job names spread over this many queues. */
  readonly queues?: number;
  /** With `queues`, the number of jobs that are due next month. */
  readonly delayedJobs?: number;
  /** Gives `commit` an async callback that awaits its insert, instead of one that returns it. */
  readonly awaitsInsert?: boolean;
  /** Runs jobs in batches, whose insert has one array parameter. */
  readonly batch?: true;
  /** For graphile-worker: writes key and effect in one statement, without a transaction block. */
  readonly isOneStatement?: boolean;
}

const appEntry = (name: string, module: string, family: string): BenchEntry => ({
  name,
  module,
  family,
  settings: {},
  database: "postgresql",
});

export const OURS = appEntry("drizzle-queue", "contenders/app-drizzle-queue.ts", "app_ours");
export const GRAPHILE = appEntry("graphile-worker", "peers/app-graphile-worker.js", "app_graphile");
export const PG_BOSS = appEntry("pg-boss", "peers/app-pg-boss.js", "app_pg_boss");

/** Copies an entry with extra settings, and appends `label` to its name. */
export const variant = (entry: BenchEntry, settings: AppSettings, label?: string): BenchEntry => ({
  ...entry,
  name: label === undefined ? entry.name : `${entry.name}, ${label}`,
  settings: { ...entry.settings, ...settings },
});
