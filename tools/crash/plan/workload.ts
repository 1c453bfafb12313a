import type { CrashLevel } from "./level.js";
import { createRandom, type Random } from "./random.js";
import { TENANT_COUNT } from "./rates.js";

/** The behavior of a test job. */
export type JobKind =
  /** Commits its effect together with its completion. */
  | "effect"
  /** Has only an external effect. The worker completes the job when the handler returns. */
  | "settle"
  | "delayed"
  /** Throws on its first attempts. */
  | "flaky"
  /** Kills its process at each attempt. */
  | "poison"
  /** Has an idempotency key that three producers use. */
  | "keyed"
  | "keyed-settle"
  /** Runs for three times the lease duration. */
  | "long"
  /** Blocks the event loop. */
  | "blocking"
  /** Never returns, and times out. */
  | "hanging"
  /** Fails permanently by throwing `FailJob`. */
  | "hopeless"
  /** Snoozes or runs until its `finishWithin` deadline fails it. */
  | "late"
  | "snoozing"
  /** Sleeps inside its commit transaction. */
  | "slow-commit"
  /** The first worker's commit or settle arrives after another worker has reclaimed the job. */
  | "contested"
  | "contested-settle"
  /** Enqueues another job in its commit. */
  | "parent"
  /** The follow-up of a failed job. Producers never enqueue it. */
  | "echo"
  /** Runs long enough to be cancelled while running. */
  | "unwanted"
  | "nasty"
  /** Uses durable steps and waits, including waits for child jobs. */
  | "durable"
  /** Writes output in its steps and between them. */
  | "streaming"
  /** A child enqueued by a step. `broken-leaf` fails permanently. */
  | "leaf"
  | "broken-leaf"
  /** Runs and commits in a batch. Some throw on their first attempts. */
  | "batched"
  /** Has an ordering key that many others have too; some throw at their first attempt. */
  | "ordered"
  /** Like `ordered` but without `commit()`, so its settle statement starts the key's next job. */
  | "ordered-settle"
  /** Has a limit key that many others have too; some throw at their first attempt. */
  | "limited"
  /** Has no limit key, but is in a queue with per-key limits. */
  | "keyless"
  /** Is subject to both a per-key and a queue rate limit. */
  | "rated"
  /** Like `rated`, but the enqueuing transaction also overrides the key's limit. */
  | "upgrading"
  /** Like `rated`, but the first attempt snoozes and throttles its limit key or queue. */
  | "holding"
  /**
   * Replaces the payload of its ordering key's queued job. Only in crash-point and mixed-version
   * runs.
   */
  | "debounced";

/** One job that a producer will enqueue. */
export interface PlannedJob {
  /** The job's number in the ledger. Enqueues with the same idempotency key share it. */
  readonly no: number;
  readonly kind: JobKind;
  /** When to enqueue, relative to the start of the run. */
  readonly atMs: number;
  readonly producer: number;
  /** Selects `enqueue`, `enqueueMany`, `enqueueNow` or the SQL function. */
  readonly way: "transaction" | "batch" | "now" | "sql";
  /** The transaction is rolled back on purpose. */
  readonly rollsBack: boolean;
  /** How long the handler works, in milliseconds. */
  readonly workMs: number;
  /** How many attempts throw. */
  readonly fails: number;
}

/** Number of ordering keys, small enough that each always has a backlog. */
export const KEY_COUNT = 4;

export const orderingKeyFor = (no: number): string => `line ${no % KEY_COUNT}`;

/** The limit key of a `limited` job. There are few keys, so each always has a backlog. */
export const limitKeyFor = (no: number): string => `customer ${no % KEY_COUNT}`;

