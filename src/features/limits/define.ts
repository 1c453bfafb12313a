import { checkInteger, invalidOption, isObject, refuseUnknownOptions } from "../../base/options.js";
import type { JobMap } from "../../define/job-definition.js";
import { QueueError } from "../../errors.js";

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
  readonly starts?: StartLimit | undefined;
  /**
   * What each key may use of the queue, whatever the others enqueue. Keys are what the `limitKey` of
   * job definitions gives, mostly customers. Keys that have jobs take turns. Jobs without a key
   * take theirs together, and only `running` of the queue limits them.
   * @default any share
   */
  readonly perKey?: KeyLimit | undefined;
  /** How much may wait in the queue: `atMost({ jobs, bytes })`. @default any amount */
  readonly waiting?: BacklogLimit | undefined;
}

/** The limit of a queue's backlog, from `atMost`. */
export interface BacklogLimit {
  readonly jobs: number | undefined;
  readonly bytes: number | undefined;
  readonly whenFull: "refuse" | "report";
  /** For `createQueue` alone. It comes with the limit, so that other apps do not bundle it. */
  readonly createGuard: unknown;
}

/** Whether workers have to hold this limit when they claim. */
export const limitsClaims = (limit: QueueLimit | undefined): boolean =>
  (limit?.running ?? limit?.starts) !== undefined;

/** The limit of each key of a queue. */
export interface KeyLimit {
  /** How many jobs of a key may run at once: 1 to 1,000, and no more than `running` of the queue. */
  readonly running: number;
}

/** At most `count` starts in any period of `perMs`, wherever it begins. */
export interface StartLimit {
  /** 1 to 1,000. For more, choose a shorter period. */
  readonly count: number;
  /** The length of the period in milliseconds: 1 to 86,400,000, a day. */
  readonly perMs: number;
}

/** The limits of an app's queues, by queue name. */
export type QueueLimits = Readonly<Record<string, QueueLimit>>;

/**
 * The highest number in a limit. Each claim of a limited queue reads and writes the ids and times
 * of this many jobs.
 */
export const MOST = 1_000;
const DAY_MS = 86_400_000;

/**
 * @throws {QueueError} `INVALID_OPTION` when a limit is not valid, or no definition names its
 * queue.
 */
export function checkLimits(limits: QueueLimits = {}, jobs: JobMap): QueueLimits {
  if (!isObject(limits)) throw invalidOption("createQueue(): limits", "an object", limits);
  const queues = new Set(Object.values(jobs).map(({ queue }) => queue));
  const checked = Object.entries(limits).map(([queue, limit]) => {
    if (!queues.has(queue))
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): limits names queue ${JSON.stringify(queue.slice(0, 128))}, which no job has. Known are ${[...queues].join(", ")}.`,
      );
    return [queue, checkLimit(`createQueue(): limits.${queue}`, limit)] as const;
  });
  const all = Object.freeze(Object.fromEntries(checked));
  checkKeys(all, jobs);
  return all;
}

/** A key without a limit would do nothing, and so would a limit without a key. */
function checkKeys(limits: QueueLimits, jobs: JobMap): void {
  const keyed = new Set<string>();
  for (const [name, { queue, limitKey }] of Object.entries(jobs)) {
    if (limitKey === undefined) continue;
    keyed.add(queue);
    if (limits[queue]?.perKey === undefined)
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): job "${name}" has a limitKey, but queue "${queue}" no limit for each key. Add limits: { "${queue}": { perKey: { running: 3 } } }.`,
      );
  }
  for (const [queue, { perKey }] of Object.entries(limits))
    if (perKey !== undefined && !keyed.has(queue))
      throw new QueueError(
        "INVALID_OPTION",
        `createQueue(): limits.${queue}.perKey needs a job of this queue that has a limitKey. Add limitKey to its defineJob().`,
      );
}

function checkLimit(option: string, limit: QueueLimit): QueueLimit {
  refuseUnknownOptions(option, limit, ["running", "starts", "perKey", "waiting"]);
  const { starts, perKey, waiting } = limit;
  // Each claim reads the jobs that run, to count those of each key.
  const { running = perKey && MOST } = limit;
  if ([running, starts, waiting].every((part) => part === undefined))
    throw new QueueError(
      "INVALID_OPTION",
      `${option} limits nothing. Give it running, starts, perKey or waiting.`,
    );
  if (running !== undefined) checkInteger(`${option}.running`, running, 1, MOST);
  if (perKey !== undefined) checkKeyLimit(`${option}.perKey`, perKey, running);
  if (starts !== undefined) {
    refuseUnknownOptions(`${option}.starts`, starts, ["count", "perMs"]);
    checkInteger(`${option}.starts.count`, starts.count, 1, MOST);
    checkInteger(`${option}.starts.perMs`, starts.perMs, 1, DAY_MS);
  }
  checkBacklogLimit(`${option}.waiting`, waiting);
  return Object.freeze({
    running,
    waiting,
    starts: starts && Object.freeze({ ...starts }),
    perKey: perKey && Object.freeze({ ...perKey }),
  });
}

function checkBacklogLimit(option: string, limit: BacklogLimit | undefined): void {
  if (limit !== undefined && typeof limit?.createGuard !== "function")
    throw invalidOption(option, "what atMost({ jobs, bytes }) gives", limit);
}

function checkKeyLimit(option: string, limit: KeyLimit, most = MOST): void {
  refuseUnknownOptions(option, limit, ["running"]);
  checkInteger(`${option}.running`, limit.running, 1, most);
}
