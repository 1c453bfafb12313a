/** A queue's enqueue methods: they validate jobs, insert them and emit `job.enqueued`. */
import type { Emit } from "../base/events.js";
import {
  type AroundHook,
  type EnqueuedJob,
  runTraced,
  type TraceContext,
} from "../base/instrumentation.js";
import { invalidOption } from "../base/options.js";
import { notifyDbActivity } from "../db/destination.js";
import { preparedExecutor } from "../db/drivers/prepared-executor.js";
import type { PrepareMode } from "../db/drivers/statement-cache.js";
import {
  type Executor,
  isTransaction,
  type PgExecutor,
  toLazyDrizzleQuery,
} from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import { callExecutor } from "../db/transactions/caller-transaction.js";
import { requireDbOrTransaction, requireTransaction } from "../db/transactions/real-transaction.js";
import type { JobMap } from "../define/job-definition.js";
import { toJson } from "../define/json-value.js";
import { CONFLICTING_JOB_ID, QueueError } from "../errors.js";
import type { BacklogGuard } from "../features/backlog/enqueue.js";
import { CANNOT_WAIT_MESSAGE } from "../features/keep-key/sql.js";
import type { InsertedJob, NewJob } from "../row/insert.js";
import { insertInDriverBatch } from "./in-driver-batch.js";
import { type InsertCall, insertOrFindMany } from "./insert-many.js";
import { type IdleWorkerCache, insertOrFind } from "./insert-one.js";
import type { EnqueueOptions } from "./options.js";
import {
  findDuplicates,
  type PrepareJobConfig,
  prepareEnqueueBatch,
  prepareJob,
} from "./prepare-job.js";
import type { BatchDatabase, Enqueue, Enqueued, EnqueueItem } from "./types.js";

export interface EnqueueDeps extends PrepareJobConfig, InsertDeps {
  readonly idleWorkerCacheFor: (db: PgExecutor) => IdleWorkerCache;
  readonly prepareMode: PrepareMode;
}

/**
 * Creates the enqueue functions.
 *
 * They are async, so that every error is a rejection. But they await nothing before their statement
 * is sent. After an `await`, the statement could land in the transaction of another request.
 */
export function createEnqueue<M extends JobMap, C = never>(deps: EnqueueDeps): Enqueue<M, C> {
  const methods = {
    async enqueue(tx: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      requireTransaction("enqueue", tx);
      return traceInsert(deps, tx, [prepareJob(deps, name, payload, options)], insertOne);
    },
    async enqueueMany(tx: PgExecutor, items: readonly EnqueueItem<JobMap>[]) {
      requireTransaction("enqueueMany", tx);
      const jobs = prepareEnqueueBatch(deps, items);
      return insertJobBatch(deps, tx, jobs, { executor: enqueueExecutor(deps, tx, jobs.length) });
    },
    async enqueueNow(db: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      requireDbOrTransaction("enqueueNow", db);
      return traceInsert(deps, db, [prepareJob(deps, name, payload, options)], insertOne);
    },
    enqueueInBatch(db: PgExecutor, name: string, payload: unknown, options?: EnqueueOptions) {
      const expected = "a Drizzle database that has batch(), such as one of drizzle-orm/neon-http";
      if (typeof (db as Partial<BatchDatabase> | undefined)?.batch !== "function")
        throw invalidOption("enqueueInBatch(): db", expected, db);
      const job = prepareJob(deps, name, payload, options);
      deps.backlogs?.checkInDriverBatch(job);
      notifyDbActivity(db);
      return toLazyDrizzleQuery(db, insertInDriverBatch(deps.tables, job));
    },
  };
  return methods as unknown as Enqueue<M, C>;
}

/** A stale plan scans a table once for each job, so a larger batch is planned every time. */
const MAX_PREPARED_JOBS = 10;

/** Creates the executor of a call that inserts `count` jobs. */
export const enqueueExecutor = (deps: EnqueueDeps, db: PgExecutor, count: number): Executor =>
  callExecutor(db, preparedExecutor(db, count > MAX_PREPARED_JOBS ? "never" : deps.prepareMode));

