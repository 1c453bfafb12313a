import { sql } from "drizzle-orm";
import {
  bigint,
  boolean,
  check,
  index,
  integer,
  type pgTable,
  smallint,
  text,
  uniqueIndex,
} from "drizzle-orm/pg-core";
import {
  JOB_OUTCOMES,
  type JobOutcome,
  type JobState,
  type StoredError,
  type StoredProgress,
  type WaitsFor,
} from "../row/types.js";
import {
  type BigInt53,
  type Bytes,
  bytes,
  type HasDefault,
  type Identity,
  type Instant,
  type Int,
  type IntList,
  type Json,
  json,
  type NotNull,
  type PrimaryKey,
  type SmallInt,
  type Text,
  timestamptz,
  timestamptzWithInfinity,
} from "./portable-columns.js";
import { tagsIndex } from "./tags.js";

/** The columns of the jobs table, as types of the app's own drizzle-orm. */
export type QueueJobsColumns = {
  id: PrimaryKey<Identity<BigInt53>>;
  availableAt: HasDefault<NotNull<Instant>>;
  createdAt: HasDefault<NotNull<Instant>>;
  maxAttempts: HasDefault<NotNull<Int>>;
  payloadVersion: HasDefault<NotNull<Int>>;
  priority: HasDefault<NotNull<SmallInt>>;
  blockers: HasDefault<NotNull<SmallInt>>;
  leaseVersion: HasDefault<NotNull<Int>>;
  attempts: HasDefault<NotNull<Int>>;
  expiredLeases: HasDefault<NotNull<SmallInt>>;
  queue: NotNull<Text>;
  name: NotNull<Text>;
  leaseUntil: Instant;
  startedAt: Instant;
  status: HasDefault<NotNull<Text<JobState>>>;
  lockedBy: Text;
  payload: NotNull<Json>;
  idempotencyKey: Text;
  inputHash: Bytes;
  orderingKey: Text;
  limitKey: Text;
  lineCheckedAt: Instant;
  waitsFor: Text<WaitsFor>;
  oldLimitKey: Text;
  unshiftedAt: Instant;
  startBy: Instant;
  keepKeyMs: BigInt53;
  freedKey: Text;
  holdsKey: ReturnType<typeof boolean>;
  sequenceNumber: BigInt53;
  parentId: BigInt53;
  context: Json;
  traceContext: Json;
  cancelRequestedAt: Instant;
  replacedAt: Instant;
  followedUpAt: Instant;
  finishedAt: Instant;
  outcome: Text<JobOutcome>;
  lastError: Text;
  errorHistory: Json<StoredError[]>;
  result: Json;
  progress: Json<StoredProgress>;
  tags: Json<Record<string, string>>;
  tagHashes: IntList;
  payloadEditedAt: Instant;
  supersededAt: Instant;
  firstDueAt: Instant;
  releasedAt: Instant;
  cutOffAt: Instant;
  finishBy: Instant;
};

/** The jobs table. */
export type QueueJobsTable<Name extends string = string> = ReturnType<
  typeof pgTable<Name, QueueJobsColumns>
>;

const toSqlList = (states: readonly string[]): string =>
  states.map((state) => `'${state}'`).join(", ");

/**
 * Defines the jobs table.
 *
 * A claim, a renewal and a release change `status`, `lease_until`, `lease_version`, `locked_by`,
 * `attempts`, `expired_leases`, `started_at`, `released_at` and `first_due_at`. No index may use
 * one of these columns, neither as a key nor in its predicate. Then these updates are HOT
 * ("heap-only tuples"): they write half as much to the write-ahead log, and leave no dead index
 * entries behind (ADR 0009). They also need free space in the row's page: see `row/storage.ts`.
 */
