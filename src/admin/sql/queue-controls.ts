/** Pauses and resumes queues, and lists the workers. */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { NOTIFY_WORKERS_SQL } from "../../engine/listen/sql.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { epochMsToDate } from "../../row/read.js";
import { isReady } from "../../row/states.js";

/** A paused queue. No worker claims jobs from it. */
export interface PausedQueue {
  readonly queue: string;
  /** When the queue was paused. */
  readonly pausedAt: Date;
}

/**
 * The result of `pauseQueue`:
 *
 * - `paused`: the queue is now paused.
 * - `paused_unknown`: the queue is now paused, but its name may be misspelled, because no job
 *   definition, unfinished job or worker uses it.
 * - `unchanged`: the queue was already paused.
 */
export type PauseResult = "paused" | "paused_unknown" | "unchanged";

/**
 * Selects one unfinished, unblocked job, to test whether a queue is in use. ORDER BY with LIMIT
 * forces an index scan, whereas EXISTS might be planned as a sequential scan that also reads
 * finished jobs.
 */
const FIRST_UNFINISHED_JOB_SQL = `
  select id from {jobs} where queue = $queue::text and ${isReady()}
  order by priority, available_at, id limit 1`;

const PAUSE_QUEUE = statement(
  "pause_queue",
  `
  insert into {controls} as control (queue, paused_at) values ($queue::text, statement_timestamp())
  on conflict (queue) do update set paused_at = excluded.paused_at where control.paused_at is null
  returning $is_defined::boolean
    or (${FIRST_UNFINISHED_JOB_SQL}) is not null
    or exists (select from {workers} where $queue::text = any(queues)) as known, ${NOTIFY_WORKERS_SQL} as notified`,
);

/** Resuming deletes the row to keep the controls table small, since every claim reads it. */
const RESUME_QUEUE = statement(
  "resume_queue",
  `
  delete from {controls} where queue = $queue::text and paused_at is not null
  returning true as changed, ${NOTIFY_WORKERS_SQL} as notified`,
);

const LIST_PAUSED_QUEUES = statement(
  "list_paused_queues",
  `
  select queue, date_part('epoch', paused_at) * 1000::float8 as at from {controls}
  where paused_at is not null order by queue`,
);

/**
 * Pauses a queue. Once the caller's transaction commits, new claims skip the queue. Concurrent
 * calls for the same queue are serialized by its row lock.
 *
 * @param isDefined Whether any job definition uses the queue.
 */
export async function pauseQueue(
  executor: Executor,
  tables: TableNames,
  queue: string,
  isDefined: boolean,
): Promise<PauseResult> {
  const [row] = await executor.run(PAUSE_QUEUE(tables, { queue, is_defined: isDefined }));
  if (row === undefined) return "unchanged";
  return row["known"] === true ? "paused" : "paused_unknown";
}

/** Resumes a queue and wakes the workers. Returns whether the queue was paused. */
export const resumeQueue = async (
  executor: Executor,
  tables: TableNames,
  queue: string,
): Promise<boolean> => (await executor.run(RESUME_QUEUE(tables, { queue }))).length > 0;

export async function listPausedQueues(
  executor: Executor,
  tables: TableNames,
): Promise<readonly PausedQueue[]> {
  const rows = await executor.run(LIST_PAUSED_QUEUES(tables));
  return rows.map(({ queue, at }) => ({ queue: String(queue), pausedAt: new Date(Number(at)) }));
}

/** A worker in the workers table. Those behind a pooler in transaction mode do not register. */
export interface StoredWorker {
  /**
   * The worker's id, as `host:pid:random`. Jobs that the worker has leased show it in `lockedBy`.
   */
  readonly id: string;
  /** The queues that the worker serves, whether or not they are paused. */
  readonly queues: readonly string[];
  /** The job names that the worker serves. */
  readonly names: readonly string[];
  readonly startedAt: Date;
  /**
   * The time of the worker's last heartbeat, which it sends every ten seconds. An idle worker may
   * pause its heartbeats so that a serverless database can sleep. During such a pause, `seenAt`
   * reports the current time.
   */
  readonly seenAt: Date;
  /**
   * Whether `seenAt` is within the last 30 seconds. A killed worker stays listed for at least an
   * hour.
   */
  readonly isAlive: boolean;
}

const LIST_WORKERS = statement(
  "list_workers",
  `
  select to_json(worker)::text as worker from (
    select id, queues, names, date_part('epoch', started_at) * 1000::float8 as "startedAt",
      -- A worker in idle mode sets seen_at to a future time.
      date_part('epoch', least(seen_at, statement_timestamp())) * 1000::float8 as "seenAt", ${WORKER_IS_ALIVE} as "isAlive"
    from {workers}
  ) as worker order by worker."startedAt", worker.id`,
);

/** Lists the registered workers, oldest first. Takes no locks. */
export async function listWorkers(
  executor: Executor,
  tables: TableNames,
): Promise<readonly StoredWorker[]> {
  const rows = await executor.run(LIST_WORKERS(tables));
  return rows.map(({ worker }) => {
    const { startedAt, seenAt, ...json } = JSON.parse(String(worker));
    return { ...json, startedAt: epochMsToDate(startedAt), seenAt: epochMsToDate(seenAt) };
  });
}