async function insertOne(
  deps: EnqueueDeps,
  db: PgExecutor,
  [job]: readonly [NewJob],
): Promise<Enqueued> {
  // An insert skips NOTIFY if the cache says that no worker is idle. If that insert is slow, it
  // must notify in a second statement. So use the cache only in a transaction, where the second
  // statement needs no new pool connection.
  const idleWorkers = isTransaction(db) ? deps.idleWorkerCacheFor(db) : undefined;
  const executor = enqueueExecutor(deps, db, 1);
  const insert = () => insertOrFind(executor, deps.tables, job, idleWorkers);
  const inserted = await (deps.backlogs?.insertOne(db, job, insert) ?? insert());
  if (!inserted.conflict) return reportEnqueued(deps, job, inserted, inserted.created);
  if (job.keepKeyMs !== null)
    throw new QueueError("IDEMPOTENCY_CONFLICT", `${conflictMessage(job)}.`);
  const message = `${inputConflictMessage(job.name)} (job ${inserted.id}). ${conflictRemedy(inserted)}`;
  const error = new QueueError("IDEMPOTENCY_CONFLICT", message);
  throw Object.defineProperty(error, CONFLICTING_JOB_ID, { value: inserted.id });
}

export interface InsertDeps {
  readonly maxPayloadBytes: number;
  readonly tables: TableNames;
  /** Caps the number and size of queued jobs (`limits.waiting`). Undefined if no cap applies. */
  readonly backlogs?: BacklogGuard | undefined;
  readonly emit: Emit;
  readonly aroundHook: AroundHook;
  /** Emits `enqueue.ignored` once per name. Unset for child jobs, whose parent sees the failure. */
  readonly ignored?: { readonly warn: Emit; readonly names: Set<string> };
}

/**
 * Atomically inserts validated jobs, and returns their results in input order. Returns an empty
 * array if one of `call.guards`, the statement's extra preconditions, is not met.
 */
export const insertJobBatch = (
  deps: InsertDeps,
  tx: PgExecutor,
  jobs: readonly NewJob[],
  call: InsertCall = { executor: callExecutor(tx) },
): Promise<readonly Enqueued[]> =>
  traceInsert(deps, tx, jobs, (...args) => insertMany(...args, call));

/**
 * Adds tracing and events to a caller-supplied insert of validated jobs that have no keys.
 *
 * @param insert Inserts the jobs and returns their ids in input order.
 */
export const enqueueWithCustomInsert = (
  deps: InsertDeps,
  jobs: readonly NewJob[],
  insert: () => Promise<readonly number[]>,
): Promise<readonly Enqueued[]> =>
  traceInsert(deps, undefined, jobs, async () =>
    (await insert()).map((id, index) =>
      reportEnqueued(deps, jobs[index] as NewJob, { id, status: "queued" }, true),
    ),
  );

type EnqueueResult = EnqueuedJob | readonly EnqueuedJob[];

/** Runs an insert under the tracer, if any, and stores its trace context with the jobs. */
const traceInsert = <P extends InsertDeps, D, J extends readonly NewJob[], T extends EnqueueResult>(
  deps: P,
  db: D,
  jobs: J,
  insert: (deps: P, db: D, jobs: J) => Promise<T>,
): Promise<T> =>
  runTraced(
    deps.aroundHook,
    (context?: TraceContext) => {
      if (context !== undefined) {
        // If the trace context cannot be serialized, this throws. That is reported as a tracer
        // error, and the jobs are inserted without a trace context.
        const traceContext = toJson(context, deps.maxPayloadBytes).text;
        for (const job of jobs) job.traceContext = traceContext;
      }
      return insert(deps, db, jobs);
    },
    (run) => ({
      type: "enqueue",
      jobs: jobs.map(({ name, queue }) => ({ jobName: name, queue })),
      run,
    }),
  );

async function insertMany(
  deps: InsertDeps,
  tx: PgExecutor,
  jobs: readonly NewJob[],
  call: InsertCall,
): Promise<readonly Enqueued[]> {
  const { unique, uniqueIndexes, conflicts } = findDuplicates(jobs);
  assertNoConflicts(jobs, conflicts);
  const insert = () => insertOrFindMany(call.executor, deps.tables, unique, call.guards);
  const results = await (deps.backlogs?.insertMany(tx, unique, insert, call) ?? insert());
  if (results.length === 0) return [];
  const rejected = uniqueIndexes.flatMap((first, at) => (results[first]?.conflict ? [at] : []));
  assertNoConflicts(
    jobs,
    rejected,
    results.find((result) => result?.conflict),
  );
  return jobs.map((job, index) => {
    const first = uniqueIndexes[index] ?? -1;
    // Conflicts have thrown above, so every job has a result.
    const result = results[first] as InsertedJob;
    return reportEnqueued(deps, job, result, result.created && unique[first] === job);
  });
}

