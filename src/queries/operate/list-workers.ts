import type { Executor, Row } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { IS_ALIVE } from "../enqueue/enqueue-parts.js";
import { template } from "../template.js";
import { instant } from "./stored-job.js";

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
