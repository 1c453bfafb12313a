/** Pauses and resumes queues and job names, and lists the workers. */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { NOTIFY_WORKERS_SQL } from "../../engine/listen/sql.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { epochMsToDate } from "../../row/read.js";
import { isReady } from "../../row/states.js";

/**
 * The result of `pauseQueue`:
 *
 * - `paused`: the queue is now paused.
 * - `paused_unknown`: the queue is now paused, but its name may be misspelled, because no job
 *   definition, unfinished job or worker uses it.
 * - `unchanged`: the queue was already paused.
 */
export type PauseResult = "paused" | "paused_unknown" | "unchanged";

/** The result of `pauseJobs`. */
export interface PauseJobsResult {
  /** As for a queue. `paused_unknown` means that no job definition or worker has this name. */
  readonly result: PauseResult;
  /**
   * The ids of the live workers of 0.14.0 that serve the name, and keep running its jobs. Drains
   * and workers behind a pooler of that release do so too, but are not listed.
   */
  readonly ignoredBy: readonly string[];
}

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

/** The rows' keys have the form of an override's, with the empty name that no queue can have. */
const PAUSE_JOBS = statement(
  "pause_jobs",
  `
  with paused as (
    insert into {controls} (queue, paused_job, job_paused_at)
    select array['', name]::text, name, statement_timestamp() from unnest($names::text::text[]) as name
    on conflict (queue) do nothing returning ${NOTIFY_WORKERS_SQL} as notified
  )
  select exists (table paused) as changed, $is_defined::boolean or count(*) > 0 as known,
    (json_agg(id order by id) filter (where table_format is null and ${WORKER_IS_ALIVE}))::text as older
  from {workers} where names && $names::text::text[]`,
);

const RESUME_JOBS = statement(
  "resume_jobs",
  `delete from {controls} where paused_job = any($names::text::text[]) returning ${NOTIFY_WORKERS_SQL} as notified`,
);

/** @param names The present and earlier names of one job. */
export async function pauseJobs(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
  isDefined: boolean,
): Promise<PauseJobsResult> {
  const values = { names: pgTextArray(names), is_defined: isDefined };
  const [row] = await executor.run(PAUSE_JOBS(tables, values));
  const paused = row?.["known"] === true ? "paused" : "paused_unknown";
  const ignoredBy = readJson<string[]>(row?.["older"]) ?? [];
  return { result: row?.["changed"] === true ? paused : "unchanged", ignoredBy };
}

export const resumeJobs = async (
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
): Promise<boolean> =>
  (await executor.run(RESUME_JOBS(tables, { names: pgTextArray(names) }))).length > 0;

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
