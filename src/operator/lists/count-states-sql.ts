/** Counts the jobs in each state for a list's filter, reading a bounded number of rows. */
import type { Count } from "../../admin/counts/count.js";
import { unfinishedJobsSql } from "../../admin/jobs/list-jobs-sql.js";
import { inTimeRangeSql, type ValidTimeRange } from "../../admin/jobs/state-filters.js";
import type { Executor } from "../../db/executor.js";
import { pgTextArray, readJson, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { jobKindSql } from "../../engine/prune/stored-retention.js";
import { allTaggedJobsSql, canUseTagIndexSql } from "../../features/tags/sql.js";
import {
  displayLimitKeySql,
  hasOutcome,
  hasStatus,
  isFinished,
  listedAtSql,
} from "../../row/states.js";
import type { JobOutcome, JobState } from "../../row/types.js";

/** The most rows that one scan reads. */
const MAX_ROWS = 10_000;
/** The same for rows that are scattered over the table, which cost ten times as much. */
const MAX_SCATTERED_ROWS = 2_000;

export type StateCounts = Partial<Record<JobState, Count>>;

interface CountFilter extends ValidTimeRange {
  readonly tags: string | null;
  /** A job's name, followed by its earlier names. */
  readonly names: readonly string[] | null;
  readonly queue: string | null;
  readonly limitKey: string | null;
}

/** Which filters are set. */
interface CountShape extends Readonly<Record<"tags" | "queue" | "limitKey", boolean>> {
  /** How many names there are. 2 stands for any greater number too. */
  readonly names: number;
}

const IN_QUEUE_SQL = "queue = $queue::text";
const HAS_LIMIT_KEY_SQL = `${displayLimitKeySql()} = $limitKey::text`;
/** Subqueries parse each parameter only once. */
const MATCHES_SQL = `($since::text is null or ${listedAtSql()} >= (select $since::text::timestamptz))
  and ($until::text is null or ${listedAtSql()} < (select $until::text::timestamptz))
  and ($names::text is null or name = any((select $names::text::text[])::text[]))
  and ($queue::text is null or ${IN_QUEUE_SQL}) and ($limitKey::text is null or ${HAS_LIMIT_KEY_SQL})`;

/** Counts the first `limit` of `rows`, which have the columns `status` and `matches`. */
function countSql(
  states: readonly JobState[],
  rows: string,
  limit: number,
  condition = "true",
): string {
  const counts = states.map(
    (state) =>
      `'${state}', json_build_object('jobs', least(count(*) filter (where matches and ${hasStatus(state)}), ${limit}), 'isAtLeast', count(*) > ${limit})`,
  );
  // With a constant limit, a planner that expects few rows may read and sort all of them.
  return `select json_build_object(${counts.join(", ")})::text as counts
    from (${rows} limit (select ${limit} + 1)) as scanned having ${condition}`;
}

function countOpenSql({ queue }: CountShape): string {
  const rows = unfinishedJobsSql(`status, ${MATCHES_SQL} as matches`, queue, MAX_ROWS);
  return countSql(["queued", "running"], rows, MAX_ROWS);
}

const nameSql = (names: number): string =>
  names > 1 ? "wanted.job_name" : "(select ($names::text::text[])[1])";

/** Picks the index that serves the most of the filter. If it serves all, the table is not read. */
function countFinishedSql({ names, queue, limitKey }: CountShape, outcome: JobOutcome): string {
  const name = nameSql(names);
  const hasQueueIndex = outcome === "failed" && queue;
  const kind = names
    ? `${jobKindSql()} = '${outcome} ' || ${name}`
    : `outcome = (select '${outcome}'::text)`;
  const scan = hasQueueIndex
    ? `${hasOutcome("failed")} and ${IN_QUEUE_SQL} ${names ? `and name = ${name}` : ""} order by name, finished_at, id`
    : `${kind} order by finished_at desc, id desc`;
  const isServed = !limitKey && (hasQueueIndex || !queue);
  const rows = `select '${outcome}'::text as status, ${isServed ? "true" : MATCHES_SQL} as matches
    from {jobs} where ${isFinished()} and ${inTimeRangeSql("finished_at")} and ${scan}`;
  const limit = isServed ? MAX_ROWS : MAX_SCATTERED_ROWS;
  return countSql([outcome], names > 1 ? forEachNameSql(rows, limit) : rows, limit);
}

/** Each of a renamed job's names has its own part of the index. */
const forEachNameSql = (rows: string, limit: number): string => `
    select job.* from unnest($names::text::text[]) as wanted (job_name)
    cross join lateral (${rows} limit (select ${limit} + 1)) as job`;

/** Counts nothing if the role cannot use the tag index, since that would scan the table. */
function countTaggedSql(states: readonly JobState[], outcomes: string): string {
  const tagged = allTaggedJobsSql("{jobs}", "is_indexed").replaceAll(
    "$outcomes",
    `(array[${outcomes}])`,
  );
  const rows = `select status, ${MATCHES_SQL} as matches from (${tagged}) as job`;
  return countSql(states, rows, MAX_SCATTERED_ROWS, canUseTagIndexSql("{jobs}"));
}

const COUNT_STATES = statementByShape<CountShape>(
  (shape) => `count_states_${Object.values(shape).map(Number).join("")}`,
  (shape) => {
    // Each outcome has its own limit, so that many jobs in one state do not hide those in another.
    const parts = [
      shape.tags ? countTaggedSql(["queued", "running"], "null") : countOpenSql(shape),
      ...(["failed", "done", "cancelled"] as const).map((each) =>
        shape.tags ? countTaggedSql([each], `'${each}'`) : countFinishedSql(shape, each),
      ),
    ];
    return withoutJit(parts.join(" union all "), "counts");
  },
  "count_states",
);

/** Takes no locks and reads no payloads. Queued and running jobs share an index, and so a limit. */
export async function countStates(
  executor: Executor,
  tables: TableNames,
  filter: CountFilter,
): Promise<StateCounts> {
  const values = {
    ...filter,
    beforeId: Number.MAX_SAFE_INTEGER,
    names: filter.names && pgTextArray(filter.names),
  };
  const shape = {
    tags: filter.tags !== null,
    names: Math.min(filter.names?.length ?? 0, 2),
    queue: filter.queue !== null,
    limitKey: filter.limitKey !== null,
  };
  const rows = await executor.run(COUNT_STATES(tables, shape, values));
  return Object.assign({}, ...rows.map((row) => readJson<StateCounts>(row["counts"])));
}
