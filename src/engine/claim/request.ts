/**
 * Claim requests, the extension points of the claim SQL, and claim errors.
 *
 * A worker saves how far it has read each queue and priority, as a scan cursor (`scan-cursors.ts`).
 * There are four kinds of request:
 *
 * - A plain claim reads only the jobs after each cursor.
 * - A scan also reads before the cursors, to find expired leases and jobs whose enqueue committed
 *   late.
 * - A claim by id takes only the jobs named in notifications.
 * - A poll claims nothing. It reports which idle queues have jobs.
 */

import { mayHaveBeenSent } from "../../db/connections/connection.js";
import { isQueryCanceled, isServerError } from "../../db/errors/sql-errors.js";
import type { Value } from "../../db/executor.js";

/** A (queue, priority) pair to claim from. A claim reads its pairs in the given order. */
export interface QueuePriority {
  readonly queue: string;
  readonly priority: number;
  /**
   * The index position after which the claim starts reading jobs. Null means from the beginning.
   * Separate, periodic claims find any jobs before this position.
   */
  readonly cursor: SortPosition | null;
}

/** A position in the `(available_at, id)` sort order of one queue and priority. */
export interface SortPosition {
  /**
   * Epoch microseconds on the server's clock. A `Date` would lose precision, and a string depends
   * on the session's time zone.
   */
  readonly atUs: number;
  readonly id: number;
}

/**
 * Options for a claim that also searches for expired leases, and for jobs that were missed because
 * their enqueue committed late. Ordinary claims start reading the index past such jobs.
 */
export interface RecoveryScan {
  /**
   * How far back from now to search for expired leases and missed jobs. Null searches the whole
   * queue.
   */
  readonly lookbackMs: number | null;
  /**
   * If true, an advisory lock lets only one worker at a time search for expired leases and missed
   * jobs. A worker that does not get the lock skips the search, but still claims other due jobs.
   */
  readonly exclusive: boolean;
  /** The maximum number of suspected poison jobs (two or more expired leases) to claim. */
  readonly maxPoisonSuspects: number;
  /**
   * Whether to skip jobs that are suspected of crashing workers and have few attempts left. True
   * while this worker runs another suspect.
   */
  readonly hasRunningSuspect?: boolean | undefined;
  /**
   * Whether this search for expired leases and missed jobs is expected to be slow. If so, the
   * worker sends other claims without waiting for it.
   */
  readonly isExpectedSlow?: boolean;
}

/** Asks which queues have a job to claim, now or within `lookaheadMs`. */
export interface PollRequest {
  readonly queues: readonly string[];
  readonly lookaheadMs: number;
}

export interface ClaimRequest {
  readonly workerId: string;
  readonly queueCursors: readonly QueuePriority[];
  readonly names: readonly string[];
  /** The number of free handler slots. Unlike `prefetch`, these may also be filled with retries. */
  readonly free: number;
  /** How many jobs to prefetch beyond the free slots. A {@link PrefetchRule} says which. */
  readonly prefetch: number;
  /**
   * The maximum batch size of each batch handler, by job name. If set, the claim prefetches only
   * jobs that fill those handlers' batches.
   */
  readonly batchSizes?: ReadonlyMap<string, number> | undefined;
  readonly leaseMs: number;
  /** Overrides of `leaseMs`, by job name. */
  readonly leaseMsByName: Readonly<Record<string, number>>;
  readonly scan: RecoveryScan | undefined;
  /**
   * Returns the ids of the jobs that this worker has leased. The claim must not take these jobs
   * again, even if their leases have expired.
   */
  readonly leasedIds: () => readonly number[];
  /**
   * Whether to read one more job than can be claimed, to find out if a due job is left waiting for
   * a free slot.
   */
  readonly peeksPastLimit: boolean;
  /**
   * Whether the last claim left due jobs behind. Then this claim is likely to find as many as it
   * asks for.
   */
  readonly hasBacklog: boolean;
  /** The ids of the jobs to claim, taken from notifications. Empty to claim in queue order. */
  readonly ids: readonly number[];
  /** If set, the request only checks when jobs are due, and claims none. */
  readonly poll?: PollRequest;
  /** SQL that replaces the default claim, for example to enforce a queue's limits. */
  readonly kind?: ClaimKind;
  readonly extensions?: readonly ClaimExtension[];
  /** Whether this claim's result must be parsed before the next claim is sent. */
  readonly blocksNextClaim?: boolean;
  /** If true, this claim's statement must not also write the outcomes of finished jobs. */
  readonly skipsOutcomeWrites?: boolean;
}