export function defineJobsTable<Name extends string>(
  table: typeof pgTable,
  tableName: Name,
): QueueJobsTable<Name> {
  return table(tableName, jobsColumns(), (job) => [
    // Finds due jobs. All columns are ascending: drizzle-kit writes "desc" as "nulls last", which
    // an "order by … desc" cannot use. Jobs that are due at the same time are ordered by `id`.
    index(`${tableName}_ready_idx`)
      .on(job.queue, job.priority, job.availableAt, job.id)
      .where(sql`finished_at is null and blockers = 0`),
    // For pruning and listing finished jobs. Indexes `outcome` instead of `status`, which every
    // claim changes.
    index(`${tableName}_outcome_idx`)
      .on(job.outcome, job.finishedAt, job.id)
      .where(sql`finished_at is not null`),
    // Prunes the jobs of one name without reading those of others. The key is an expression, so
    // that the planner never takes this index and `outcome_idx` for each other.
    index(`${tableName}_retention_idx`)
      .on(sql`(outcome || ' ' || name)`, sql`finished_at`, sql`id`)
      .where(sql`finished_at is not null`),
    uniqueIndex(`${tableName}_name_key_unique`)
      .on(job.name, job.idempotencyKey)
      .where(sql`idempotency_key is not null`),
    // Jobs with the same ordering key run one at a time. This index enforces that only one of them
    // is eligible to run.
    uniqueIndex(`${tableName}_ordering_head_unique`)
      .on(job.queue, job.orderingKey)
      .where(sql`ordering_key is not null and finished_at is null and blockers = 0`),
    // Jobs with the same ordering key run one at a time, and the others are blocked. Finds the job
    // to unblock next, and the keys that have blocked jobs.
    index(`${tableName}_ordering_next_idx`)
      .on(job.queue, job.orderingKey, job.id)
      .where(sql`finished_at is null and blockers = 1`),
    // Finds the unfinished child jobs of a step. Contains only jobs that a step enqueued.
    index(`${tableName}_open_children_idx`)
      .on(job.parentId, job.id)
      .where(sql`parent_id is not null and finished_at is null`),
    // Finds failed jobs by queue and name.
    index(`${tableName}_failed_idx`)
      .on(job.queue, job.name, job.finishedAt, job.id)
      .where(sql`outcome = 'failed'`),
    // Finds the due jobs of each limit key (the group, such as a tenant, that a per-key limit
    // applies to). Jobs without a limit key are grouped under ''. All columns are written as
    // expressions: if one is an expression, drizzle-kit 0.31 introspects all of them that way, and
    // every `push` would rebuild the index.
    index(`${tableName}_in_line_idx`)
      .on(
        sql`queue`,
        // Separates claimable jobs from jobs that claims skip. `line_checked_at` is 'infinity'
        // while a job's limit key (such as a tenant) is rate-limited or throttled.
        sql`isfinite(line_checked_at)`,
        sql`priority`,
        sql`coalesce(fair_key, '')`,
        sql`name`,
        sql`available_at`,
        sql`id`,
      )
      .where(sql`available_at <= line_checked_at and finished_at is null and blockers < 1`),
    // In a queue with per-key limits, a delayed job is kept out of the index that claims read.
    // Workers use this index to find such jobs once they are due, and make them claimable by
    // updating `line_checked_at`.
    index(`${tableName}_before_line_idx`)
      .on(job.queue, job.priority, job.availableAt, job.id)
      .where(sql`available_at > line_checked_at and finished_at is null and blockers < 1`),
    // Finds legacy rows in the format of version 0.2.0.
    index(`${tableName}_old_rows_idx`)
      .on(job.finishedAt, job.id)
      .where(
        sql`length(limit_key) > 0 or (available_at >= '2110-01-01 00:00+00' and available_at < '2640-01-01 00:00+00' and available_at is distinct from unshifted_at)`,
      ),
    // Finds a failed job that keeps later jobs with the same ordering key from running.
    index(`${tableName}_holder_idx`)
      .on(job.queue, job.orderingKey, job.id)
      .where(sql`holds_key and outcome = 'failed' and blockers = 0`),
    // Producers can number the jobs that share an ordering key. Finds the waiting job with the
    // lowest number.
    index(`${tableName}_sequence_idx`)
      .on(job.queue, job.orderingKey, job.sequenceNumber, job.id)
      .where(sql`sequence_number is not null and finished_at is null and blockers = 1`),
    // A job's `whenCancelled` option names another job to enqueue on cancellation. Finds the
    // cancelled jobs for which that has not happened yet.
    index(`${tableName}_cancelled_idx`)
      .on(job.name, job.finishedAt)
      .where(
        sql`outcome = 'cancelled' and (followed_up_at is null or followed_up_at < cancel_requested_at)`,
      ),
    // Finds the jobs that missed their start deadline.
    index(`${tableName}_start_by_idx`)
      .on(job.startBy)
      .where(sql`start_by is not null and finished_at is null`),
    // Finds the jobs that missed their deadline for finishing.
    index(`${tableName}_finish_by_idx`)
      .on(job.finishBy)
      .where(sql`finish_by is not null and finished_at is null`),
    tagsIndex(tableName),
    ...jobsCheckConstraints(tableName),
  ]) as unknown as QueueJobsTable<Name>;
}

