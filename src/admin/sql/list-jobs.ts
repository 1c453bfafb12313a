/** Lists the jobs of a state: page by page along an index, or all their ids at once. */
import type { Executor, Row } from "../../db/executor.js";
import { readIntegers, statementByShape, type Values } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { ERROR_KIND } from "../../row/error-kind.js";
import type { StoredJob } from "../../row/read.js";
import { hasEnded, hasOutcome, isBlocked, isReady, shownLimitKey } from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import { failureSources, LATEST_FIRST, OF_SOURCE } from "./list-failures.js";
import { readStoredJob, storedJobColumns, withChildrenCounted } from "./stored-job.js";

/** A job of a list, by the values after which the list goes on. */
export interface Cursor {
  readonly id: number;
  /** Microseconds since 1970, `infinity` or `-infinity`. */
  readonly at: string;
  /** The queue and priority of a job that has not ended. */
  readonly queue: string;
  readonly priority: number;
  /** The ordering key of a blocked job. Null for any other job. */
  readonly key: string | null;
}

/** Selects jobs. */
export interface Selection {
  readonly status: JobState;
  /** Null for all queues. */
  readonly queue: string | null;
  readonly name: string | null;
  /** The kind of the error of failed jobs, as a signed integer in decimal. Null for any. */
  readonly kind: string | null;
  /** Null for any. */
  readonly limitKey: string | null;
}

/** The conditions of a {@link Selection}, apart from its queue. */
const SELECTED = `status = $status::text and ($name::text is null or name = $name::text)
  and ($kind::bigint is null or ${ERROR_KIND} = $kind::bigint)
  and ($limit_key::text is null or ${shownLimitKey()} = $limit_key::text)`;

/** Which jobs to list, and where to begin. */
export interface JobsRequest extends Selection {
  readonly limit: number;
  /** Null begins at the start of the list. */
  readonly after: Cursor | null;
}

/** A page of a list. */
interface JobsFound {
  readonly jobs: readonly StoredJob[];
  /** The job after which the next page begins. Null at the end. */
  readonly next: Cursor | null;
}

/**
 * SQL for a time in microseconds: exact up to the year 294246, whatever time zone and date style
 * the session has.
 */
export const micros = (column: string): string =>
  `case when isfinite(${column}) then trunc(extract(epoch from ${column}) * 1000000)::text else ${column}::text end`;

/**
 * SQL that turns the microseconds of `$at` back into a time. The factor of an interval is a double,
 * which is exact only up to the year 2255. So days and the rest are added one after the other, in
 * UTC.
 */
const cursorTime = `case when $at::text like '%infinity' then $at::text::timestamptz else (
  'epoch'::timestamp + div($at::text::numeric, 86400000000)::int * interval '1 day'
    + mod($at::text::numeric, 86400000000)::bigint * interval '1 microsecond'
) at time zone 'UTC' end`;

/** The values of a cursor, as the statements of lists name them. */
export const cursorValues = ({ at, id, queue, priority, key }: Cursor): Values => ({
  at,
  after_id: id,
  after_queue: queue,
  after_priority: priority,
  after_key: key,
});

/**
 * Reads the rows of a page: a column `job` has a job as JSON, with its cursor. One without has the
 * cursor that the search has reached, in the column `last`.
 */
function readPage(rows: readonly Row[], limit: number): JobsFound {
  const found = rows.filter((row) => row["job"] !== null);
  const last =
    found.length < limit
      ? rows.find((row) => row["job"] === null)?.["last"]
      : found.at(-1)?.["job"];
  return {
    jobs: found.map(readStoredJob),
    next: typeof last === "string" ? cursorOf(last) : null,
  };
}

/** The cursor of a row, as JSON. */
interface CursorJson extends Omit<Cursor, "key"> {
  readonly ordering_key: string | null;
  readonly is_blocked: boolean;
}

function cursorOf(text: string): Cursor {
  const { id, at, queue, priority, ordering_key, is_blocked }: CursorJson = JSON.parse(text);
  return { id, at, queue, priority, key: is_blocked ? ordering_key : null };
}

