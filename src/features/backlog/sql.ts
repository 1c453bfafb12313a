/** Measures backlogs, and inserts jobs in the same statement if there is room. */
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { answersOf, enqueueBatchStatement, insertJobsSql } from "../../enqueue/insert-many.js";
import type { InsertedJob, NewJob, Shape } from "../../row/insert.js";
import { hasStatus, isBlocked, isReady } from "../../row/states.js";

/** A number of jobs, and what their payloads take in the table. */
export interface BacklogSize {
  readonly jobs: number;
  readonly bytes: number;
}

/** A backlog that an insert has to check. */
export interface BacklogCheck {
  readonly queue: string;
  readonly maxJobs: number | undefined;
  readonly maxBytes: number | undefined;
  /** Whether nothing may be written if it is full. */
  readonly refuses: boolean;
  /** Its size. Undefined: the statement measures it, and stops at `maxJobs`. */
  readonly known: BacklogSize | undefined;
}

/** A backlog as it was before the insert. */
export interface CheckedBacklog extends BacklogSize {
  /** Whether it has no room for the new jobs. */
  readonly isFull: boolean;
  /** The last id that any job had drawn when the measurement began. */
  readonly lastId: number;
}

/** @param newJobs The jobs that need room: not those whose idempotency key is known, nor those that replace a debounced job. */
const backlogParts = (newJobs: string, bytes: string): string => `
  bound as materialized (
    select place, given ->> 'queue' as queue, (given ->> 'refuses')::boolean as refuses,
      (given ->> 'maxJobs')::bigint as max_jobs, (given ->> 'maxBytes')::bigint as max_bytes,
      (given -> 'known' ->> 'jobs')::bigint as jobs, (given -> 'known' ->> 'bytes')::bigint as bytes,
      coalesce(pg_catalog.pg_sequence_last_value(pg_get_serial_sequence($jobsTable::text, 'id')::regclass), 0) as last_id
    from jsonb_array_elements($checks::text::jsonb) with ordinality as checks (given, place)
    -- Tells the planner how few there are. It would expect 100, and compile the statement.
    limit $checkCount::int
  ),
  backlog as materialized (
    select bound.place, refuses, last_id, found.jobs, found.bytes,
      (wanted.jobs > 0 and (found.jobs + wanted.jobs > max_jobs or found.bytes + wanted.bytes > max_bytes)) is true as is_full
    from bound cross join lateral (
      select coalesce(bound.jobs, count(*)) as jobs, coalesce(bound.bytes, sum(size), 0) as bytes
      from (${queuedJobs("bound.queue", `${bytes} as size`, "case when bound.jobs is null then bound.max_jobs else 0 end")}) as queued
    ) as found cross join lateral (
      select count(*) as jobs, sum(${PAYLOAD_BYTES}) as bytes from ${newJobs} and queue = bound.queue
    ) as wanted
  )`;

const HAS_ROOM = "not exists (select from backlog where is_full and refuses)";

const ANSWER = `(
  select json_agg(json_build_object('jobs', jobs, 'bytes', bytes, 'isFull', is_full, 'lastId', last_id) order by place) from backlog
)::text as backlogs`;

function checkedInsertSql(shape: Shape, bytes: string): string {
  const gate = { parts: (newJobs: string) => backlogParts(newJobs, bytes), isOpen: HAS_ROOM };
  return `${insertJobsSql(shape, gate)}, ${ANSWER}`;
}

// A role that only enqueues may not read payloads, and need not unless bytes are limited.
const WITHIN_JOBS = enqueueBatchStatement(
  (shape) => checkedInsertSql(shape, "0"),
  "jobs_within_count",
);
const WITHIN_BYTES = enqueueBatchStatement(
  (shape) => checkedInsertSql(shape, PAYLOAD_BYTES),
  "jobs_within_bytes",
);

/**
 * Inserts jobs as `insertJobs` does, unless a backlog refuses. Answers for the backlogs in the order of `checks`.
 * The check locks nothing.
 */
export async function insertIfRoom(
  executor: Executor,
  tables: TableNames,
  jobs: readonly NewJob[],
  checks: readonly BacklogCheck[],
): Promise<{
  readonly answers: readonly (InsertedJob | undefined)[];
  readonly backlogs: readonly CheckedBacklog[];
}> {
  const insert = checks.some(({ maxBytes }) => maxBytes !== undefined) ? WITHIN_BYTES : WITHIN_JOBS;
  const values = { checks: JSON.stringify(checks), checkCount: checks.length };
  const [row] = await executor.run(insert(tables, jobs, values));
  return { answers: answersOf(row, jobs.length), backlogs: JSON.parse(String(row?.["backlogs"])) };
}

/**
 * SQL for the backlog of a queue: its queued jobs, due or not, up to `limit`.
 *
 * They are in two indexes, by whether they are blocked. It asks for a range in the order of each.
 * With `=`, the query plan may read the whole table, with all jobs that have ended.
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