export const withExtension = (request: ClaimRequest, extension: ClaimExtension): ClaimRequest => ({
  ...request,
  extensions: [...(request.extensions ?? []), extension],
});

/**
 * Lists a request's distinct queue names and job names. Result rows contain an index into this list
 * instead of the name, which saves about 6 % of a claim's server time.
 */
export const listQueueAndJobNames = ({ queueCursors, names }: ClaimRequest): readonly string[] => [
  ...new Set([...queueCursors.map(({ queue }) => queue), ...names]),
];

export const distinctQueues = (pairs: readonly QueuePriority[]): readonly string[] =>
  Array.from(new Set(pairs.map(({ queue }) => queue)));

/** Identifies a claim's slot pool, which all of its queues share. Undefined for a poll. */
export const firstQueue = ({ queueCursors }: ClaimRequest): string | undefined =>
  queueCursors[0]?.queue;

export const PAUSED_QUEUES_SQL = "select queue from {controls} where paused_at is not null";

export const PAUSED_NAMES_SQL = "select paused_job from {controls} where paused_job is not null";

/** Selects the job names in `$names` that are not paused. */
export const UNPAUSED_NAMES_SQL = `select name from unnest($names::text::text[]) as name where name <> all(array(${PAUSED_NAMES_SQL}))`;

/** SQL for a JSON array of the job names in `$names` that are paused. Null if none is. */
export const PAUSED_NAMES_JSON = `(select json_agg(paused_job) from (${PAUSED_NAMES_SQL}) as pause where paused_job = any($names::text::text[]))`;

/**
 * Selects the throttled queues. A handler can throttle its queue by snoozing its job, and claims
 * skip the queue until that snooze ends (`settle/throttle-sql.ts`).
 */
export const THROTTLED_QUEUES_SQL =
  "select of_queue as queue, held_until from {limits} where limit_key = '' and held_until > statement_timestamp()";

/** The SQL fragments that determine the text of a claim statement. */
export interface ClaimSqlParts {
  readonly capacity: CapacitySql;
  /** Further conditions on each job that the claim finds. Each begins with `and`. */
  readonly filter: string;
  /**
   * Further conditions on each job with an expired lease that the claim recovers. Each begins with
   * `and`.
   */
  readonly recoveryFilter: string;
  readonly prefetch: PrefetchRule;
  /** Extra RETURNING columns for the `claimed` and `recovered` CTEs. Each begins with a comma. */
  readonly extraReturning: string;
}

/** SQL expressions for how many jobs a claim may take. */
export interface CapacitySql {
  /** How many of the claimed jobs can start immediately, in a free handler slot. */
  readonly free: string;
  /** The maximum number of jobs to claim, including prefetched jobs. */
  readonly claimLimit: string;
  /**
   * The maximum number of rows to read. It may be `claimLimit` plus one, to detect whether more
   * jobs are due.
   */
  readonly readLimit: string;
  readonly maxPoisonSuspects: string;
}

/** The capacity as given by the request's bind parameters. */
export const CAPACITY_PARAMS_SQL: CapacitySql = {
  free: "$free::int",
  claimLimit: "$claim_limit::int",
  readLimit: "$read_limit::int",
  maxPoisonSuspects: "$max_poison_suspects::int",
};

/** Restricts which jobs a claim may prefetch. */
export interface PrefetchRule {
  /** The columns of a job that the rule needs. Each begins with a comma. */
  readonly columns: string;
  /** The condition on the job's own row. The job must allow a retry, since a crash uses an attempt. */
  readonly rowFilter: string;
  /**
   * Builds conditions that compare a job with the claim's other candidates. `found` is the name of
   * the CTE that lists the candidates. Each condition begins with `and`.
   */
  readonly crossRowFilter: (found: string, capacity: CapacitySql) => string;
}