/** Jobs of each kind per 1,000, unless the level sets the count. The rest are `effect` jobs. */
const JOB_MIX: readonly (readonly [JobKind, number | "half of contested"])[] = [
  ["settle", 90],
  ["ordered-settle", 60],
  ["delayed", 100],
  ["flaky", 80],
  ["keyed", 60],
  ["keyed-settle", 10],
  ["snoozing", 20],
  ["slow-commit", 30],
  ["parent", 40],
  ["ordered", 100],
  ["nasty", 10],
  ["hopeless", 10],
  ["long", 4],
  ["blocking", 2],
  ["hanging", 5],
  ["contested", "half of contested"],
  ["contested-settle", "half of contested"],
  // Each poison job kills three processes. More would leave no time for other faults.
  ["poison", 1],
];

const EARLY_KINDS: ReadonlySet<JobKind> = new Set(["long", "blocking", "poison"]);

/** Generates the jobs to enqueue. Deterministic for a level and seed. */
export function makeWorkload(level: CrashLevel, seed: number): PlannedJob[] {
  if (level.name === "throughput") return uniformWorkload(level);
  return level.name === "point" ? crashPointWorkload(level) : mixedWorkload(level, seed);
}

/**
 * Identical jobs, all enqueued at the start so that no worker is idle. They sleep and use little
 * CPU.
 */
const uniformWorkload = ({ jobs, producers }: CrashLevel): PlannedJob[] =>
  Array.from({ length: jobs }, (_, index) => ({
    no: index + 1,
    kind: "effect",
    atMs: 0,
    producer: (index % producers) + 1,
    way: "batch",
    rollsBack: false,
    workMs: 250,
    fails: 0,
  }));

/** One job of each kind, rotating through the enqueue methods. No poison jobs. */
function crashPointWorkload({ leaseMs }: CrashLevel): PlannedJob[] {
  const kinds: readonly JobKind[] = [
    "effect",
    "settle",
    "flaky",
    "keyed",
    "keyed",
    "keyed-settle",
    "snoozing",
    "parent",
    "hopeless",
    "long",
    "delayed",
    "ordered",
    "ordered",
    "ordered",
    "durable",
    "batched",
    "batched",
    "batched",
    "limited",
    "limited",
    "limited",
    "keyless",
    "ordered-settle",
    "ordered-settle",
    "ordered-settle",
    "upgrading",
    "holding",
    "debounced",
  ];
  const ways = ["transaction", "batch", "now"] as const;
  return kinds.map((kind, index) => ({
    no: chooseJobNumber(kind, index),
    kind,
    atMs: 0,
    producer: 1,
    way: needsTransaction(kind) ? "transaction" : (ways[index % ways.length] ?? "now"),
    rollsBack: false,
    // `ordered-settle` is slow enough that the key's next job is enqueued before it finishes.
    workMs: { long: leaseMs * 1.2, "ordered-settle": 100 }[kind as string] ?? 5,
    fails: kind === "flaky" ? 1 : 0,
  }));
}

/**
 * Kinds that always enqueue in a transaction. A durable job's enqueue must be over before its
 * message is sent, but `enqueueNow` may still execute after the producer has timed out.
 */
const needsTransaction = (kind: JobKind): boolean =>
  ["keyed", "keyed-settle", "durable", "debounced", "upgrading"].includes(kind);

/** Numbers the jobs so that those of one kind share their idempotency, ordering or limit key. */
function chooseJobNumber(kind: JobKind, index: number): number {
  if (kind === "keyed") return 4;
  return kind.startsWith("ordered") || kind === "limited" ? (index + 1) * KEY_COUNT : index + 1;
}

