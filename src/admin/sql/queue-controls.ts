import type { Executor, Row } from "../../db/executor.js";
import { template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CONTROLS_CHANGED } from "../../engine/listen/sql.js";
import { IS_ALIVE } from "../../enqueue/new-job.js";
import { instant } from "../../row/read.js";
import { isReady } from "../../row/states.js";

/** A paused queue. No worker claims jobs from it. */
export interface PausedQueue {
  readonly queue: string;
  /** Since when. */
  readonly pausedAt: Date;
}

/**
 * The answer to a pause:
 *
 * - `paused`: the queue is paused now.
 * - `paused_unknown`: it is paused too, but its name may be misspelt. No definition, open job or
 *   worker has such a queue.
 * - `unchanged`: it was already paused.
 */
export type PauseAnswer = "paused" | "paused_unknown" | "unchanged";

/** Notifies all workers, so that they give back the prefetched jobs of the queue. */
const notifyAll = `(select count(pg_notify('{channel}', '${CONTROLS_CHANGED}')) from (select from {workers} where ${IS_ALIVE} limit 1) as worker)`;

/**
 * In the order of the index. An "exists" may be planned as a scan of the whole table, with all jobs
 * that have ended.
 */
const firstOpen = `
  select id from {jobs} where queue = $queue::text and ${isReady()}
  order by priority, available_at, id limit 1`;

const pauseText = `
  insert into {controls} as control (queue, paused_at) values ($queue::text, statement_timestamp())
  on conflict (queue) do update set paused_at = excluded.paused_at where control.paused_at is null
  returning $is_defined::boolean
    or (${firstOpen}) is not null
    or exists (select from {workers} where $queue::text = any(queues)) as known, ${notifyAll} as notified`;

/** The row is deleted, since every claim reads this table. */
const resumeText = `
  delete from {controls} where queue = $queue::text and paused_at is not null
  returning true as changed, ${notifyAll} as notified`;

const listText = `
  select queue, date_part('epoch', paused_at) * 1000 as at from {controls}
  where paused_at is not null order by queue`;

/** Pauses and resumes queues. */
export interface QueueControls {
  /**
   * Pauses a queue: once the caller's transaction has committed, no new claim takes jobs from it.
   * `isDefined` says whether a job definition names the queue.
   */
  pause(executor: Executor, queue: string, isDefined: boolean): Promise<PauseAnswer>;
  /**
   * Resumes a queue, and wakes the workers.
   *
   * @returns Whether it was paused.
   */
  resume(executor: Executor, queue: string): Promise<boolean>;
  list(executor: Executor): Promise<readonly PausedQueue[]>;
}

/**
 * The statements that pause and resume queues. Two statements about the same queue wait for each
 * other.
 */
export function queueControls(tables: TableNames): QueueControls {
  const pause = template("pause_queue", pauseText, tables);
  const resume = template("resume_queue", resumeText, tables);
  const list = template("list_paused_queues", listText, tables);
  return {
    async pause(executor, queue, isDefined) {
      const [row] = await executor.run(pause.bind({ queue, is_defined: isDefined }));
      if (row === undefined) return "unchanged";
      return row["known"] === true ? "paused" : "paused_unknown";
    },
    async resume(executor, queue) {
      return (await executor.run(resume.bind({ queue }))).length > 0;
    },
    async list(executor) {
      const rows = await executor.run(list.bind({}));
      return rows.map((row) => ({
        queue: String(row["queue"]),
        pausedAt: new Date(Number(row["at"])),
      }));
    },
  };
}

/** A worker, as its row describes it. A worker behind a pooler has no row. */
export interface StoredWorker {
  /** `host:pid:random`, the same as a job's `lockedBy`. */
  readonly id: string;
  /** The queues that it claims from, without paused queues. */
  readonly queues: readonly string[];
  /** The names of the jobs that it serves. */
  readonly names: readonly string[];
  readonly startedAt: Date;
  /**
   * When it last refreshed its row, which it does every ten seconds. If it lets the database sleep: now, as long as it
   * may rest.
   */
  readonly seenAt: Date;
  /** Whether that was in the last 30 seconds. A killed worker stays listed for an hour or more. */
  readonly isAlive: boolean;
}

const text = `
  select to_json(worker)::text as worker from (
    select id, queues, names, date_part('epoch', started_at) * 1000 as started_at,
      -- The seen_at of a resting worker lies in the future.
      date_part('epoch', least(seen_at, statement_timestamp())) * 1000 as seen_at, ${IS_ALIVE} as is_alive
    from {workers}
  ) as worker order by worker.started_at, worker.id`;

/** What `to_json(row)::text` makes of it: times are milliseconds since 1970. */
interface WorkerJson {
  readonly id: string;
  readonly queues: readonly string[];
  readonly names: readonly string[];
  readonly started_at: number;
  readonly seen_at: number;
  readonly is_alive: boolean;
}

/** Lists the workers that have a row, the oldest first. Locks nothing. */
export function listWorkers(
  tables: TableNames,
): (executor: Executor) => Promise<readonly StoredWorker[]> {
  const prepared = template("list_workers", text, tables);
  return async (executor) => (await executor.run(prepared.bind({}))).map(readWorker);
}

function readWorker(row: Row): StoredWorker {
  const json: WorkerJson = JSON.parse(String(row["worker"]));
  return {
    id: json.id,
    queues: json.queues,
    names: json.names,
    startedAt: instant(json.started_at),
    seenAt: instant(json.seen_at),
    isAlive: json.is_alive,
  };
}
