/**
 * SQL that counts a queue's waiting jobs inside the insert statement, and prevents the insert if
 * the queue is full.
 */
import type { InsertGuard } from "../../enqueue/insert-rows.js";
import { hasStatus, isBlocked, isReady } from "../../row/states.js";

/** A job count and the stored size of the jobs' payloads. */
export interface BacklogSize {
  readonly jobs: number;
  readonly bytes: number;
}

/** A queue's limit on waiting jobs, for the insert statement to check. */
export interface BacklogCheck {
  readonly queue: string;
  readonly maxJobs: number | undefined;
  readonly maxBytes: number | undefined;
  /**
   * What happens if the queue is full. If true, the insert is rejected. If false, the jobs are
   * inserted and the full queue is only reported.
   */
  readonly rejects: boolean;
  /** The cached backlog size. If undefined, the statement measures it, counting up to `maxJobs`. */
  readonly cached: BacklogSize | undefined;
}

/** The count and size of a queue's waiting jobs just before an insert. */
export interface MeasuredBacklog extends BacklogSize {
  /** True if the new jobs would exceed the limit. */
  readonly isFull: boolean;
  /** The last value of the job id sequence when the measurement began. */
  readonly lastId: number;
}

/**
 * Builds the CTEs that check whether new jobs would exceed their queue's limit on waiting jobs.
 *
 * @param newJobs SQL for the jobs that count toward the limit. Excludes idempotency key duplicates
 * and jobs that replace a debounced job.
 */
const backlogCtes = (newJobs: string, bytes: string): string => `
  backlog_limit as materialized (
    select ordinal, spec ->> 'queue' as queue, (spec ->> 'rejects')::boolean as rejects,
      (spec ->> 'maxJobs')::bigint as max_jobs, (spec ->> 'maxBytes')::bigint as max_bytes,
      (spec -> 'cached' ->> 'jobs')::bigint as jobs, (spec -> 'cached' ->> 'bytes')::bigint as bytes,
      coalesce(pg_catalog.pg_sequence_last_value(pg_get_serial_sequence($jobsTable::text, 'id')::regclass), 0) as last_id
    from jsonb_array_elements($checks::text::jsonb) with ordinality as checks (spec, ordinal)
    -- Without a limit, the planner would assume 100 rows and JIT-compile the statement.
    limit $checkCount::int
  ),
  backlog as materialized (
    select backlog_limit.ordinal, rejects, last_id, found.jobs, found.bytes,
      (incoming.jobs > 0 and (found.jobs + incoming.jobs > max_jobs or found.bytes + incoming.bytes > max_bytes)) is true as is_full
    from backlog_limit cross join lateral (
      select coalesce(backlog_limit.jobs, count(*)) as jobs, coalesce(backlog_limit.bytes, sum(size), 0) as bytes
      from (${queuedJobsSql("backlog_limit.queue", `${bytes} as size`, "case when backlog_limit.jobs is null then backlog_limit.max_jobs else 0 end")}) as queued
    ) as found cross join lateral (
      select count(*) as jobs, sum(${PAYLOAD_BYTES_SQL}) as bytes from ${newJobs} and queue = backlog_limit.queue
    ) as incoming
  )`;

const HAS_CAPACITY_SQL = "not exists (select from backlog where is_full and rejects)";

const BACKLOG_SIZES_JSON_SQL = `(
  select json_agg(json_build_object('jobs', jobs, 'bytes', bytes, 'isFull', is_full, 'lastId', last_id) order by ordinal) from backlog
)::text as backlogs`;

/**
 * Builds the insert guard that blocks all jobs of an enqueue if a backlog limit
 * rejects any. Takes no locks.
 *
 * @param onChecked Receives the backlogs in the order of `checks`. Must throw if one of them
 * rejected the insert.
 */
export function backlogInsertGuard(
  checks: readonly BacklogCheck[],
  onChecked: (backlogs: readonly MeasuredBacklog[]) => void,
): InsertGuard {
  // Read payloads only for a byte limit, since an enqueue-only role may lack that privilege.
  const countsBytes = checks.some(({ maxBytes }) => maxBytes !== undefined);
  return {
    name: countsBytes ? "within_bytes" : "within_count",
    ctes: (newJobs) => backlogCtes(newJobs, countsBytes ? PAYLOAD_BYTES_SQL : "0"),
    passesSql: HAS_CAPACITY_SQL,
    resultColumns: BACKLOG_SIZES_JSON_SQL,
    values: { checks: JSON.stringify(checks), checkCount: checks.length },
    wasInsertRejected(row) {
      onChecked(JSON.parse(String(row["backlogs"])));
      return false;
    },
  };
}

/**
 * SQL that selects up to `limit` queued jobs of a queue, whether due or not, from the index of the
 * ready or of the blocked jobs.
 *
 * A range condition with `order by` forces a scan of the index. With `=`, the planner may scan the
 * whole table, including finished jobs.
 */
export const scanQueuedSql = (
  index: string,
  queue: string,
  columns: string,
  limit: string,
): string => `(
    select ${columns} from {jobs}
    where queue >= ${queue} and queue <= ${queue} and ${index} and ${hasStatus("queued")}
    order by queue limit ${limit})`;

const queuedJobsSql = (queue: string, columns: string, limit: string): string =>
  `${scanQueuedSql(isReady(), queue, columns, limit)} union all ${scanQueuedSql(isBlocked(), queue, columns, limit)} limit ${limit}`;

/** The stored size of a payload. `pg_column_size` does not have to fetch a TOASTed value. */
export const PAYLOAD_BYTES_SQL = "pg_catalog.pg_column_size(payload)";
