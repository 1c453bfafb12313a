/**
 * Enforces backlog limits on enqueue. Most enqueues rely on an in-process estimate, and measure the
 * backlog only if the estimate is stale or near the limit (ADR 0035). Each in-flight enqueue
 * reserves its size in the estimate until it finishes.
 */
import type { Emit } from "../../base/events.js";
import { getDatabaseCacheKey, getDrizzleIdentity } from "../../db/destination.js";
import { type PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { callExecutor } from "../../db/transactions/caller-transaction.js";
import type { BacklogLimit, CheckedLimits } from "../../define/queue-limits.js";
import { type InsertCall, insertOrFindMany } from "../../enqueue/insert-many.js";
import type { InsertGuard } from "../../enqueue/insert-rows.js";
import type { InsertResults } from "../../enqueue/processed-status.js";
import { QueueError, usageError } from "../../errors.js";
import type { InsertedJob, NewJob } from "../../row/insert.js";
import { type BacklogSize, backlogInsertGuard, type MeasuredBacklog } from "./sql.js";

/**
 * Wraps inserts to enforce `limits.waiting`, the cap on a queue's waiting jobs. Its methods send
 * their statement before any `await`, so that it stays in the caller's transaction.
 */
export type BacklogGuard = ReturnType<typeof createBacklogGuard>;

/** A queue with a backlog limit, tracked separately for each database. */
interface CappedQueue {
  readonly queue: string;
  readonly limit: BacklogLimit;
  readonly estimate: BacklogEstimate;
  lastFullEventMs: number;
}

/** The share of a queue's `waiting` limit that one in-flight enqueue has reserved. */
interface BacklogReservation extends CapacityReservation {
  readonly limited: CappedQueue;
}

/**
 * Creates the guard that enforces each queue's limit on waiting jobs during enqueues.
 *
 * @throws {QueueError} `INVALID_OPTION` if a limit has `whenFull: "report"` but there is no event
 * listener.
 */
export function createBacklogGuard(limits: CheckedLimits, tables: TableNames, emit: Emit) {
  if (emit === undefined) assertNoReportOnlyLimits(limits);
  const databases = new WeakMap<object, readonly CappedQueue[]>();

  function reserve(db: PgExecutor, jobs: readonly NewJob[]): readonly BacklogReservation[] {
    const destination = getDatabaseCacheKey(db);
    const database = destination ?? getDrizzleIdentity(db);
    const limitedQueues = databases.get(database) ?? createCappedQueues(limits);
    databases.set(database, limitedQueues);
    return limitedQueues.flatMap((limited) => {
      const queueJobs = jobs.filter(({ queue }) => queue === limited.queue);
      if (queueJobs.length === 0) return [];
      // If `db` may route to several databases, a cached estimate could be for the wrong one.
      const estimate = destination ? limited.estimate : createBacklogEstimate(limited.limit);
      return [{ limited, ...estimate.begin(estimateSize(queueJobs)) }];
    });
  }

  function buildGuard(reservations: readonly BacklogReservation[]): InsertGuard {
    const checks = reservations.map(({ limited: { queue, limit }, check }) => ({
      queue,
      maxJobs: limit.jobs,
      maxBytes: limit.bytes,
      rejects: limit.whenFull === "refuse",
      cached: typeof check === "object" ? check : undefined,
    }));
    return backlogInsertGuard(checks, (backlogs) => {
      const errors = reservations.map((reservation, index) =>
        handleCheckResult(reservation, backlogs[index] as MeasuredBacklog),
      );
      const firstError = errors.find((error) => error !== undefined);
      if (firstError !== undefined) throw firstError;
    });
  }

  /**
   * Records a backlog check and emits `backlog.full` if needed. Returns the error to throw if the
   * insert was rejected.
   */
  function handleCheckResult(
    { limited, check, recordMeasurement }: BacklogReservation,
    backlog: MeasuredBacklog,
  ): QueueError | undefined {
    if (check === "measure") recordMeasurement(backlog);
    if (!backlog.isFull) return undefined;
    const { queue, limit } = limited;
    const isRefused = limit.whenFull === "refuse";
    if (Math.abs(Date.now() - limited.lastFullEventMs) >= BACKLOG_SIZE_TTL_MS) {
      limited.lastFullEventMs = Date.now();
      const bytes = limit.bytes === undefined ? null : backlog.bytes;
      emit?.({ type: "backlog.full", queue, jobs: backlog.jobs, bytes, isRefused });
    }
    return isRefused ? backlogFullError(limited, backlog) : undefined;
  }

  /**
   * Inserts jobs with `insert` if the estimate shows enough capacity, and otherwise with a
   * statement that checks the backlog.
   *
   * The checking statement uses the same executor and guards as `insert`.
   *
   * @throws {QueueError} `BACKLOG_FULL` if any job would exceed a limit. Nothing is written in that
   * case.
   */
  const insertMany = async (
    db: PgExecutor,
    jobs: readonly NewJob[],
    insert: () => Promise<InsertResults>,
    { executor, guards = [] }: InsertCall = { executor: callExecutor(db) },
  ): Promise<InsertResults> => {
    const reservations = reserve(db, jobs);
    const toCheck = reservations.filter(({ check }) => check !== "none");
    let results: InsertResults = [];
    try {
      results = await (toCheck.length === 0
        ? insert()
        : insertOrFindMany(executor, tables, jobs, [buildGuard(toCheck), ...guards]));
      return results;
    } finally {
      for (const { limited, endReservation } of reservations) {
        const added = jobs.filter((job, at) => job.queue === limited.queue && results[at]?.created);
        const highestId = results.reduce((max, result) => Math.max(max, result?.id ?? 0), 0);
        endReservation(estimateSize(added), highestId);
      }
    }
  };

  return {
    insertMany,
    /** Inserts a single job, subject to its queue's backlog limit. */
    async insertOne(
      db: PgExecutor,
      job: NewJob,
      insert: () => Promise<InsertedJob>,
    ): Promise<InsertedJob> {
      // A single insert always returns a job: the new one, or the one it conflicted with.
      return (await insertMany(db, [job], async () => [await insert()]))[0] as InsertedJob;
    },
    /**
     * Rejects `enqueueInBatch` for a queue with `whenFull: "refuse"`. The app runs that statement
     * itself, so this library would have no chance to throw `BACKLOG_FULL`.
     *
     * @throws {QueueError} `INVALID_OPTION`
     */
    checkInDriverBatch({ name, queue }: NewJob): void {
      if (limits[queue]?.waiting?.whenFull !== "refuse") return;
      throw usageError(
        `enqueueInBatch(): job "${name}" uses queue "${queue}", whose backlog has a limit. Call enqueueNow(db, …) outside the batch.`,
      );
    },
  };
}

const createCappedQueues = (limits: CheckedLimits): readonly CappedQueue[] =>
  Object.entries(limits).flatMap(([queue, { waiting: limit }]) =>
    limit
      ? [{ queue, limit, estimate: createBacklogEstimate(limit), lastFullEventMs: -Infinity }]
      : [],
  );

function assertNoReportOnlyLimits(limits: CheckedLimits): void {
  for (const [queue, { waiting }] of Object.entries(limits))
    if (waiting?.whenFull === "report")
      throw usageError(
        `createQueue(): limits.${queue}.waiting only reports, but there is no listener. Add instrumentation, such as logEvents(console).`,
      );
}

function backlogFullError({ queue, limit }: CappedQueue, backlog: MeasuredBacklog): QueueError {
  const usage = (["jobs", "bytes"] as const).flatMap((unit) =>
    limit[unit] === undefined ? [] : [`${backlog[unit]} of ${limit[unit]} ${unit}`],
  );
  const message = `Queue "${queue}" would exceed its backlog limit: ${usage.join(" and ")} used. Nothing was written. Try again when workers have caught up, or raise limits.${queue}.waiting.`;
  return new QueueError("BACKLOG_FULL", message);
}

/**
 * A process's estimate of one backlog: the last measurement plus the jobs that may have been added
 * since.
 *
 * All job ids come from one sequence, so the id of a new job gives a free upper bound on the number
 * of jobs that all processes have added.
 */
type BacklogEstimate = ReturnType<typeof createBacklogEstimate>;

/** The share of a queue's limit on waiting jobs that an in-flight enqueue has reserved. */
interface CapacityReservation {
  /**
   * How the insert checks the limit: not at all (`none`), by measuring the backlog, or against this
   * cached size.
   */
  readonly check: "none" | "measure" | BacklogSize;
  recordMeasurement(backlog: MeasuredBacklog): void;
  /**
   * Releases the reservation, and records the inserted jobs and their highest id. Must also be
   * called after an error.
   */
  endReservation(added: BacklogSize, highestId: number): void;
}

/**
 * How long a count of queued jobs is trusted. Growth is estimated from new job ids, which misses
 * retries and requeues.
 */
const BACKLOG_SIZE_TTL_MS = 10_000;

/**
 * The fraction of a queue's `waiting` limit that may be enqueued without counting its jobs again.
 * Without this allowance, every enqueue near the limit would have to count them.
 */
const MAX_OVERSHOOT_RATIO = 0.01;

/**
 * Minimum time before a full backlog is measured again: one second per 100,000 jobs. Keeps a flood
 * of rejected enqueues cheap.
 */
const measureCooldownMs = ({ jobs }: BacklogSize): number => Math.floor(jobs / 100);

const ZERO_SIZE: BacklogSize = { jobs: 0, bytes: 0 };

const addSizes = (a: BacklogSize, b: BacklogSize): BacklogSize => ({
  jobs: a.jobs + b.jobs,
  bytes: a.bytes + b.bytes,
});

const averageJobBytes = ({ jobs, bytes }: BacklogSize): number => bytes / Math.max(jobs, 1);

/**
 * Upper bound on the stored size of the payloads: jsonb has a header, and may need six bytes per
 * character (as in `1,`).
 */
const estimateSize = (jobs: readonly Pick<NewJob, "payload">[]): BacklogSize => ({
  jobs: jobs.length,
  bytes: jobs.reduce((sum, { payload }) => sum + 16 + 6 * payload.length, 0),
});

/** Creates the estimate of a backlog that has not been measured yet. */
export function createBacklogEstimate(
  limit: Omit<BacklogLimit, "createGuard">,
  nowMs = (): number => Date.now(),
) {
  let lastMeasurement: (MeasuredBacklog & { readonly atMs: number }) | undefined;
  let latestId = 0;
  /** Jobs that this process has added since the last measurement. */
  let addedLocally = ZERO_SIZE;
  let inFlight = ZERO_SIZE;
  let measurementsInFlight = 0;
  let sentSinceMeasureStart = ZERO_SIZE;

  const fits = ({ jobs, bytes }: BacklogSize, fraction = 1): boolean =>
    jobs <= (limit.jobs ?? Infinity) * fraction && bytes <= (limit.bytes ?? Infinity) * fraction;

  /**
   * Estimates how much the backlog has grown since `measured`. Ids that this process did not use
   * are assumed to be other processes' jobs, of average size.
   */
  function growthSince(measured: MeasuredBacklog): BacklogSize {
    const jobs = Math.max(latestId - measured.lastId - addedLocally.jobs, 0);
    const bytes = jobs * Math.max(averageJobBytes(measured), averageJobBytes(addedLocally));
    return addSizes(addSizes(addedLocally, inFlight), { jobs, bytes });
  }

  /**
   * Whether the new jobs can be inserted without counting the queue's waiting jobs again. Between
   * counts, the queue may grow by the space that was free in `measured`, or by 1% of its limit if
   * that is more.
   */
  function hasCapacity(measured: MeasuredBacklog, requested: BacklogSize): boolean {
    const growth = addSizes(growthSince(measured), requested);
    return (["jobs", "bytes"] as const).every((unit) => {
      const max = limit[unit] ?? Infinity;
      return growth[unit] <= Math.max(max - measured[unit], max * MAX_OVERSHOOT_RATIO);
    });
  }

  /**
   * Decides whether this enqueue must count the queue's waiting jobs. While another enqueue is
   * counting them, new jobs that total up to 1% of the limit may be added without a count.
   */
  function measureOrShare(requested: BacklogSize): CapacityReservation["check"] {
    if (measurementsInFlight === 0) return "measure";
    if (!fits(addSizes(sentSinceMeasureStart, requested), MAX_OVERSHOOT_RATIO)) return "measure";
    return lastMeasurement?.isFull ? addSizes(lastMeasurement, addedLocally) : "none";
  }

  function chooseCheck(requested: BacklogSize): CapacityReservation["check"] {
    if (lastMeasurement === undefined) return measureOrShare(requested);
    // Use the absolute age, so that the measurement also expires if the clock is set back.
    const ageMs = Math.abs(nowMs() - lastMeasurement.atMs);
    if (ageMs >= BACKLOG_SIZE_TTL_MS + measureCooldownMs(lastMeasurement))
      return measureOrShare(requested);
    if (!lastMeasurement.isFull)
      return hasCapacity(lastMeasurement, requested) ? "none" : measureOrShare(requested);
    if (limit.whenFull === "report") return "none";
    // The queue may have been too full only for a large batch, so check whether this enqueue fits.
    const isStillFull =
      ageMs < measureCooldownMs(lastMeasurement) &&
      addedLocally.jobs === 0 &&
      !fits(addSizes(lastMeasurement, requested));
    return isStillFull ? lastMeasurement : measureOrShare(requested);
  }

  return {
    /**
     * Decides how an enqueue checks the limit, and reserves capacity until the enqueue finishes.
     */
    begin(requested: BacklogSize): CapacityReservation {
      const check = chooseCheck(requested);
      const willMeasure = check === "measure";
      inFlight = addSizes(inFlight, requested);
      sentSinceMeasureStart = willMeasure ? requested : addSizes(sentSinceMeasureStart, requested);
      if (willMeasure) measurementsInFlight += 1;
      return {
        check,
        recordMeasurement(backlog) {
          // An enqueue of only duplicates adds no job, so its query never reports a full queue.
          // Check here whether one new job would fit.
          const isFull = backlog.isFull || !fits(addSizes(backlog, { jobs: 1, bytes: 1 }));
          lastMeasurement = { ...backlog, isFull, atMs: nowMs() };
          latestId = backlog.lastId;
          addedLocally = ZERO_SIZE;
        },
        endReservation(added, highestId) {
          inFlight = addSizes(inFlight, { jobs: -requested.jobs, bytes: -requested.bytes });
          if (willMeasure) measurementsInFlight -= 1;
          addedLocally = addSizes(addedLocally, added);
          latestId = Math.max(latestId, highestId);
        },
      };
    },
  };
}
