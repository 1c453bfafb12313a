import type { Executor, Row } from "../../db/executor.js";
import { type Template, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { ERROR_KIND } from "../../row/how-it-ended.js";
import { type StoredJob } from "../../row/read.js";
import { hasEnded, hasOutcome, isBlocked, isReady } from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import { failureSources, LATEST_FIRST, OF_SOURCE } from "./list-failures.js";
import { readStoredJob, storedJobColumns, withChildrenCounted } from "./stored-job.js";

/** The place of a job in a list. */
export interface JobPlace {
  readonly id: number;
  /** Microseconds since 1970, `infinity` or `-infinity`. */
  readonly at: string;
  /** The queue and priority of a job that has not ended. */
  readonly queue: string;
  readonly priority: number;
  /** The ordering key of a blocked job. Null for any other job. */
  readonly key: string | null;
}

/** Which jobs to list, and where to begin. */
export interface JobsRequest {
  readonly status: JobState;
  /** Null for all queues. */
  readonly queue: string | null;
  readonly name: string | null;
  /** The kind of the error, as a signed integer in decimal. Null for any. */
  readonly kind: string | null;
  readonly limit: number;
  /** Null begins at the start of the list. */
  readonly after: JobPlace | null;
}

/** A page of a list. */
export interface JobsFound {
  readonly jobs: readonly StoredJob[];
  /** The place after which the next page begins. Null at the end. */
  readonly next: JobPlace | null;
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
const placeTime = `case when $at::text like '%infinity' then $at::text::timestamptz else (
  'epoch'::timestamp + div($at::text::numeric, 86400000000)::int * interval '1 day'
    + mod($at::text::numeric, 86400000000)::bigint * interval '1 microsecond'
) at time zone 'UTC' end`;

/** The values of a place, as the statements of lists name them. */
export const placeValues = ({ at, id, queue, priority, key }: JobPlace) => ({
  at,
  after_id: id,
  after_queue: queue,
  after_priority: priority,
  after_key: key,
});

/**
 * Reads the rows of a page: a column `job` has a job as JSON, with its place. One without has the
 * place that the search has reached, in the column `last`.
 */
function readPage(rows: readonly Row[], limit: number): JobsFound {
  const found = rows.filter((row) => row["job"] !== null);
  const last =
    found.length < limit
      ? rows.find((row) => row["job"] === null)?.["last"]
      : found.at(-1)?.["job"];
  return {
    jobs: found.map(readStoredJob),
    next: typeof last === "string" ? placeOf(last) : null,
  };
}

/** The place of a row, as JSON. */
interface PlaceJson extends Omit<JobPlace, "key"> {
  readonly ordering_key: string | null;
  readonly is_blocked: boolean;
}

function placeOf(text: string): JobPlace {
  const { id, at, queue, priority, ordering_key, is_blocked }: PlaceJson = JSON.parse(text);
  return { id, at, queue, priority, key: is_blocked ? ordering_key : null };
}

/**
 * How many rows of the index are read for one page. If the wanted jobs are rare, a page is shorter,
 * not slower.
 */
export const REACH = 20_000;

/** The order of an index. */
export interface Order {
  readonly where: string;
  readonly orderBy: string;
  readonly behind: string;
  readonly at: string;
}

/** Jobs that may run, in the order in which workers claim them, queue by queue. */
export const free: Order = {
  where: isReady(),
  orderBy: "queue, priority, available_at, id",
  behind: `(queue, priority, available_at, id) > ($after_queue::text, $after_priority::smallint, ${placeTime}, $after_id::bigint)`,
  at: "available_at",
};

/** Blocked jobs, in the order in which they will run. */
export const blocked: Order = {
  where: isBlocked(),
  orderBy: "queue, ordering_key, id",
  behind: "(queue, ordering_key, id) > ($after_queue::text, $after_key::text, $after_id::bigint)",
  at: "available_at",
};

/** The same order in one queue. It has a separate text, so that the plan always uses the index. */
export const ofQueue = (order: Order): Order => ({
  ...order,
  where: `${order.where} and queue = $queue::text`,
});

/** Jobs that have ended, the latest first. */
const ended: Order = {
  where: `${hasEnded()} and outcome = $status::text`,
  orderBy: "finished_at desc, id desc",
  behind: `(finished_at, id) < (${placeTime}, $after_id::bigint)`,
  at: "finished_at",
};

/** The same for the failed jobs of one queue and name, which have an index of their own. */
const failedOfName: Order = {
  ...ended,
  where: `${hasEnded()} and ${hasOutcome("failed")} and queue = $queue::text and name = $name::text`,
};

const textOf = ({ where, orderBy, behind, at }: Order, isFirst: boolean): string => {
  // Whole rows, since the columns of the answer are calculated only for the rows that fit.
  const walked = `
    select * from {jobs} where ${where} ${isFirst ? "" : `and ${behind}`} order by ${orderBy}`;
  const text = `
    with page as materialized (
      select ${storedJobColumns}, ${micros(at)} as at from (${walked} limit ${REACH}) as walked
      where status = $status::text and ($name::text is null or name = $name::text)
        and ($queue::text is null or queue = $queue::text)
        and ($kind::bigint is null or ${ERROR_KIND} = $kind::bigint)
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

/**
 * Lists the jobs of one state, page by page. Locks nothing.
 *
 * Its cost is limited: it reads one index, up to {@link REACH} rows. For queued jobs, a second
 * index follows. Failed jobs of a queue or a name have an index of their own.
 */
export function listJobs(
  tables: TableNames,
): (executor: Executor, request: JobsRequest) => Promise<JobsFound> {
  const prepare = (name: string, order: Order): Texts => ({
    tables,
    first: template(`list_${name}_jobs`, textOf(order, true), tables),
    further: template(`list_further_${name}_jobs`, textOf(order, false), tables),
  });
  const ofAny = { free: prepare("open", free), blocked: prepare("blocked", blocked) };
  const ofOne = {
    free: prepare("open_queue", ofQueue(free)),
    blocked: prepare("blocked_queue", ofQueue(blocked)),
  };
  const ofEnded = prepare("ended", ended);
  const ofName = prepare("failed_named", failedOfName);
  const ofFailed = listFailedJobs(tables);
  const listEnded = async (executor: Executor, request: JobsRequest): Promise<JobsFound> => {
    const { status, queue, name, kind } = request;
    if (status !== "failed" || (queue ?? name) === null) return walk(executor, ofEnded, request);
    if (kind === null)
      return (await ofFailed(executor, request)) ?? walk(executor, ofEnded, request);
    return walk(executor, queue === null || name === null ? ofEnded : ofName, request);
  };
  return async (executor, request) => {
    const { status, queue, limit, after: place } = request;
    if (status !== "queued" && status !== "running") return listEnded(executor, request);
    const texts = queue === null ? ofAny : ofOne;
    if (place !== null && place.key !== null) return walk(executor, texts.blocked, request);
    const found = await walk(executor, texts.free, request);
    const left = limit - found.jobs.length;
    if (status === "running" || found.next !== null) return found;
    const behind = await walk(executor, texts.blocked, { ...request, after: null, limit: left });
    return { jobs: [...found.jobs, ...behind.jobs], next: behind.next };
  };
}

/** The statements for the first page and for further pages. */
interface Texts {
  readonly first: Template;
  readonly further: Template;
  readonly tables: TableNames;
}

async function walk(
  executor: Executor,
  { first, further, tables }: Texts,
  { after: place, ...request }: JobsRequest,
): Promise<JobsFound> {
  const rows = await executor.run(
    place === null ? first.bind(request) : further.bind({ ...request, ...placeValues(place) }),
  );
  return readPage(await withChildrenCounted(executor, tables, rows), request.limit);
}

/** Of more sources no page is put together: it is faster to search for its jobs among all. */
const MOST_SOURCES = 100;

const listFailedJobsTextOf = (isBehind: string): string => `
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

/**
 * Lists the failed jobs of a queue or a name, the latest first, page by page. Locks nothing.
 *
 * It finds five of them among any number by an index.
 *
 * @returns Undefined if the filter fits too many queues or names.
 */
function listFailedJobs(
  tables: TableNames,
): (executor: Executor, request: JobsRequest) => Promise<JobsFound | undefined> {
  const first = template("list_failed_jobs", listFailedJobsTextOf(""), tables);
  const further = template(
    "list_further_failed_jobs",
    listFailedJobsTextOf(`and (finished_at, id) < (${placeTime}, $after_id::bigint)`),
    tables,
  );
  return async (executor, { after: place, ...request }) => {
    const rows = await executor.run(
      place === null ? first.bind(request) : further.bind({ ...request, ...placeValues(place) }),
    );
    if (rows.some(({ elsewhere }) => elsewhere === true)) return undefined;
    return readPage(rows, request.limit);
  };
}