/** Any job that has never been tried may be prefetched. */
export const DEFAULT_PREFETCH_RULE: PrefetchRule = {
  columns: "",
  rowFilter: "attempts = 0 and max_attempts > 1",
  crossRowFilter: () => "",
};

/** A variant of the claim SQL: its CTEs, and the names of the CTEs that produce result rows. */
export interface ClaimKind {
  /** Identifies the SQL: kinds with the same name must generate the same text. */
  readonly name: string;
  readonly ctes: (shape: ClaimSqlParts) => string;
  readonly results: readonly string[];
  /** Bind parameters in addition to those that every claim has. */
  readonly values?: Readonly<Record<string, Value>>;
  /**
   * A query that returns the id of every job that this claim may have leased, to recover them if
   * the response is lost. Not needed if the claim reads the index from saved positions (scan
   * cursors).
   */
  readonly leasedIdsSql?: string;
}

/**
 * Extra CTEs and conditions for a claim statement, such as those for ordering keys. Ignored by
 * requests that claim specific ids or only check for due jobs.
 */
export interface ClaimExtension
  extends Partial<ClaimKind>,
    Partial<Pick<ClaimSqlParts, "filter" | "recoveryFilter" | "prefetch">> {
  readonly name: string;
}

/** A slot pool's capacity for more jobs, excluding what in-flight claims have reserved. */
export interface ClaimCapacity extends PoisonSuspectLimits {
  /** The number of free handler slots. */
  readonly free: number;
  /** How many jobs may be claimed in addition to one per free slot. */
  readonly prefetch: number;
  /**
   * The maximum batch size of each batch handler, by job name. If set, `prefetch` may be used only
   * for jobs that fill those handlers' batches.
   */
  readonly batchSizes?: ReadonlyMap<string, number> | undefined;
  /**
   * Two ways to use this capacity, set only if the worker has batch handlers. `forBatches`
   * prefetches only jobs that fill those handlers' batches. `forAny` prefetches any job.
   */
  readonly prefetchChoices?: Readonly<Record<"forBatches" | "forAny", ClaimCapacity>> | undefined;
}

/** Returns the current capacity of a queue's slot pool. */
export type CapacityOf = (queue: string | undefined) => ClaimCapacity;

/** How the suspected poison jobs on a worker restrict its next claim (ADR 0013). */
export interface PoisonSuspectLimits {
  /**
   * True if the worker must not claim a suspected poison job, meaning one whose lease has expired
   * repeatedly. Set when the worker already has such a job, and that job has only just started or
   * must be the only suspect running.
   */
  readonly skipsPoisonJobs: boolean;
  /**
   * True if the worker is running a job suspected of crashing workers. The claim then skips other
   * suspects with few attempts left, since a crash would cost each of them an attempt.
   */
  readonly hasRunningSuspect?: boolean;
}

export const hasCapacity = ({ free, prefetch }: ClaimCapacity): boolean => free + prefetch > 0;

export const NO_CAPACITY: ClaimCapacity = { free: 0, prefetch: 0, skipsPoisonJobs: false };

/**
 * Thrown if a claim succeeded, but the query that then verifies the order of jobs with ordering
 * keys failed. The claimed jobs are returned to their queue.
 */
export class KeyOrderQueryError extends Error {}

export interface ClaimError {
  readonly nowMs: number;
  /** True if the server returned an error, false if no response arrived. */
  readonly isFromServer: boolean;
  /** How long the claim ran before the server timed it out. 0 for other errors. */
  readonly tookMs: number;
}

/** Whether a failed statement may nevertheless have taken effect on the server. */
export const isResponseLost = (error: unknown): boolean =>
  error instanceof KeyOrderQueryError || (mayHaveBeenSent(error) && !isServerError(error));

export const toClaimError = (error: unknown, sentAtMs: number, nowMs: number): ClaimError => ({
  nowMs,
  isFromServer: mayHaveBeenSent(error) && isServerError(error),
  tookMs: timedOutAfterMs(error, nowMs - sentAtMs),
});

/** Returns the elapsed time if the error is a statement timeout, and otherwise 0. */
export const timedOutAfterMs = (error: unknown, elapsedMs: number): number =>
  isQueryCanceled(error) ? elapsedMs : 0;
