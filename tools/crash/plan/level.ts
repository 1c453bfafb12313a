import { PREVIOUS_VERSION, type Version } from "../../../test/compatibility/versions.js";

/** The size of a run. */
export interface CrashLevel {
  readonly name: "T0" | "T1" | "T2" | "throughput" | "point";
  readonly jobs: number;
  readonly workers: number;
  readonly producers: number;
  readonly concurrency: number;
  readonly leaseMs: number;
  /** Duration of the phase in which jobs are enqueued and faults injected. */
  readonly chaosMs: number;
  /** The initial part of `chaosMs` that has no faults. */
  readonly calmMs: number;
  /** Time allowed for the queue to drain after the last fault. */
  readonly quietMs: number;
  readonly kills: number;
  readonly pauses: number;
  readonly terms: number;
  readonly connectionFaults: number;
  /** How many of `connectionFaults` target a COMMIT. */
  readonly commitFaults: number;
  /** How many of `connectionFaults` delay a worker's statements until its leases have expired. */
  readonly lateFaults: number;
  readonly restarts: number;
  readonly terminations: number;
  readonly hostilePhases: number;
  /** Number of jobs that an operator cancels. */
  readonly cancels: number;
  /** Number of failed or cancelled jobs that an operator requeues. */
  readonly requeues: number;
  /**
   * Number of extra jobs that run long enough to be cancelled. They have top priority and start
   * over after each kill, so too many would fill every slot.
   */
  readonly unwanted: number;
  /**
   * Number of jobs with a forced lease takeover. Each delays a worker's writes for seconds, so one
   * per second would stall most workers permanently.
   */
  readonly contested: number;
  /** Number of jobs with durable steps. */
  readonly durable: number;
  /** How many jobs run in batches. */
  readonly batched: number;
  /** How many jobs have a limit key. */
  readonly limited: number;
  /** Number of jobs with a per-key rate limit. */
  readonly rated: number;
  /** How long to observe idle workers after the queue drains. 0 skips the observation. */
  readonly idleMs: number;
  /** The earlier release that runs alongside this version, if any. */
  readonly beside?: Version;
}

/** Sized for every commit: takes at most a minute. */
export const T0: CrashLevel = {
  name: "T0",
  jobs: 2_000,
  workers: 4,
  producers: 3,
  concurrency: 8,
  leaseMs: 3_000,
  chaosMs: 18_000,
  calmMs: 1_000,
  quietMs: 120_000,
  kills: 20,
  pauses: 10,
  terms: 4,
  connectionFaults: 60,
  commitFaults: 18,
  lateFaults: 9,
  restarts: 2,
  terminations: 2,
  hostilePhases: 1,
  cancels: 50,
  requeues: 12,
  unwanted: 30,
  contested: 10,
  durable: 40,
  batched: 200,
  limited: 120,
  rated: 300,
  idleMs: 3_000,
};

/** Run before a release. Takes 8 to 14 minutes. */
const T1: CrashLevel = {
  name: "T1",
  jobs: 20_000,
  workers: 6,
  producers: 3,
  concurrency: 8,
  leaseMs: 5_000,
  chaosMs: 300_000,
  calmMs: 1_000,
  // This level overloads two slow cores, which then need about 500 s.
  quietMs: 900_000,
  kills: 200,
  pauses: 100,
  terms: 20,
  connectionFaults: 1_000,
  commitFaults: 100,
  lateFaults: 40,
  restarts: 10,
  terminations: 10,
  hostilePhases: 4,
  cancels: 400,
  requeues: 100,
  unwanted: 100,
  contested: 24,
  durable: 400,
  batched: 2_000,
  limited: 1_500,
  rated: 3_000,
  idleMs: 10_000,
};

/** The largest level. */
const T2: CrashLevel = {
  ...T1,
  name: "T2",
  jobs: 100_000,
  workers: 8,
  chaosMs: 1_800_000,
  quietMs: 600_000,
  kills: 1_000,
  pauses: 400,
  terms: 60,
  connectionFaults: 5_000,
  commitFaults: 500,
  lateFaults: 200,
  restarts: 40,
  terminations: 40,
  hostilePhases: 20,
  cancels: 2_000,
  requeues: 500,
  unwanted: 500,
  contested: 100,
  durable: 2_000,
  batched: 10_000,
  limited: 6_000,
  rated: 12_000,
  idleMs: 60_000,
};

/**
 * Compares the throughput of saturated workers without faults and with one kill and five connection
 * faults per second.
 */
const THROUGHPUT_LEVEL: CrashLevel = {
  ...T1,
  name: "throughput",
  jobs: 12_000,
  workers: 8,
  chaosMs: 50_000,
  calmMs: 20_000,
  quietMs: 180_000,
  kills: 30,
  pauses: 0,
  terms: 0,
  connectionFaults: 150,
  commitFaults: 15,
  lateFaults: 0,
  restarts: 0,
  terminations: 0,
  hostilePhases: 0,
  cancels: 0,
  requeues: 0,
  unwanted: 0,
  contested: 0,
  durable: 0,
  batched: 0,
  limited: 0,
  rated: 0,
  idleMs: 6_000,
};

/** The level for crash-point runs: one job of each kind, and a short lease for fast recovery. */
export const CRASH_POINT_LEVEL: CrashLevel = {
  ...T0,
  name: "point",
  jobs: 0,
  unwanted: 0,
  contested: 0,
  durable: 0,
  batched: 0,
  limited: 0,
  rated: 0,
  workers: 1,
  producers: 1,
  leaseMs: 1_000,
  quietMs: 60_000,
};

/** Turns a level into a mixed-version run, whose six deploy phases need at least 30 s. */
export const withOldRelease = (level: CrashLevel): CrashLevel => ({
  ...level,
  beside: PREVIOUS_VERSION,
  chaosMs: Math.max(level.chaosMs, 30_000),
});

/** The smallest mixed-version run in which jobs of each kind pass between the versions. */
export const SMALL_MIXED_VERSION_LEVEL: CrashLevel = {
  ...withOldRelease(T0),
  jobs: 300,
  kills: 12,
  pauses: 3,
  terms: 0,
  connectionFaults: 12,
  commitFaults: 6,
  lateFaults: 2,
  restarts: 1,
  hostilePhases: 0,
  cancels: 10,
  requeues: 4,
  unwanted: 4,
  contested: 2,
  batched: 60,
  idleMs: 0,
};

export const LEVELS: Readonly<Record<string, CrashLevel>> = {
  T0,
  T1,
  T2,
  throughput: THROUGHPUT_LEVEL,
};
