/** The result of a claim: its types, the SQL that serializes it, and its parser. */
import type { TaggedRow } from "../../db/statements/compose.js";
import { keyOutcomeSql } from "../../row/deleted-key.js";
import type { Attempt } from "../../row/fence.js";
import { validDeadlineSql } from "../../row/states.js";
import type { BatchRetry } from "../../row/types.js";
import { type ClaimRequest, listQueueAndJobNames, type SortPosition } from "./request.js";

/** Fields that most jobs do not have. {@link OPTIONAL_FIELDS} has the SQL for each. */
interface OptionalJobFields {
  readonly idempotencyKey: string | null;
  /**
   * Whether the idempotency key is already recorded as processed. If so, the handler is skipped.
   */
  readonly isProcessed: boolean;
  /** Whether other jobs may use the same idempotency key at other times (the `keepKey` option). */
  readonly sharesIdempotencyKey: boolean;
  readonly orderingKey: string | null;
  readonly limitKey: string | null;
  /** The job's stored context, not yet validated by the queue's schema. Null if it has none. */
  readonly context: unknown;
  /** The trace context that was stored at enqueue. */
  readonly traceContext: Readonly<Record<string, string>> | null;
  /** For a child job, the id of the parent's step that waits for it. */
  readonly parentId: number | null;
  /** Whether an earlier attempt stored an error, even if it did not count towards `maxAttempts`. */
  readonly hasErrored: boolean;
  /** Set if the job's last error allows it to join a handler batch. */
  readonly batchRetry?: BatchRetry;
  /** When a worker first found the payload unreadable, in ISO 8601. */
  readonly firstUnreadableAt?: string;
  /** Whether the job has to start by a certain time. */
  readonly hasDeadline: boolean;
  /** The time from the claim until the job's `finishWithin` deadline, in milliseconds. */
  readonly finishInMs?: number;
}

export interface ClaimedJob extends Attempt, OptionalJobFields {
  readonly queue: string;
  readonly name: string;
  readonly priority: number;
  readonly attempts: number;
  readonly maxAttempts: number;
  /** How many of this job's leases have expired. */
  readonly expiredLeases: number;
  /** The stored JSON, not yet parsed by the job's schema. */
  readonly payload: unknown;
  /** The approximate size of the serialized job, including its payload, in characters. */
  readonly length: number;
  readonly position: SortPosition;
  /** When the job was created, in milliseconds since 1970. */
  readonly createdMs: number;
  /** Whether the claim took the job over after its previous lease expired. */
  readonly isRecovered: boolean;
}

export interface ClaimResult {
  readonly jobs: readonly ClaimedJob[];
  /** Jobs that the claim failed or cancelled, because their lease expired and they cannot retry. */
  readonly ended: readonly LeaseExpiredJob[];
  /** The server's clock, in microseconds since 1970. */
  readonly nowUs: number;
  /** How long the server worked on the claim, in milliseconds. */
  readonly tookMs: number;
  /** When the next job becomes due. Null if there is none, or if the claim did not check. */
  readonly nextDueUs: number | null;
  /**
   * Whether the claim searched for expired leases and missed jobs. Even a requested search may be
   * skipped if another worker is running one.
   */
  readonly hasScanned: boolean;
  /** Whether the claim reached its job limit or its payload budget, so more jobs may be due. */
  readonly isFull: boolean;
  /**
   * The first overdue job that was skipped because no slot was free and it cannot be prefetched.
   */
  readonly passedOver: SkippedDueJob | undefined;
  /**
   * Whether this claim left behind a job that another claim must pick up:
   *
   * - After a claim in queue order: a due job needs a free slot, and none was left. Claim again
   *   once one is free.
   * - After a claim by id: a requested job was not claimed, and may still be queued. Claim in queue
   *   order now.
   */
  readonly needsAnotherClaim: boolean;
  /**
   * The queues that were skipped because they are paused. Undefined if the claim does not report
   * this.
   */
  readonly paused: readonly string[] | undefined;
  /** The paused job names that were skipped. Null if there are none. Undefined if not reported. */
  readonly pausedNames?: readonly string[] | null;
  /**
   * The queues that were skipped because a handler throttled them with `SnoozeJob`.
   *
   * @default none
   */
  readonly throttledQueues?: readonly string[];
  /**
   * When the first job of each queue and priority is due. Set only if the request checked for jobs
   * without claiming any.
   */
  readonly nextJobs?: readonly (readonly [queue: string, dueUs: number])[];
}

