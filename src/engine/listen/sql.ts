import type { Executor } from "../../db/executor.js";
import { pgTextArray, readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { WORKER_IS_ALIVE } from "../../enqueue/wake.js";
import { PAUSED_NAMES_JSON } from "../claim/request.js";

/**
 * The NOTIFY payload broadcast when a queue or job name is paused or resumed, a limit changes, or a
 * throttle is lifted.
 */
export const QUEUE_CHANGED_PAYLOAD = "controls";

/**
 * Broadcasts `QUEUE_CHANGED_PAYLOAD` if any worker is alive. Workers then poll, and release the
 * prefetched jobs that are paused.
 */
export const NOTIFY_WORKERS_SQL = `(select count(pg_notify('{channel}', '${QUEUE_CHANGED_PAYLOAD}')) from (select from {workers} where ${WORKER_IS_ALIVE} limit 1) as worker)`;

/** The NOTIFY payload broadcast when a job is cancelled. */
export const CANCELLED_PAYLOAD = "cancelled";

/**
 * Notifies workers that jobs were cancelled, if a live worker has to enqueue a `whenCancelled` job
 * in response. `names` is a subquery for the names of the cancelled jobs.
 */
export const notifyCancelledSql = (names: string): string => `(
  select count(pg_notify('{channel}', '${CANCELLED_PAYLOAD}'))
  from (select from {workers} where ${WORKER_IS_ALIVE} and cancel_names && array(${names}) limit 1) as worker
)`;

/**
 * The prefix of the NOTIFY payload that asks a worker to cancel a leased job. The worker's id
 * follows.
 */
export const CANCEL_REQUEST_PREFIX = "cancel ";

/** Sends a cancel notification to each registered worker that the subquery `workerIds` returns. */
export const notifyCancelRequestSql = (workerIds: string): string => `(
  select count(pg_notify('{channel}', '${CANCEL_REQUEST_PREFIX}' || id)) from {workers} where id = any(array(${workerIds}))
)`;

/** What an enqueue has to know about a worker to wake it. */
export interface WorkerRegistration {
  readonly workerId: string;
  /** All queues that the worker serves, even paused ones. */
  readonly queues: readonly string[];
  readonly names: readonly string[];
  /** The job names whose definitions have `whenCancelled`. */
  readonly cancelNames: readonly string[];
  readonly pollIntervalMs: number;
  /** Whether the worker is idle and wants to be notified. */
  readonly isWaiting: boolean;
}

export interface RegistrationResult {
  /** Whether the session that ran the statement is listening on the channel. */
  readonly isListening: boolean;
  /** The paused queues among those that the worker serves. */
  readonly paused: readonly string[];
  readonly pausedNames?: readonly string[];
}

/** The number of the table format that this release knows. Each migration of ours raises it. */
const TABLE_FORMAT = 7;

const REGISTER = statement(
  "register",
  `
  insert into {workers} as worker (id, queues, names, cancel_names, poll_interval_ms, waiting, started_at, seen_at, table_format)
  values ($worker, $queues::text::text[], $names::text::text[], $cancel_names::text::text[], $poll_interval_ms::int,
    $waiting::boolean, statement_timestamp(), statement_timestamp(), ${TABLE_FORMAT})
  on conflict (id) do update set waiting = excluded.waiting, seen_at = excluded.seen_at
  returning exists (select from pg_listening_channels() as channel where channel = $channel) as is_listening,
    (select json_agg(queue)::text from {controls} where paused_at is not null and queue = any($queues::text::text[])) as paused,
    ${PAUSED_NAMES_JSON}::text as names`,
);

const UNREGISTER = statement("unregister", "delete from {workers} where id = $worker");

/** Deletes the rows left by crashed workers. Runs at worker startup. */
const DELETE_DEAD_WORKERS = statement(
  "delete_dead_workers",
  `
  delete from {workers} where id = any(array(
    select id from {workers} where seen_at < statement_timestamp() - interval '1 hour'
    for update skip locked
  ))`,
);

/**
 * Maintains the worker's row in the workers table, which enqueues read to find a worker to notify.
 */
export const workerRegistry = (tables: TableNames) => ({
  /**
   * Upserts this worker's row in the workers table. Runs on the LISTEN connection, so it also
   * verifies that this connection is alive and still listening.
   */
  async register(executor: Executor, worker: WorkerRegistration): Promise<RegistrationResult> {
    const values = {
      worker: worker.workerId,
      queues: pgTextArray(worker.queues),
      names: pgTextArray(worker.names),
      cancel_names: pgTextArray(worker.cancelNames),
      poll_interval_ms: worker.pollIntervalMs,
      waiting: worker.isWaiting,
      channel: tables.channel,
    };
    const [row] = await executor.run(REGISTER(tables, values));
    const paused = readJson<string[]>(row?.["paused"]) ?? [];
    const pausedNames = readJson<string[]>(row?.["names"]) ?? [];
    return { isListening: row?.["is_listening"] === true, paused, pausedNames };
  },
  unregister: async (executor: Executor, worker: string): Promise<void> =>
    void (await executor.run(UNREGISTER(tables, { worker }))),
  deleteDead: async (executor: Executor): Promise<void> =>
    void (await executor.run(DELETE_DEAD_WORKERS(tables))),
});