function mixedWorkload(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0x5eed);
  const kinds = random.shuffle(listJobKinds(level));
  const spanMs = level.chaosMs * 0.92;
  const turns = kinds.filter(isContested).length;
  let turnsTaken = 0;
  // Stagger the contested jobs: if all workers were delayed at once, none could reclaim a job.
  const turn = (): number => Math.round(spanMs * (0.1 + (0.6 * turnsTaken++) / turns));
  return kinds
    .map((kind, index) => (isLate(level, kind, index) ? "late" : kind))
    .flatMap((kind, index): PlannedJob[] => {
      const job = planJob(random, level, { no: index + 1, kind, spanMs });
      if (isContested(kind)) return [{ ...job, rollsBack: false, atMs: turn() }];
      if (kind !== "keyed" && kind !== "keyed-settle") return [job];
      // Every producer enqueues the same idempotency key at about the same time.
      return Array.from({ length: level.producers }, (_, producer) => ({
        ...job,
        producer: producer + 1,
        atMs: job.atMs + random.integer(0, 150),
        rollsBack: random.next() < 0.2,
      }));
    })
    .concat(
      planCancelTargets(level, seed),
      planDurableJobs(level, seed),
      planBatchedJobs(level, seed),
      planLimitedJobs(level, seed),
      planDebouncedJobs(level, seed),
      planRateLimitedJobs(level, seed),
      planStreamingJobs(level, seed),
    )
    .map((job) => (usesSqlEnqueue(level, job) ? { ...job, way: "sql" as const } : job))
    .sort((a, b) => a.atMs - b.atMs);
}

/** Long enough for a cancel request and a lease renewal to happen before the job finishes. */
export const cancelTargetDurationMs = (leaseMs: number): number => Math.round(leaseMs * 1.5);

/** Each of the following generators has its own random stream, so it does not affect other jobs. */
function planCancelTargets(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0x0def5);
  const spanMs = level.chaosMs * 0.8;
  return Array.from({ length: level.unwanted }, (_, index) =>
    planJob(random, level, { no: level.jobs + index + 1, kind: "unwanted", spanMs }),
  );
}

/** Durable jobs are enqueued early, since each needs several runs. */
function planDurableJobs(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0xd04ab1e);
  const spanMs = level.chaosMs * 0.8;
  const first = level.jobs + level.unwanted + 1;
  return Array.from({ length: level.durable }, (_, index) =>
    planJob(random, level, { no: first + index, kind: "durable", spanMs }),
  );
}

/** Batched jobs are enqueued in clusters, as if by one app transaction. */
function planBatchedJobs(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0xba7c4);
  const first = level.jobs + level.unwanted + level.durable + 1;
  let cluster: Pick<PlannedJob, "atMs" | "producer"> | undefined;
  return Array.from({ length: level.batched }, (_, index) => {
    const facts = { no: first + index, kind: "batched", spanMs: level.chaosMs * 0.9 } as const;
    const job = planJob(random, level, facts);
    if (cluster === undefined || random.next() < 0.1) cluster = job;
    const { atMs, producer } = cluster;
    return { ...job, atMs, producer, way: "batch", rollsBack: false };
  });
}

/** Every fifth job in the limited queue has no limit key. */
function planLimitedJobs(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0x11317ed);
  // Invariant V4 needs jobs with a limit key in the last deploy phase of a mixed-version run.
  const spanMs = level.chaosMs * (level.beside === undefined ? 0.8 : 0.98);
  const first = level.jobs + level.unwanted + level.durable + level.batched + 1;
  return Array.from({ length: level.limited }, (_, index) =>
    planJob(random, level, {
      no: first + index,
      kind: index % 5 === 4 ? "keyless" : "limited",
      spanMs,
    }),
  );
}

/** Mixed-version runs get as many debounced jobs as limited jobs. */
function planDebouncedJobs(level: CrashLevel, seed: number): PlannedJob[] {
  if (level.beside === undefined) return [];
  const random = createRandom(seed ^ 0xdeb0);
  const spanMs = level.chaosMs * 0.9;
  const others = level.jobs + level.unwanted + level.durable + level.batched + level.limited;
  const first = others + level.rated + Math.floor(level.durable / 2) + 1;
  return Array.from({ length: level.limited }, (_, index) =>
    planJob(random, level, { no: first + index, kind: "debounced", spanMs }),
  );
}

/** Each burst exceeds every tenant's rate limit. */
const BURST_SIZE = 5 * TENANT_COUNT;