/** A result without jobs. Supplies defaults for statements that return only some of the fields. */
export const EMPTY_CLAIM_RESULT: ClaimResult = {
  jobs: [],
  ended: [],
  nowUs: 0,
  tookMs: 0,
  nextDueUs: null,
  hasScanned: false,
  isFull: false,
  passedOver: undefined,
  needsAnotherClaim: false,
  paused: undefined,
};

/** When the job became runnable. A job enqueued with a past due time waits from its creation. */
export const runnableSinceMs = ({ position, createdMs }: ClaimedJob): number =>
  Math.max(createdMs, position.atUs / 1_000);

/**
 * A job whose lease has expired twice or more may be crashing its workers. `LeasedJobs` limits how
 * many such suspects run together.
 */
export const isPoisonSuspect = ({ expiredLeases }: ClaimedJob): boolean => expiredLeases >= 2;

/**
 * Whether a suspected poison job must not share its worker with another suspect: it has lost more
 * leases than it has attempts left, counting the current one (ADR 0013).
 * `POISON_JOB_FILTER_SQL` in `scan-sql.ts` applies the same rule in SQL.
 */
export const isHighRiskPoisonJob = ({
  expiredLeases,
  attempts,
  maxAttempts,
}: ClaimedJob): boolean => expiredLeases > maxAttempts - attempts + 1;

/**
 * Returns the jobs that were claimed in queue order. Excludes jobs suspected of crashing workers,
 * because those are claimed out of order.
 */
export const jobsClaimedInOrder = ({ jobs, ended }: ClaimResult): readonly ClaimedJob[] =>
  jobs.concat(ended).filter((job) => !isPoisonSuspect(job));

/** A job with an expired lease that has no attempts left or has a pending cancel request. */
export interface LeaseExpiredJob extends ClaimedJob {
  /**
   * The status that the claim gave the job. `failing` means that the claim only leased it, so that
   * this worker can fail it and enqueue its `whenFailed` job atomically.
   */
  readonly outcome: "failed" | "cancelled" | "failing";
}

/** An overdue job that a claim skipped because no slot was free and it cannot be prefetched. */
export interface SkippedDueJob {
  readonly position: SortPosition;
  readonly priority: number;
  /**
   * True if ordinary claims would miss the job, because its lease expired or it sorts before the
   * index position at which they start reading.
   */
  readonly needsScan: boolean;
}

/**
 * Returns the priority of the overdue job that the claim skipped because no slot was free, if any.
 *
 * @param needsScan If true, considers only a job that ordinary claims would miss, such as one with
 * an expired lease. If false, considers only a job that they would find.
 */
export const skippedJobPriority = (
  { passedOver }: ClaimResult,
  needsScan: boolean,
): number | undefined => (passedOver?.needsScan === needsScan ? passedOver.priority : undefined);

/**
 * SQL for `available_at` in epoch microseconds. Clamped to 1970, since '-infinity' cannot be cast
 * to bigint.
 */
export const DUE_AT_MICROS_SQL = `round(date_part('epoch', greatest(available_at, 'epoch')) * 1000000::float8)::bigint`;

/**
 * SQL for whether the job's idempotency key is recorded as processed. It uses LIMIT to force an
 * index probe, since PostgreSQL may plan EXISTS as a hash of the whole table.
 */
const IS_KEY_PROCESSED_SQL = `(
  select true from {processedKeys} as processed
  where processed.name = job.name and processed.idempotency_key = job.idempotency_key
    and (processed.expires_at is null or processed.expires_at > statement_timestamp())
    and ${keyOutcomeSql("processed.")} = 'done'
  limit 1
)`;

/** SQL for the {@link BatchRetry} of a job's last error. */
export const BATCH_RETRY_SQL = "error_history -> -1 -> 'batch'";

/** How a claim selects one of the {@link OptionalJobFields}. */
interface OptionalFieldSql {
  /**
   * The column of the jobs table that the field depends on. If it is null, the field is omitted.
   */
  readonly column: string;
  /** SQL for the value. @default the column */
  readonly value?: string;
}