/**
 * How many rows of the index are read for one page. If the wanted jobs are rare, a page is shorter,
 * not slower.
 */
export const REACH = 20_000;

/** The order of an index. */
export interface Order {
  /** A part of the name of its statements. */
  readonly name: string;
  readonly where: string;
  readonly orderBy: string;
  readonly behind: string;
  readonly at: string;
}

/** Jobs that may run, in the order in which workers claim them, queue by queue. */
export const free: Order = {
  name: "open",
  where: isReady(),
  orderBy: "queue, priority, available_at, id",
  behind: `(queue, priority, available_at, id) > ($after_queue::text, $after_priority::smallint, ${cursorTime}, $after_id::bigint)`,
  at: "available_at",
};

/** Blocked jobs, in the order in which they will run. */
export const blocked: Order = {
  name: "blocked",
  where: isBlocked(),
  orderBy: "queue, ordering_key, id",
  behind: "(queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)",
  at: "available_at",
};

/** The same order in one queue. It has a separate text, so that the query plan always uses the index. */
export const ofQueue = (order: Order): Order => ({
  ...order,
  name: `${order.name}_queue`,
  where: `${order.where} and queue = $queue::text`,
});

/** Jobs that have ended, the latest first. */
const ended: Order = {
  name: "ended",
  where: `${hasEnded()} and outcome = $status::text`,
  orderBy: "finished_at desc, id desc",
  behind: `(finished_at, id) < (${cursorTime}, $after_id::bigint)`,
  at: "finished_at",
};

/** The same for the failed jobs of one queue and name, which have an index of their own. */
const failedOfName: Order = {
  ...ended,
  name: "failed_named",
  where: `${hasEnded()} and ${hasOutcome("failed")} and queue = $queue::text and name = $name::text`,
};

/** A page of an index: the first one, or one behind a cursor. */
export interface PageShape extends Order {
  readonly isFirst: boolean;
}

const pageText = ({ where, orderBy, behind, at, isFirst }: PageShape): string => {
  // Whole rows, since the columns of the answer are calculated only for the rows that fit.
  const walked = `
    select * from {jobs} where ${where} ${isFirst ? "" : `and ${behind}`} order by ${orderBy}`;
  const text = `
    with page as materialized (
      select ${storedJobColumns}, ${micros(at)} as at from (${walked} limit ${REACH}) as walked
      where ${SELECTED} and ($queue::text is null or queue = $queue::text)
      limit $limit::int
    )
    select to_json(page)::text as job, null as last from page
    union all
    -- If the page is not full, either the list has ended, or the limit of rows was reached.
    select null, case when (select count(*) from page) < $limit::int then (
      select to_json(place)::text
      from (
        select id, queue, priority, ordering_key, ${isBlocked()} as is_blocked, ${micros(at)} as at
        from (${walked} offset ${REACH} - 1 limit 1) as walked
      ) as place
    ) end`;
  return withoutJit(text, "job", "last");
};

const LIST_JOBS = statementByShape<PageShape>(
  ({ name, isFirst }) => `list_${isFirst ? "" : "further_"}${name}_jobs`,
  pageText,
);

/**
 * Lists the jobs of one state, page by page. Locks nothing.
 *
 * Its cost is limited: it reads one index, up to {@link REACH} rows. For queued jobs, a second
 * index follows. Failed jobs of a queue or a name have an index of their own.
 */
export async function listJobs(
  executor: Executor,
  tables: TableNames,
  request: JobsRequest,
): Promise<JobsFound> {
  const { status, queue, limit, after } = request;
  if (status !== "queued" && status !== "running") return listEndedJobs(executor, tables, request);
  const within = (order: Order): Order => (queue === null ? order : ofQueue(order));
  if (after !== null && after.key !== null) return walk(executor, tables, within(blocked), request);
  const found = await walk(executor, tables, within(free), request);
  if (status === "running" || found.next !== null) return found;
  const rest = { ...request, after: null, limit: limit - found.jobs.length };
  const behind = await walk(executor, tables, within(blocked), rest);
  return { jobs: [...found.jobs, ...behind.jobs], next: behind.next };
}

