/**
 * Groups failed jobs by their error.
 *
 * Failed jobs have an index of their own, by queue and name, and in these by time. A *source* is one
 * queue and name. Statements go from source to source by one lookup each, so that many failures of one
 * job do not hide those of another.
 */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { ERROR_KIND } from "../../row/error-kind.js";
import { instant } from "../../row/read.js";
import { hasEnded, hasOutcome } from "../../row/states.js";

/** CTEs that find the sources that fit `$queue` and `$name`. */
export const failureSources = `
  every_source as (
    (select queue, name from {jobs} where ${hasOutcome("failed")} order by queue, name limit 1)
    union all
    select next.queue, next.name
    from every_source as source cross join lateral (
      select queue, name from {jobs}
      where ${hasOutcome("failed")} and (queue, name) > (source.queue, source.name)
      order by queue, name limit 1
    ) as next
  ),
  source as (
    select queue, name from every_source
    where ($queue::text is null or queue = $queue::text) and ($name::text is null or name = $name::text)
  )`;

/** The failed jobs of a source, in the order of the index. */
export const OF_SOURCE = `${hasOutcome("failed")} and queue = source.queue and name = source.name`;
export const LATEST_FIRST = "order by finished_at desc, id desc";

/** Failed jobs whose errors are alike. */
export interface FailureGroup {
  /** Stands for the kind of error. Pass it as `error` to `listJobs` or `listJobIds`. */
  readonly error: string;
  /** How many of the jobs that were looked at have failed with it. */
  readonly jobs: number;
  /** Whether there may be more, since not all failed jobs were looked at. */
  readonly isAtLeast: boolean;
  /** The queues and names of these jobs, the one that failed last first. */
  readonly of: readonly { readonly queue: string; readonly name: string }[];
  /** When the first of these jobs failed. */
  readonly firstAt: Date;
  /** The one that failed last. */
  readonly latest: {
    readonly id: number;
    readonly name: string;
    readonly finishedAt: Date;
    readonly lastError: string;
  };
}

/** Groups of failed jobs. */
export interface FailureGroups {
  /** Those with the latest failures, the latest first. */
  readonly groups: readonly FailureGroup[];
  /** How many groups there are among the jobs that were looked at. */
  readonly count: number;
  /** Whether not all failed jobs were looked at. */
  readonly isAtLeast: boolean;
}

/** Which failures to group, and how far to look. */
export interface FailuresRequest {
  readonly queue: string | null;
  readonly name: string | null;
  /** Only this kind, as a signed integer in decimal. */
  readonly kind: string | null;
  /** How many groups there may be. */
  readonly limit: number;
  /** How many failed jobs are looked at. */
  readonly reach: number;
}

/** Failed jobs of `source`. With an order and a limit it is planned to read the index, source by source. */
const firstOfSource = (most: string): string => `
        source cross join lateral (select id from {jobs} where ${OF_SOURCE} ${LATEST_FIRST} limit ${most}) as job`;

const equalShare = "$reach::int / greatest(1, (select count(*) from source))";

/**
 * If more jobs have failed than are looked at, each source gets an equal share, and the large ones get
 * what the small ones leave.
 */
const failuresText = `
  with recursive ${failureSources},
  size as materialized (
    select count(*) as jobs from ${firstOfSource(`${equalShare} + 1`)} group by source.queue, source.name
  ),
  share as materialized (
    select larger.is_so as is_larger, case when not larger.is_so then $reach::int else (
      select greatest(1, ${equalShare} + sum(greatest(0, ${equalShare} - jobs)) / greatest(1, count(*) filter (where jobs > ${equalShare})))
      from size
    ) end as most
    from (
      select count(*) > $reach::int as is_so
      from (select from ${firstOfSource("$reach::int + 1")} limit $reach::int + 1) as job
    ) as larger
  ),
  looked_at as (
    select job.queue, job.name, finished_at, ${ERROR_KIND} as kind
    from source cross join lateral (
      select queue, name, finished_at, last_error from {jobs} where ${OF_SOURCE} ${LATEST_FIRST} limit (select most::int from share)
    ) as job
  ),
  part as materialized (
    select kind, queue, name, count(*) as jobs, min(finished_at) as first_at, max(finished_at) as last_at
    from looked_at group by kind, queue, name
  ),
  found as materialized (
    select kind, sum(jobs) as jobs, min(first_at) as first_at, max(last_at) as last_at
    from part where $kind::bigint is null or kind = $kind::bigint
    group by kind order by last_at desc, kind limit $limit::int
  )
  select json_build_object(
    'count', (select count(distinct kind) from part where $kind::bigint is null or kind = $kind::bigint),
    'isCut', (select is_larger from share),
    'groups', (select coalesce(json_agg(json_build_object(
      'error', to_hex(kind), 'jobs', jobs, 'firstMs', date_part('epoch', first_at) * 1000,
      'of', (select json_agg(json_build_object('queue', queue, 'name', name) order by last_at desc, queue, name)
        from part where part.kind = found.kind),
      'latest', (select json_build_object('id', id, 'name', name, 'ms', date_part('epoch', finished_at) * 1000,
          'lastError', coalesce(last_error, ''))
        from {jobs} where ${hasOutcome("failed")} and ${hasEnded()} and finished_at = found.last_at and ${ERROR_KIND} = found.kind
        order by id desc limit 1)
    ) order by last_at desc, kind), '[]') from found)
  )::text as failures`;

const LIST_FAILURES = statement("list_failures", withoutJit(failuresText, "failures"));

interface GroupJson extends Pick<FailureGroup, "error" | "jobs" | "of"> {
  readonly firstMs: number;
  /** Null if it was requeued or deleted since the statement has begun. */
  readonly latest: {
    readonly id: number;
    readonly name: string;
    readonly ms: number;
    readonly lastError: string;
  } | null;
}

/**
 * Groups failed jobs by the kind of their error. Locks nothing.
 *
 * It finds the jobs by an index, and reads no more of them than `reach` says.
 */
export async function listFailures(
  executor: Executor,
  tables: TableNames,
  request: FailuresRequest,
): Promise<FailureGroups> {
  const [row] = await executor.run(LIST_FAILURES(tables, { ...request }));
  const found: { count: number; isCut: boolean; groups: readonly GroupJson[] } = JSON.parse(
    String(row?.["failures"]),
  );
  return {
    // What was not looked at may belong to any group.
    groups: found.groups.flatMap((group) => groupOf(group, found.isCut)),
    count: found.count,
    isAtLeast: found.isCut,
  };
}

function groupOf(
  { latest, firstMs, ...group }: GroupJson,
  isAtLeast: boolean,
): readonly FailureGroup[] {
  if (latest === null) return [];
  const { id, name, ms, lastError } = latest;
  return [
    {
      ...group,
      isAtLeast,
      firstAt: instant(firstMs),
      latest: { id, name, finishedAt: instant(ms), lastError },
    },
  ];
}
