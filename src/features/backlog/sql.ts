/** Measures backlogs in the statement that inserts jobs, and keeps it from writing if there is no room. */
import type { Gate } from "../../enqueue/insert-rows.js";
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

/**
 * The gate that lets a batch in unless a backlog refuses. It locks nothing.
 *
 * @param onChecked Gets the backlogs in the order of `checks`. It must throw if one of them has refused.
 */
export function backlogGate(
  checks: readonly BacklogCheck[],
  onChecked: (backlogs: readonly CheckedBacklog[]) => void,
): Gate {
  // A role that only enqueues may not read payloads, and need not unless bytes are limited.
  const countsBytes = checks.some(({ maxBytes }) => maxBytes !== undefined);
  return {
    name: countsBytes ? "within_bytes" : "within_count",
    parts: (newJobs) => backlogParts(newJobs, countsBytes ? PAYLOAD_BYTES : "0"),
    isOpen: HAS_ROOM,
    answer: ANSWER,
    values: { checks: JSON.stringify(checks), checkCount: checks.length },
    stops(row) {
      onChecked(JSON.parse(String(row["backlogs"])));
      return false;
    },
  };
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
