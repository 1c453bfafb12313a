import type { QueueLimit } from "drizzle-queue";
import { getMigrationsPath, PREVIOUS_VERSION } from "../../test/compatibility/versions.js";
import type { BenchEntry, Guarantees } from "./contender.js";

const OUR_GUARANTEES: Omit<Guarantees, "doneRows"> = {
  fenced: "yes, by lease version",
  recovery: "30 s lease, renewed; recovered by a claim",
  enqueueInCallersTransaction: "yes, Drizzle's",
  typedPayload: "yes, by name, checked at both ends",
};
const GRAPHILE: Guarantees = {
  fenced: "no",
  doneRows: "deleted",
  recovery: "lock of 4 hours",
  enqueueInCallersTransaction: "by SQL function only",
  typedPayload: "by a global interface, not checked",
};
const PG_BOSS: Guarantees = {
  fenced: "by id and retry count",
  doneRows: "kept",
  recovery: "expires after 15 minutes; optional heartbeat",
  enqueueInCallersTransaction: "yes, by an adapter",
  typedPayload: "no",
};
const BULLMQ: Guarantees = {
  fenced: "yes, by lock token",
  doneRows: "kept",
  recovery: "30 s lock, renewed; recovered by a stalled-job check",
  enqueueInCallersTransaction: "no",
  typedPayload: "by a generic, not checked",
};

const postgresEntry = (entry: Omit<BenchEntry, "database">): BenchEntry => ({
  ...entry,
  database: "postgresql",
});

/** The drizzle-queue adapter. */
const OUR_MODULE = "contenders/drizzle-queue.ts";

const ourEntry = (name: string, family: string, settings: BenchEntry["settings"]): BenchEntry =>
  postgresEntry({
    name,
    module: OUR_MODULE,
    family,
    settings,
    semantics: { ...OUR_GUARANTEES, doneRows: settings["done"] === undefined ? "kept" : "deleted" },
  });

/** drizzle-queue with default settings. */
export const DEFAULT_ENTRY = ourEntry("drizzle-queue, rows kept (default)", "ours", {});

export const GRAPHILE_TUNED = postgresEntry({
  name: "graphile-worker, best-tuned",
  module: "peers/graphile-worker.js",
  family: "graphile",
  settings: { localQueueSize: 500, completeJobBatchDelay: 0 },
  semantics: GRAPHILE,
});

export const GRAPHILE_DEFAULT = postgresEntry({
  name: "graphile-worker, default",
  isSlow: true,
  module: "peers/graphile-worker.js",
  family: "graphile",
  settings: {},
  semantics: GRAPHILE,
});

export const PG_BOSS_DEFAULT = postgresEntry({
  name: "pg-boss, default",
  module: "peers/pg-boss.js",
  family: "pg_boss",
  settings: {},
});

/**
 * The rows of the drain tables. The closest rivals are adjacent, because machine speed
 * can drift within minutes. All entries get the same concurrency.
 */
export const ENTRIES: readonly BenchEntry[] = [
  ourEntry("drizzle-queue, done: 0", "ours_deleted", { done: 0 }),
  GRAPHILE_TUNED,
  DEFAULT_ENTRY,
  postgresEntry({
    name: "pg-boss, batch 500 × 4, burst",
    module: "peers/pg-boss.js",
    family: "pg_boss",
    settings: { work: { batchSize: 500, localConcurrency: 4, burstWhenBatchFull: true } },
    semantics: PG_BOSS,
  }),
  ourEntry("drizzle-queue, rows kept, full pages", "ours_full", { fillfactor: 100 }),
  GRAPHILE_DEFAULT,
  postgresEntry({
    name: "BullMQ on PostgreSQL",
    isSlow: true,
    module: "peers/bullmq.js",
    family: "bullmq",
    settings: {},
    semantics: BULLMQ,
  }),
];

/** Only measured if Redis is installed. */
export const REDIS_ENTRY: BenchEntry = {
  name: "BullMQ on Redis",
  isSlow: true,
  module: "peers/bullmq.js",
  family: "bullmq_redis",
  settings: {},
  database: "redis",
  semantics: BULLMQ,
};

/** Urgent empty jobs among slow ones of low priority. Each kind has its own limit keys. */
export interface PriorityMix {
  /** One job in this many is urgent. */
  readonly urgentEvery: number;
  readonly urgentKeys: number;
  readonly slowKeys: number;
  /** How long the handler of a slow job waits. */
  readonly slowMs: number;
}

/** The steps, limits, keys, priorities and context that a benchmark's jobs use. */
export interface JobWorkload {
  readonly does?: "three steps";
  readonly limit?: QueueLimit;
  /** Number of distinct ordering keys. */
  readonly orderingKeys?: number;
  /** Requires a `limit` with `perKey`. */
  readonly priorities?: PriorityMix;
  /** Gives the queue a context, and spreads the jobs over this many tenants. */
  readonly tenants?: number;
}

/** Workloads share a template database only if they store the same jobs. */
const familyOf = ({ limit, orderingKeys, priorities, tenants }: JobWorkload): string =>
  [
    limit === undefined ? "free" : "limited",
    orderingKeys ?? 0,
    priorities?.urgentEvery ?? 0,
    priorities?.urgentKeys ?? 0,
    priorities?.slowKeys ?? 0,
    tenants ?? 0,
  ].join("_");

/** Derives a drizzle-queue entry that runs the given workload. */
export const workloadEntry = (name: string, kind: JobWorkload): BenchEntry => ({
  ...DEFAULT_ENTRY,
  name,
  module: "contenders/kinds.ts",
  family: familyOf(kind),
  settings: { ...kind },
});

export const FASTEST_DBOS: BenchEntry = postgresEntry({
  name: "DBOS, called directly, pool of 100",
  module: "peers/dbos-drain.js",
  family: "dbos",
  settings: { poolSize: 100 },
});

/** Derives an entry that runs on the last release and its tables. */
export const onRelease = (entry: BenchEntry): BenchEntry => ({
  ...entry,
  name: `${entry.name}, ${PREVIOUS_VERSION}`,
  module: entry.module.replace(/\.ts$/, `-${PREVIOUS_VERSION}.ts`),
  family: `${entry.family}_release`,
  settings: {
    ...entry.settings,
    migrations: getMigrationsPath(PREVIOUS_VERSION),
  },
});