/**
 * The columns in physical order, which matters for performance:
 *
 * - PostgreSQL decodes a row from its first column up to the last column needed. So the columns for
 *   finding, claiming and settling a job come first, with fixed-width columns before text.
 * - The WAL record of an update contains the row from its first changed byte to its last. So the
 *   columns that a claim changes are adjacent. A payload between them would be logged on every
 *   claim.
 */
function jobsColumns() {
  return {
    id: bigint("id", { mode: "number" }).primaryKey().generatedAlwaysAsIdentity(),
    // An enqueue writes statement_timestamp(). The default now() is the start of the caller's
    // transaction, which may be long ago.
    availableAt: timestamptzWithInfinity("available_at").notNull().defaultNow(),
    createdAt: timestamptz("created_at").notNull().defaultNow(),
    maxAttempts: integer("max_attempts").notNull().default(10),
    payloadVersion: integer("payload_version").notNull().default(1),
    // Jobs with a smaller number run first.
    priority: smallint("priority").notNull().default(5),
    // A bitmask of reasons why the job cannot be claimed even if it is due. It waits for an earlier
    // job with the same ordering key (1), for a free slot (2), or for a dependency (4).
    blockers: smallint("blockers").notNull().default(0),
    // The fencing token. Every claim increments it, and it never decreases, even on a requeue.
    leaseVersion: integer("lease_version").notNull().default(0),
    // Incremented at claim time, so that a crash uses up an attempt.
    attempts: integer("attempts").notNull().default(0),
    // How many of this job's leases have expired. Reveals a poison job that crashes its worker.
    expiredLeases: smallint("expired_leases").notNull().default(0),
    // `queue` is indexed, so PostgreSQL reads it on every update. It is placed before the first
    // nullable column, where columns are faster to read.
    queue: text("queue").notNull(),
    name: text("name").notNull(),
    leaseUntil: timestamptz("lease_until"),
    startedAt: timestamptz("started_at"),
    status: text("status").$type<JobState>().notNull().default("queued"),
    // The worker that has claimed the job: `host:pid:random`.
    lockedBy: text("locked_by"),
    payload: json("payload").notNull(),
    idempotencyKey: text("idempotency_key"),
    // The SHA-256 of the input as canonical JSON, to detect an idempotency key reused with
    // different input. Empty for a debounced job without an idempotency key. Null once the payload
    // has been corrected, so that neither version of it conflicts.
    inputHash: bytes("input_hash"),
    orderingKey: text("ordering_key"),
    // The id of the step that waits for this job. No foreign key, because the step may be deleted
    // first.
    parentId: bigint("parent_id", { mode: "number" }),
    traceContext: json("trace_context"),
    cancelRequestedAt: timestamptz("cancel_requested_at"),
    finishedAt: timestamptz("finished_at"),
    // A copy of the final status of a finished job, so that no index needs `status`.
    outcome: text("outcome").$type<JobOutcome>(),
    lastError: text("last_error"),
    errorHistory: json("error_history").$type<StoredError[]>(),
    result: json("result"),
    // The progress reported by the handler. It includes the `lease_version` at which it was
    // written, so progress from a previous attempt can be ignored and need not be cleared.
    progress: json("progress").$type<StoredProgress>(),
    // The column in which version 0.2.0 stores the limit key.
    oldLimitKey: text("limit_key"),
    // True if later jobs with the same ordering key must keep waiting when this job fails.
    // Otherwise null.
    holdsKey: boolean("holds_key"),
    // A producer-assigned number that orders the jobs of an ordering key.
    sequenceNumber: bigint("sequence_number", { mode: "number" }),
    // When the job was replaced: either its parent started over and enqueued a new child, or a
    // newer debounced job cancelled it. A replaced child is never requeued.
    replacedAt: timestamptz("replaced_at"),
    // A job's `whenCancelled` option names another job to enqueue on cancellation. This is the time
    // at which that job was enqueued.
    followedUpAt: timestamptz("followed_up_at"),
    // Groups the jobs of a queue for per-key limits, for example by tenant.
    limitKey: text("fair_key"),
    // Used in queues with per-key limits. The job is claimable only if this time is at or after
    // `available_at`, so a worker advances it when a delayed job becomes due. The value 'infinity'
    // makes claims skip the job while its limit key is rate-limited or throttled.
    lineCheckedAt: timestamptzWithInfinity("line_checked_at"),
    // Why a queued job is not yet due. Null if it only waits for its `runAt`.
    waitsFor: text("waits_for").$type<WaitsFor>(),
    // Version 0.2.0 hid jobs from claims by adding centuries to `available_at`. If a job really is
    // due that far ahead, its due time is copied here, so that it is not mistaken for a hidden job.
    unshiftedAt: timestamptz("unshifted_at"),
    // The deadline for starting the job. Null once its handler has been called.
    startBy: timestamptzWithInfinity("start_by"),
    // The result of the job definition's `tags`, with values converted to strings.
    tags: json("tags").$type<Record<string, string>>(),
    // A hash of each tag, for the index. Null if there is no tag.
    tagHashes: integer("tag_hashes").array(),
    // How long the job keeps its idempotency key after it finishes, in milliseconds. Null means
    // forever.
    keepKeyMs: bigint("keep_key_ms", { mode: "number" }),
    // The job's former idempotency key, set when a later job takes the key over.
    freedKey: text("freed_key"),
    // Data that the app passes from the enqueue to the handler, such as a tenant.
    context: json("context"),
    // When a requeue last replaced the payload with a corrected one.
    payloadEditedAt: timestamptz("payload_edited_at"),
    // When a later job with the same ordering key was deleted. A debounced job must not be requeued
    // after such a job, and this is the only trace of it.
    supersededAt: timestamptz("superseded_at"),
    // When the job became due, before retries and snoozes replaced `available_at`.
    firstDueAt: timestamptz("first_due_at"),
    // When the job is back in its queue after a run: at once if a worker has handed it back, and
    // after the delay of a retry or snooze.
    releasedAt: timestamptz("released_at"),
    // The start of the first of the runs in a row for which a drain has run out of time.
    cutOffAt: timestamptz("cut_off_at"),
    // The deadline for finishing the job. Only a requeue removes it.
    finishBy: timestamptzWithInfinity("finish_by"),
  };
}

/**
 * CHECK constraints that enforce valid job states for every writer. Later releases may only add
 * constraints.
 */
function jobsCheckConstraints(tableName: string): ReturnType<typeof check>[] {
  const finalStates = toSqlList(JOB_OUTCOMES);
  const constraint = (name: string, text: string) =>
    check(`${tableName}_${name}_check`, sql.raw(text));
  return [
    // One constraint covers both `status` and `outcome`, because every update evaluates all
    // constraints. That accounts for a fifteenth of a claim's cost.
    constraint(
      "status",
      `case when outcome is null then status in ('queued', 'running') else status in (${finalStates}) and outcome = status end`,
    ),
    constraint("finished_at", "(finished_at is null) = (outcome is null)"),
    constraint("lease_until", "(status = 'running') = (lease_until is not null)"),
    constraint("attempts", "attempts >= 0 and attempts <= max_attempts"),
    constraint("max_attempts", "max_attempts >= 1"),
    constraint("priority", "priority >= 0 and priority <= 9"),
    constraint("blockers", "blockers >= 0 and blockers <= 7"),
  ];
}
