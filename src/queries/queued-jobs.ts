import { hasStatus, isBlocked, isReady } from "../row/states.js";

/**
 * SQL for the backlog of a queue: its queued jobs, due or not, up to `limit`.
 *
 * They are in two indexes, by whether they are blocked. It asks for a range in the order of each.
 * With `=`, the plan may be to read the whole table, with all jobs that have ended.
 */
export function queuedJobs(queue: string, columns: string, limit: string): string {
  const part = (isInIndex: string): string => `(
    select ${columns} from {jobs}
    where queue >= ${queue} and queue <= ${queue} and ${isInIndex} and ${hasStatus("queued")}
    order by queue limit ${limit})`;
  return `${part(isReady())} union all ${part(isBlocked())} limit ${limit}`;
}

/** What a payload takes in the table. PostgreSQL knows that without reading a large one. */
export const PAYLOAD_BYTES = "pg_catalog.pg_column_size(payload)";