/** The SQL for each optional job field. A claim returns a field only if the job has it. */
const OPTIONAL_FIELDS: Readonly<Record<keyof OptionalJobFields, OptionalFieldSql>> = {
  idempotencyKey: { column: "idempotency_key" },
  isProcessed: { column: "idempotency_key", value: IS_KEY_PROCESSED_SQL },
  sharesIdempotencyKey: { column: "idempotency_key", value: "keep_key_ms >= 0" },
  orderingKey: { column: "ordering_key" },
  limitKey: { column: "fair_key" },
  context: { column: "context" },
  traceContext: { column: "trace_context" },
  parentId: { column: "parent_id" },
  hasErrored: { column: "last_error", value: "true" },
  batchRetry: { column: "last_error", value: BATCH_RETRY_SQL },
  firstUnreadableAt: {
    column: "last_error",
    value: `jsonb_path_query_first(error_history, '$[*] ? (@.dueAt > 0).at')`,
  },
  hasDeadline: { column: "start_by", value: "true" },
  finishInMs: {
    column: "finish_by",
    value: `case when isfinite(finish_by) then date_part('epoch', ${validDeadlineSql("finish_by")} - statement_timestamp()) * 1000::float8 end`,
  },
};

const optionalColumns = new Set(Object.values(OPTIONAL_FIELDS).map(({ column }) => column));
const notNullConditions = [...optionalColumns].map((column) => `${column} is not null`);

const optionalFieldEntries = Object.entries(OPTIONAL_FIELDS).map(
  ([field, { column, value = column }]) =>
    `case when ${column} is not null then '"${field}":' || to_json(${value})::text end`,
);

/** SQL for a JSON object with a job's optional fields. Null for most jobs. */
const optionalFieldsSql = `case when ${notNullConditions.join(" or ")} then '{' || concat_ws(',', ${optionalFieldEntries.join(", ")}) || '}' end`;

/**
 * SQL that encodes a queue or job name compactly. `indexes` is SQL for a jsonb map from name to
 * number. A name that is missing from the map is encoded as a JSON string.
 */
const encodeNameSql = (column: string, indexes: string): string =>
  `coalesce(${indexes} ->> ${column}, to_json(${column})::text)`;

/**
 * SQL that serializes a claimed job for {@link readJob}. `tag` is SQL for a JSON string that
 * identifies the row type.
 *
 * `concat_ws` skips nulls, which would shift the later values, so nullable columns belong in
 * {@link OPTIONAL_FIELDS}.
 */
export const jobRowSql = (tag: string, indexes: string): string => `
  concat_ws(',', ${tag}, id, lease_version, attempts, max_attempts, priority, expired_leases,
    -- date_part avoids the numeric arithmetic of extract, which costs 4 % of the statement. A
    -- double is exact to the microsecond until 2106, and a claimed job is already due.
    ${DUE_AT_MICROS_SQL},
    case when created_at = available_at then 0 when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000::float8) / 1000::float8)::bigint else 0 end,
    ${encodeNameSql("queue", indexes)}, ${encodeNameSql("name", indexes)}, payload, ${optionalFieldsSql}) as tagged_row`;

/**
 * SQL that serializes a job claimed from the `queued` state. `indexes` is SQL for a jsonb map that
 * replaces queue and job names with numbers. If it is null, names are returned in full.
 */
export const claimedRowSql = (indexes: string): string => jobRowSql(`'"claimed"'`, indexes);

/** SQL that serializes a job whose lease had expired, tagged with its new status. */
export const recoveredRowSql = (indexes: string): string =>
  jobRowSql(`'"' || status || '"'`, indexes);

/** One job in a claim's result: the row's length in characters, then the job's columns. */
type JobRow = readonly [
  length: number,
  tag: string,
  id: number,
  leaseVersion: number,
  attempts: number,
  maxAttempts: number,
  priority: number,
  expiredLeases: number,
  atUs: number,
  /** The creation time in epoch milliseconds. 0 means that it equals the due time, `atUs`. */
  createdMs: number,
  queue: string | number,
  name: string | number,
  payload: unknown,
  extras?: Partial<OptionalJobFields>,
];

function readJob(tagged: TaggedRow, nameTable: readonly string[], claimedUs: number): ClaimedJob {
  const row = tagged as unknown as JobRow;
  const [length, tag, id, leaseVersion, attempts, maxAttempts, priority, expiredLeases, atUs] = row;
  const job: ClaimedJob = {
    id,
    queue: decodeName(row[10], nameTable),
    name: decodeName(row[11], nameTable),
    priority,
    attempts,
    maxAttempts,
    leaseVersion,
    claimedUs,
    expiredLeases,
    payload: row[12],
    length,
    position: { atUs, id },
    createdMs: row[9] || Math.floor(atUs / 1000),
    isRecovered: tag !== "claimed",
    idempotencyKey: null,
    isProcessed: false,
    sharesIdempotencyKey: false,
    orderingKey: null,
    limitKey: null,
    context: null,
    traceContext: null,
    parentId: null,
    hasErrored: false,
    hasDeadline: false,
  };
  return row[13] === undefined ? job : Object.assign(job, row[13]);
}

