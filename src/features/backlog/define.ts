/** The option `waiting` of a limit: how much may wait in a queue. */
import { checkInteger, invalidOption, refuseUnknownOptions } from "../../base/options.js";
import type { BacklogLimit } from "../../define/queue-limits.js";
import { QueueError } from "../../errors.js";
import { createBacklogGuard } from "./enqueue.js";

/** The options of {@link atMost}. Give `jobs`, `bytes` or both. */
export interface AtMostOptions {
  /** How many jobs may be queued, due or not: 1 to 10,000,000. @default any number */
  readonly jobs?: number | undefined;
  /**
   * How many bytes their payloads may take in the table, where large ones are compressed: 1 to
   * 1,000,000,000,000. @default any number
   */
  readonly bytes?: number | undefined;
  /**
   * What becomes of an enqueue beyond the limit. `refuse`: it rejects with `BACKLOG_FULL`. `report`:
   * it succeeds. Both send the event `backlog.full`. @default "refuse"
   */
  readonly whenFull?: BacklogLimit["whenFull"] | undefined;
}

/** An enqueue that measures a backlog may read this many jobs. */
const MOST_JOBS = 10_000_000;
const MOST_BYTES = 1_000_000_000_000;

/**
 * Limits the backlog of a queue: the jobs that wait in it. The limit also holds while no worker runs.
 *
 * Enqueues never wait for each other, so they may go a little beyond it. docs/backlogs.md says how far.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
 * @example
 * import { atMost } from "drizzle-queue";
 *
 * createQueue({ jobs, limits: { default: { waiting: atMost({ jobs: 100_000, bytes: 50_000_000 }) } } });
 */
export function atMost(options: AtMostOptions): BacklogLimit {
  refuseUnknownOptions("atMost()", options, ["jobs", "bytes", "whenFull"]);
  const { jobs, bytes, whenFull = "refuse" } = options;
  if (jobs === undefined && bytes === undefined)
    throw new QueueError("INVALID_OPTION", "atMost() limits nothing. Give it jobs or bytes.");
  if (jobs !== undefined) checkInteger("atMost(): jobs", jobs, 1, MOST_JOBS);
  if (bytes !== undefined) checkInteger("atMost(): bytes", bytes, 1, MOST_BYTES);
  if (whenFull !== "refuse" && whenFull !== "report")
    throw invalidOption("atMost(): whenFull", '"refuse" or "report"', whenFull);
  return Object.freeze({ jobs, bytes, whenFull, createGuard: createBacklogGuard });
}
