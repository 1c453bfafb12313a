/** What an app declares as `limits` of its queues. `features/limits` and `features/backlog` check and hold them. */
import type { Duration } from "../base/duration.js";

/**
 * The limit of a queue, across all workers. Give one of the four, or several.
 *
 * A busy worker alternates between limited queues and its other queues, whatever their priorities
 * are. Each limited queue costs a statement of its own for each claim and each poll, up to ten a
 * second in a busy worker. `waiting` alone changes nothing for workers.
 */
export interface QueueLimit {
  /** How many jobs may run at once: 1 to 1,000. @default any number, with `perKey` 1_000 */
  readonly running?: number | undefined;
  /** How many jobs may start in a time. Retries count. @default any number */
  readonly starts?: StartRate | StartRateInMs | undefined;
  /**
   * What each key may use of the queue, whatever the others enqueue. Keys are what the `limitKey` of
   * job definitions gives, mostly customers. Keys that have jobs take turns. Jobs without a key
   * take theirs together, and only the queue's own limit holds for them.
   * @default any share
   */
  readonly perKey?: KeyLimit | undefined;
  /**
   * How much may wait in the queue, such as `{ jobs: 100_000 }`. The limit also holds while no worker runs.
   * @default any amount
   */
  readonly waiting?: BacklogOptions | undefined;
}

/**
 * Limits the backlog of a queue: the jobs that wait in it. Give `jobs`, `bytes` or both.
 *
 * Enqueues never wait for each other, so they may go a little beyond the limit. docs/backlogs.md says how far.
 *
 * @example
 * createQueue({ jobs, limits: { default: { waiting: { jobs: 100_000, bytes: 50_000_000 } } } });
 */
export interface BacklogOptions {
  /** How many jobs may be queued, due or not: 1 to 10,000,000. @default any number */
  readonly jobs?: number | undefined;
  /**
   * How many bytes their payloads may take in the table, where large ones are compressed: 1 to
   * 1,000,000,000,000. @default any number
   */
  readonly bytes?: number | undefined;
  /**
   * What becomes of an enqueue beyond the limit. `refuse`: it rejects with `BACKLOG_FULL`. `report`:
   * it succeeds. Both send the event `backlog.full`, at most every ten seconds for each process and
   * queue. @default "refuse"
   */
  readonly whenFull?: "refuse" | "report" | undefined;
}

/** The limit of a queue's backlog as `queue.limits` has it, with the default filled in. */
export interface BacklogLimit {
  /** How many jobs may be queued. Undefined for any number. */
  readonly jobs: number | undefined;
  /** How many bytes their payloads may take. Undefined for any number. */
  readonly bytes: number | undefined;
  /** What becomes of an enqueue beyond the limit. */
  readonly whenFull: "refuse" | "report";
  /** @deprecated It is always undefined. */
  readonly createGuard: unknown;
}

/** The limit of each limit key of a queue. Give one of the two, or both. */
export interface KeyLimit {
  /** How many jobs of a key may run at once: 1 to 1,000, and no more than `running` of the queue. @default as many as of the queue */
  readonly running?: number | undefined;
  /** How many jobs of a key may start in a time. Retries count. The queue's `starts` holds too. @default any number */
  readonly starts?: StartRate | StartRateInMs | undefined;
}

/** What `setLimit` puts in place of the limit in the code. What it leaves out is as in the code. */
export type LimitOverride = Pick<QueueLimit, "running" | "starts" | "perKey">;

/** At most `count` starts in any period of the length `per`, wherever it begins. */
export interface StartRate {
  /** 1 to 1,000. For more, choose a shorter period. */
  readonly count: number;
  /** The length of the period: from a millisecond to a day. */
  readonly per: Duration;
  /** @deprecated Use `per`, which takes a duration. */
  readonly perMs?: undefined;
}

/** A rate with the deprecated name of its period. */
interface StartRateInMs {
  readonly count: number;
  readonly per?: undefined;
  /** @deprecated Use `per`, which takes a duration. This one takes milliseconds. */
  readonly perMs: number;
}

/** A rate as the library returns it: at most `count` starts in any period of `perMs`. */
export interface StartLimit {
  /** 1 to 1,000. For more, choose a shorter period. */
  readonly count: number;
  /** The length of the period in milliseconds: 1 to 86,400,000, a day. */
  readonly perMs: number;
}

/** The limits of an app's queues, by queue name. */
export type QueueLimits = Readonly<Record<string, QueueLimit>>;

/** The limit of a queue or a limit key as the library returns and stores it: each period is in milliseconds. */
export interface StoredLimit extends LimitOverride {
  readonly starts?: StartLimit | undefined;
  readonly perKey?: StoredKeyLimit | undefined;
}

/** The limit of each limit key, as it is read back. */
export interface StoredKeyLimit extends KeyLimit {
  readonly starts?: StartLimit | undefined;
}

/** The limit of a queue as a queue object has it: `perKey` has its `running`, and `waiting` its `whenFull`. */
interface CheckedLimit extends QueueLimit {
  readonly starts?: StartLimit | undefined;
  readonly perKey?: (StoredKeyLimit & { readonly running: number }) | undefined;
  readonly waiting?: BacklogLimit | undefined;
}

/** The limits as a queue object has them. */
export type CheckedLimits = Readonly<Record<string, CheckedLimit>>;

/**
 * The highest number in a limit. Each claim of a limited queue reads and writes the ids and times
 * of this many jobs.
 */
export const HIGHEST_LIMIT = 1_000;

/** Whether workers have to hold this limit when they claim. */
export const limitsClaims = (limit: QueueLimit | undefined): boolean =>
  (limit?.running ?? limit?.starts ?? limit?.perKey) !== undefined;