const decodeName = (encoded: string | number, nameTable: readonly string[]): string =>
  typeof encoded === "number" ? (nameTable[encoded] ?? "") : encoded;

/** The claim's summary row, tagged "summary" (`claimSummarySql` in `sql.ts`). */
interface ClaimSummary extends Omit<ClaimResult, "jobs" | "ended" | "passedOver" | "paused"> {
  readonly passedOver: SkippedDueJob | null;
  /**
   * The (queue, priority) pairs that were skipped because the queue is paused or throttled. `rank`
   * is a 1-based index into the request's pairs. `throttleEndUs` is null for a pause.
   */
  readonly pausedPairs: readonly (readonly [rank: number, throttleEndUs: number | null])[] | null;
}

function parseClaimSummary(rows: readonly TaggedRow[]): ClaimSummary {
  let summary: ClaimSummary | undefined;
  // Merge the summary rows, since custom claim SQL may return a second one with more fields.
  for (const row of rows)
    if (row[1] === "summary") summary = { ...summary, ...(row[2] as ClaimSummary) };
  if (summary === undefined) throw new TypeError("A claim returned no clock row.");
  return summary;
}

/**
 * Parses the claimed jobs and the summary from a statement's rows. The statement may also have
 * written the outcomes of finished jobs; rows about those are ignored.
 */
export function parseClaimResult(rows: readonly TaggedRow[], request: ClaimRequest): ClaimResult {
  const nameTable = listQueueAndJobNames(request);
  const jobs: ClaimedJob[] = [];
  const ended: LeaseExpiredJob[] = [];
  const { passedOver, pausedPairs, ...summary } = parseClaimSummary(rows);
  for (const row of rows) {
    const tag = row[1];
    if (tag === "claimed" || tag === "running") jobs.push(readJob(row, nameTable, summary.nowUs));
    else if (tag === "failed" || tag === "cancelled" || tag === "failing")
      ended.push({ ...readJob(row, nameTable, summary.nowUs), outcome: tag });
  }
  return {
    ...summary,
    jobs: jobs.sort(compareQueueOrder),
    ended,
    passedOver: passedOver ?? undefined,
    ...readSkippedQueues({ pausedPairs, nextDueUs: summary.nextDueUs }, request.queueCursors),
  };
}

/**
 * Parses claimed rows whose queue and job names are strings rather than indexes into a list.
 * Returns the jobs sorted by priority, due time and id.
 */
export const readClaimedJobs = (rows: readonly TaggedRow[], claimedUs: number): ClaimedJob[] =>
  rows.map((row) => readJob(row, [], claimedUs)).sort(compareQueueOrder);

/** Restores queue order, which RETURNING does not preserve. */
const compareQueueOrder = (a: ClaimedJob, b: ClaimedJob): number =>
  a.priority - b.priority || a.position.atUs - b.position.atUs || a.position.id - b.position.id;

/**
 * Lists the paused and throttled queues that a claim skipped. If a throttle ends before
 * `nextDueUs`, its end is returned as `nextDueUs` instead.
 */
function readSkippedQueues(
  { pausedPairs, nextDueUs }: Pick<ClaimSummary, "pausedPairs" | "nextDueUs">,
  pairs: ClaimRequest["queueCursors"],
): Pick<ClaimResult, "paused" | "throttledQueues" | "nextDueUs"> {
  if (pausedPairs === null) return { paused: [], nextDueUs };
  const listQueues = (isThrottled: boolean): readonly string[] => {
    const ranks = pausedPairs.filter(([, untilUs]) => (untilUs !== null) === isThrottled);
    return [...new Set(ranks.map(([rank]) => pairs[rank - 1]?.queue ?? ""))];
  };
  const firstUs = pausedPairs.reduce<number | null>(
    (first, [, untilUs]) => (untilUs === null ? first : Math.min(first ?? untilUs, untilUs)),
    nextDueUs,
  );
  return { paused: listQueues(false), throttledQueues: listQueues(true), nextDueUs: firstUs };
}