export const inputConflictMessage = (name: string | undefined): string =>
  `Job "${name}": its idempotency key was used with different input`;

const conflictMessage = ({ name, keepKeyMs }: NewJob): string =>
  keepKeyMs === null ? inputConflictMessage(name) : `Job "${name}": ${CANNOT_WAIT_MESSAGE}`;

const isFailedOrCancelled = (status: string): boolean =>
  status === "failed" || status === "cancelled";

export const SAME_WORK_REMEDY: string =
  "If this is the same work, such as a redelivered webhook or a payload with a new field, define the job with comparePayloads: false, which keeps the first payload.";

const INPUT_CONFLICT_REMEDY = `${SAME_WORK_REMEDY} Use another key only for different work.`;

/**
 * Never advises freeing the key of work that may succeed: a redelivery would then repeat it. Nor
 * does it advise `comparePayloads` for work that will not run: that would drop a corrected payload.
 */
const conflictRemedy = ({ id, status }: InsertedJob): string =>
  isFailedOrCancelled(status)
    ? `Correct that job with requeue --payload. Or, if all of its work may run again, free its key: drizzle-queue delete ${id} --free-key`
    : INPUT_CONFLICT_REMEDY;

const describeKeyOwner = (owner: InsertedJob): string =>
  `The key belongs to job ${owner.id} (${owner.status}). ${conflictRemedy(owner)}`;

/** @param owner The stored job that has the key of the first conflict. */
function assertNoConflicts(
  jobs: readonly NewJob[],
  indexes: readonly number[],
  owner?: InsertedJob,
): void {
  const messageAt = (index: number): string => conflictMessage(jobs[index] as NewJob);
  const issues = indexes.map((index) => ({ path: [index], message: messageAt(index) }));
  const [first] = issues;
  if (first === undefined) return;
  const more = issues.length > 1 ? ` (and ${issues.length - 1} more)` : "";
  const hasRemedy = jobs[indexes[0] ?? 0]?.keepKeyMs === null;
  const remedy = owner === undefined ? INPUT_CONFLICT_REMEDY : describeKeyOwner(owner);
  const message = `enqueueMany(), job ${first.path[0]}: ${first.message}${more}. Nothing was inserted.${hasRemedy ? ` ${remedy}` : ""}`;
  throw new QueueError("IDEMPOTENCY_CONFLICT", message, { issues });
}

/** Emits `job.enqueued` and builds the enqueue's return value. */
function reportEnqueued(
  { emit, ignored }: InsertDeps,
  { name, currentName = name, queue, idempotencyKey: key, keepKeyMs }: NewJob,
  { id, status }: Pick<InsertedJob, "id" | "status">,
  created: boolean,
): Enqueued {
  emit?.({ type: "job.enqueued", jobId: id, jobName: name, queue, created });
  if (isFailedOrCancelled(status) && keepKeyMs === null && ignored?.names.has(name) === false) {
    ignored.names.add(name);
    const advice = `No job was added, because this ${status} job keeps its idempotency key. If its work should still run, requeue it. To move a job, reschedule it instead of cancelling it. For new work, add a date or version to the key.`;
    ignored.warn?.({ type: "enqueue.ignored", jobId: id, jobName: name, queue, advice });
  }
  const result = { id, name: currentName, created, status };
  return key === null ? result : Object.defineProperty(result, IDEMPOTENCY_PROP, { value: key });
}

/**
 * The property of an enqueue result that contains its idempotency key. It is non-enumerable, so
 * that it is not logged or serialized.
 *
 * A worker may delete the job as soon as it is done. The key then distinguishes its stored result
 * from that of an earlier job with the same id.
 */
const IDEMPOTENCY_PROP = Symbol.for("drizzle-queue.idempotency-key");

/**
 * Reads the job's idempotency key from a hidden property of an enqueue result. Undefined if the job
 * has no key, or if `result` is a copy, which lacks that property.
 */
export const getAttachedIdempotencyKey = (result: object): string | undefined =>
  (result as { readonly [IDEMPOTENCY_PROP]?: string })[IDEMPOTENCY_PROP];
