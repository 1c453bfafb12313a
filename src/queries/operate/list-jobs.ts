import type { Executor } from "../../drizzle/executor.js";
import { hasEnded, hasOutcome, isBlocked, isReady } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { type Template, template } from "../template.js";
import { ERROR_KIND } from "./error-kind.js";
import {
  type JobsFound,
  type JobsRequest,
  micros,
  placeTime,
  placeValues,
  readPage,
} from "./job-place.js";
import { listFailedJobs } from "./list-failed-jobs.js";
import { storedJobColumns, withChildrenCounted } from "./stored-job.js";
import { withoutJit } from "./without-jit.js";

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
  const counted = withChildrenCounted(tables);
  const prepare = (name: string, order: Order): Texts => ({
    counted,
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

/** The statements for the first page, for further pages, and for the children of their jobs. */
interface Texts {
  readonly first: Template;
  readonly further: Template;
  readonly counted: ReturnType<typeof withChildrenCounted>;
}

async function walk(
  executor: Executor,
  { first, further, counted }: Texts,
  { after: place, ...request }: JobsRequest,
): Promise<JobsFound> {
  const rows = await executor.run(
    place === null ? first.bind(request) : further.bind({ ...request, ...placeValues(place) }),
  );
  return readPage(await counted(executor, rows), request.limit);
}