function planRateLimitedJobs(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0x4a7ed);
  const first = level.jobs + level.unwanted + level.durable + level.batched + level.limited + 1;
  const betweenMs = (level.chaosMs * 0.8 * BURST_SIZE) / level.rated;
  return Array.from({ length: level.rated }, (_, index) => {
    const kind = random.next() < 0.8 ? "rated" : random.pick(["upgrading", "holding"] as const);
    const job = planJob(random, level, { no: first + index, kind, spanMs: 1_000 });
    const burstMs = level.calmMs + Math.round(Math.floor(index / BURST_SIZE) * betweenMs);
    return { ...job, atMs: burstMs + job.atMs };
  });
}

/** There are half as many streaming jobs as durable jobs. */
function planStreamingJobs(level: CrashLevel, seed: number): PlannedJob[] {
  const random = createRandom(seed ^ 0x57ea);
  const spanMs = level.chaosMs * 0.8;
  const others = level.jobs + level.unwanted + level.durable + level.batched + level.limited;
  return Array.from({ length: level.durable / 2 }, (_, index) =>
    planJob(random, level, { no: others + level.rated + index + 1, kind: "streaming", spanMs }),
  );
}

const SQL_ENQUEUE_KINDS: ReadonlySet<JobKind> = new Set([
  "effect",
  "ordered",
  "limited",
  "keyless",
]);

/** The previous release's SQL function stays installed, and is called in every deploy phase. */
const usesSqlEnqueue = ({ beside }: CrashLevel, { kind, way, no }: PlannedJob): boolean =>
  beside !== undefined && SQL_ENQUEUE_KINDS.has(kind) && way === "transaction" && no % 3 !== 0;

/** Half of the `hopeless` jobs fail by a deadline instead, unless an earlier release takes part. */
const isLate = ({ beside }: CrashLevel, kind: JobKind, index: number): boolean =>
  beside === undefined && kind === "hopeless" && index % 2 === 0;

const isContested = (kind: JobKind): boolean => kind.startsWith("contested");

function listJobKinds({ jobs, contested }: CrashLevel): JobKind[] {
  const special = JOB_MIX.flatMap(([kind, share]) => {
    const length = typeof share === "number" ? Math.round((jobs * share) / 1_000) : contested / 2;
    return Array.from({ length }, () => kind);
  });
  const plain = Array.from({ length: jobs - special.length }, (): JobKind => "effect");
  return [...special, ...plain];
}

interface PlanJobOptions {
  readonly no: number;
  readonly kind: JobKind;
  readonly spanMs: number;
}

function planJob(
  random: Random,
  level: CrashLevel,
  { no, kind, spanMs }: PlanJobOptions,
): PlannedJob {
  const way = random.pick(["transaction", "transaction", "batch", "now"] as const);
  return {
    no,
    kind,
    // Enqueue slow and disruptive jobs early, so that the run finishes in time.
    atMs: Math.round(random.next() * spanMs * (EARLY_KINDS.has(kind) ? 0.4 : 1)),
    producer: random.integer(1, level.producers),
    way: needsTransaction(kind) ? "transaction" : way,
    rollsBack: way === "transaction" && random.next() < 0.08,
    workMs: chooseDurationMs(random, level, kind),
    fails: chooseFailureCount(random, kind),
  };
}

function chooseFailureCount(random: Random, kind: JobKind): number {
  if (kind === "flaky") return random.integer(1, 4);
  if (kind === "batched") return random.next() < 0.05 ? random.integer(1, 2) : 0;
  return (kind === "ordered" || kind === "limited") && random.next() < 0.1 ? 1 : 0;
}

function chooseDurationMs(random: Random, { leaseMs }: CrashLevel, kind: JobKind): number {
  if (kind === "long") return leaseMs * 3;
  if (kind === "unwanted") return cancelTargetDurationMs(leaseMs);
  if (kind === "slow-commit") return Math.round(leaseMs * (0.2 + random.next() * 0.25));
  if (kind === "blocking") return Math.round(leaseMs * (0.2 + random.next()));
  // Long enough that other jobs with the same limit key have to wait.
  if (kind === "limited" || kind === "rated") return random.integer(10, 200);
  return random.next() < 0.1 ? random.integer(50, 400) : random.integer(0, 20);
}
