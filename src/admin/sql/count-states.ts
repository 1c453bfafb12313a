/** Counts the jobs in each state for a list's filter, reading a bounded number of rows. */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { jobKindSql } from "../../engine/prune/stored-retention.js";
import { allTaggedJobsSql, canUseTagIndexSql } from "../../features/tags/sql.js";
import { displayLimitKeySql, hasOutcome, isFinished, listedAtSql } from "../../row/states.js";
import type { JobOutcome, JobState } from "../../row/types.js";
import { hasTimeRange, inTimeRangeSql, type ValidTimeRange } from "../state-filters.js";
import { BLOCKED_JOBS_SCAN, restrictToQueue, UNBLOCKED_JOBS_SCAN } from "./list-jobs.js";

/** The most rows that are counted for each outcome, and for the unfinished jobs. */
const MAX_COUNTED_ROWS = 10_000;

export interface Count {
  readonly jobs: number;
  /** True if some rows were not read, so that more jobs may match. */
  readonly isAtLeast: boolean;
}

export type StateCounts = Partial<Record<JobState, Count>>;

interface CountFilter extends ValidTimeRange {
  readonly tags: string | null;
  /** A job's name. With `tags`, its earlier names too. */
  readonly names: readonly string[] | null;
  readonly queue: string | null;
  readonly limitKey: string | null;
}

const openJobsSql = (isOneQueue: boolean): string =>
  [UNBLOCKED_JOBS_SCAN, BLOCKED_JOBS_SCAN]
    .map((scan) => (isOneQueue ? restrictToQueue(scan) : scan))
    .map(({ where, orderBy }) => scanSql(where, orderBy))
    .join(" union all ");

const MATCHES_SQL = `($names::text is null or name = any((select $names::text::text[])::text[]))
  and ($queue::text is null or queue = $queue::text) and ($limitKey::text is null or ${displayLimitKeySql()} = $limitKey::text)
  and (not $hasRange::boolean or ${inTimeRangeSql(listedAtSql())})`;

/** The planner assumes that a limit in a subquery keeps a tenth of the rows, so it avoids a sort. */
const LIMIT_SQL = `limit (select ${MAX_COUNTED_ROWS} + 1)`;
const scanSql = (where: string, orderBy: string): string =>
  `(select status, ${MATCHES_SQL} as matches from {jobs} where ${where} order by ${orderBy} ${LIMIT_SQL})`;
const finishedJobsSql = (where: string): string =>
  scanSql(
    `${isFinished()} and ${where} and ${inTimeRangeSql("finished_at")}`,
    "finished_at desc, id desc",
  );

type CountShape = "all" | "name" | "queue" | "queue_name" | "tags";

/** The rows with one outcome, from the index that serves the most of the filter. */
function sourceSql(shape: CountShape, outcome: JobOutcome | null): string {
  const literal = outcome === null ? "null::text" : `'${outcome}'::text`;
  if (shape === "tags") {
    const tagged = allTaggedJobsSql("{jobs}", "is_indexed").replaceAll(
      "$outcomes",
      `(array[${literal}])`,
    );
    return `select status, ${MATCHES_SQL} as matches from (${tagged}) as job`;
  }
  if (outcome === null) return openJobsSql(shape.includes("queue"));
  if (shape.includes("name"))
    return finishedJobsSql(
      `${jobKindSql()} = (select ${literal} || ' ' || ($names::text::text[])[1])`,
    );
  return outcome === "failed" && shape === "queue"
    ? scanSql(`${hasOutcome("failed")} and queue = $queue::text`, "name, finished_at, id")
    : finishedJobsSql(`outcome = (select ${literal})`);
}

/** Without the tag index nothing is read, since each outcome would scan the table. */
const countOutcomeSql = (shape: CountShape, outcome: JobOutcome | null): string => `
  select '${outcome ?? "queued"}'::text as state, (count(*) filter (where matches and status <> 'running'))::text as jobs,
    (count(*) filter (where matches and status = 'running'))::text as running,
    (count(*) > ${MAX_COUNTED_ROWS} ${shape === "tags" ? `or not ${canUseTagIndexSql("{jobs}")}` : ""})::text as is_at_least
  from (select * from (${sourceSql(shape, outcome)}) as source ${LIMIT_SQL}) as scanned`;

const COUNT_STATES = statementByShape<CountShape>(
  (shape) => `count_states_${shape}`,
  (shape) => {
    const outcomes = [null, "failed", "done", "cancelled"] as const;
    const text = outcomes.map((outcome) => countOutcomeSql(shape, outcome)).join(" union all ");
    return withoutJit(text, "state", "jobs", "running", "is_at_least");
  },
  "count_states",
);

function chooseShape({ tags, names, queue }: CountFilter): CountShape {
  if (tags !== null) return "tags";
  if (names === null) return queue === null ? "all" : "queue";
  return queue === null ? "name" : "queue_name";
}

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
    hasRange: hasTimeRange(filter),
  };
  const counts: StateCounts = {};
  for (const row of await executor.run(COUNT_STATES(tables, chooseShape(filter), values))) {
    const read = (column: string): Count => ({
      jobs: Math.min(Number(row[column]), MAX_COUNTED_ROWS),
      isAtLeast: row["is_at_least"] === "true",
    });
    counts[row["state"] as JobState] = read("jobs");
    if (row["state"] === "queued") counts.running = read("running");
  }
  return counts;
}