async function listEndedJobs(
  executor: Executor,
  tables: TableNames,
  request: JobsRequest,
): Promise<JobsFound> {
  const { status, queue, name, kind, limitKey } = request;
  if (status !== "failed" || (queue ?? name) === null)
    return walk(executor, tables, ended, request);
  if ((kind ?? limitKey) !== null)
    return walk(executor, tables, queue === null || name === null ? ended : failedOfName, request);
  const rows = await executor.run(
    LIST_FAILED_JOBS(tables, request.after === null, valuesOf(request)),
  );
  const hasManySources = rows.some(({ elsewhere }) => elsewhere === true);
  return hasManySources ? walk(executor, tables, ended, request) : readPage(rows, request.limit);
}

const valuesOf = ({ after, limitKey, ...request }: JobsRequest): Values => ({
  ...request,
  limit_key: limitKey,
  ...(after && cursorValues(after)),
});

async function walk(
  executor: Executor,
  tables: TableNames,
  order: Order,
  request: JobsRequest,
): Promise<JobsFound> {
  const shape = { ...order, isFirst: request.after === null };
  const rows = await executor.run(LIST_JOBS(tables, shape, valuesOf(request)));
  return readPage(await withChildrenCounted(executor, tables, rows), request.limit);
}

/** Of more sources no page is put together: it is faster to search for its jobs among all. */
const MOST_SOURCES = 100;

const failedText = (isBehind: string): string => `
  with recursive ${failureSources},
  few as materialized (select * from source limit ${MOST_SOURCES} + 1),
  page as materialized (
    select ${storedJobColumns}, ${micros("finished_at")} as at
    from (
      select job.*
      from (select * from few where (select count(*) from few) <= ${MOST_SOURCES}) as source
      cross join lateral (
        select * from {jobs} where ${OF_SOURCE} ${isBehind} ${LATEST_FIRST} limit $limit::int
      ) as job
      ${LATEST_FIRST} limit $limit::int
    ) as found
  )
  select to_json(page)::text as job, null as last, null as elsewhere from page
  union all
  select null, null, (select count(*) from few) > ${MOST_SOURCES}`;

/** A page of the failed jobs of a queue or a name, the latest first. It finds five of them among any number by an index. */
const LIST_FAILED_JOBS = statementByShape<boolean>(
  (isFirst) => (isFirst ? "list_failed_jobs" : "list_further_failed_jobs"),
  (isFirst) => failedText(isFirst ? "" : `and ${ended.behind}`),
);

/** One queue has a text of its own, so that the query plan always uses the index. */
const LIST_JOB_IDS = statementByShape<{ readonly isOpen: boolean; readonly isOfQueue: boolean }>(
  ({ isOpen, isOfQueue }) =>
    `list_${isOpen ? "open" : "ended"}_job_ids${isOfQueue ? "_of_queue" : ""}`,
  ({ isOpen, isOfQueue }) => {
    const parts = (isOpen ? [free, blocked] : [ended]).map(
      (order) => `
      select id from {jobs}
      where ${(isOfQueue ? ofQueue(order) : order).where} and ${SELECTED}`,
    );
    return `select string_agg(id::text, ',' order by id) as ids from (${parts.join(" union all ")}) as job`;
  },
);

/**
 * Finds all jobs of a state, queue and name as of one moment, in the order in which they were
 * enqueued. Locks nothing.
 *
 * It reads every job of that state. If a queue is named, it reads only the open jobs of that queue.
 */
export async function listJobIds(
  executor: Executor,
  tables: TableNames,
  { limitKey, ...selection }: Selection,
): Promise<readonly number[]> {
  const { status, queue } = selection;
  const shape = { isOpen: status === "queued" || status === "running", isOfQueue: queue !== null };
  const [row] = await executor.run(
    LIST_JOB_IDS(tables, shape, { ...selection, limit_key: limitKey }),
  );
  return readIntegers(row?.["ids"]);
}
