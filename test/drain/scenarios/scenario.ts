/** The shape of a row in the table of drain scenarios. */
import type { LimitOverride, QueueLimit } from "drizzle-queue";

/** The jobs of one name. */
export interface JobKind {
  /** How long the handler, or each step, takes. A call aborts its handlers after 120 seconds. */
  readonly seconds: number;
  /** The jobs, or the steps of each job, that take another time, numbered from 1. */
  readonly slow?: { readonly seconds: number; readonly nths: readonly number[] };
  /** The drain's `longestRun` for this name, in seconds. */
  readonly longestRun?: number;
  /** How many are due before the first call. */
  readonly atStart?: number;
  /** How many more arrive before each call. */
  readonly perCall?: number;
  /** How many user schedules are due at each call. */
  readonly scheduled?: number;
  /** How many arrive 48 seconds into the first call. */
  readonly midCall?: number;
  /** How many of the first jobs `finishedByCall` and `repeats` are about. */
  readonly watched?: number;
  readonly queue?: string;
  readonly priority?: 0 | 4 | 9;
  readonly maxAttempts?: number;
  readonly limitKeys?: number;
  /** Its own limit holds it back, so less urgent jobs may rightly go first. */
  readonly isHeldBack?: true;
  /** Its worker was killed, and its lease has expired. */
  readonly hasCrashed?: true;
  /** Its jobs were enqueued under an earlier name. */
  readonly isRenamed?: true;
  readonly batchSize?: number;
  readonly steps?: number;
  /** The name of a job that it waits for before its steps. */
  readonly child?: string;
}

/** Upper bounds, which hold whichever queues the drain draws. */
export interface Bounds {
  /** The call by which all watched jobs have finished. "never" requires that one does not. */
  readonly finishedByCall: number | "never";
  /** How often a watched job, or one of its steps, starts again. */
  readonly repeats: number;
  /** The same for any other job. */
  readonly otherRepeats: number;
  /** How many jobs start at the beginning of a call although a more urgent job gets no slot. */
  readonly inversions: number;
  /** The names that `listProblems` reports as late, if ten minutes pass after each call. */
  readonly late?: readonly string[];
  /** The jobs that get `job.cut_off` advice, from their second abort on. No other job gets any. */
  readonly advice?: {
    readonly names: readonly string[];
    readonly startedLate: boolean;
    /** With a lucky draw, no job is aborted twice. */
    readonly isByChance?: true;
  };
}

export interface Scenario {
  readonly title: string;
  readonly jobs: Readonly<Record<string, JobKind>>;
  readonly limits?: Readonly<Record<string, QueueLimit>>;
  /** What an operator has set with `setLimit`. */
  readonly overrides?: Readonly<Record<string, LimitOverride>>;
  /** @default 10 */
  readonly slots?: number;
  readonly ownSlots?: Readonly<Record<string, number>>;
  readonly calls: number;
  /** Calls begin this often, in two processes by turns. @default each follows the last */
  readonly callEverySeconds?: number;
  /** They hold for a warm drain, and for a new drain in each call. */
  readonly bounds: Bounds;
  /** Every sample includes it. These have failed in a release. */
  readonly isInEverySample?: true;
}
