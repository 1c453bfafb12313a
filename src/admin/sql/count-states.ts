/** Counts the jobs in each state for a list's filter, reading a bounded number of rows. */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { jobKindSql } from "../../engine/prune/stored-retention.js";
import { allTaggedJobsSql, canUseTagIndexSql, tagQueryParams } from "../../features/tags/sql.js";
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

/** The subquery hides the limit from the planner, which then prefers an index to a sort. */
const LIMIT_SQL = `limit (select ${MAX_COUNTED_ROWS} + 1)`;
const scanSql = (where: string, orderBy: string): string =>
  `(select status, ${MATCHES_SQL} as matches from {jobs} where ${where} order by ${orderBy} ${LIMIT_SQL})`;
const finishedJobsSql = (where: string): string =>
  scanSql(
    `${isFinished()} and ${where} and ${inTimeRangeSql("finished_at")}`,
    "finished_at desc, id desc",
  );

/** The rows to count, by the index that serves the most of the filter. */
const SOURCES = {
  open: openJobsSql(false),
  open_queue: openJobsSql(true),
  finished: finishedJobsSql("outcome = (select $outcome::text)"),
  finished_name: finishedJobsSql(
    `${jobKindSql()} = (select $outcome::text || ' ' || ($names::text::text[])[1])`,
  ),
  failed_queue: scanSql(
    `${hasOutcome("failed")} and queue = $queue::text`,
    "name, finished_at, id",
  ),
  tagged: `select status, ${MATCHES_SQL} as matches from (${allTaggedJobsSql("{jobs}", "is_indexed")}) as job`,
} as const;

function chooseSource(
  { tags, names, queue }: CountFilter,
  outcome: JobOutcome | null,
): keyof typeof SOURCES {
  if (tags !== null) return "tagged";
  if (outcome === null) return queue === null ? "open" : "open_queue";
  if (names !== null) return "finished_name";
  return outcome === "failed" && queue !== null ? "failed_queue" : "finished";
}

const COUNT_STATE = statementByShape<keyof typeof SOURCES>(
  (source) => `count_state_${source}`,
  (source) =>
    withoutJit(
      `select (count(*) filter (where matches and status <> 'running'))::text as jobs,
        (count(*) filter (where matches and status = 'running'))::text as running,
        (count(*) > ${MAX_COUNTED_ROWS} ${source === "tagged" ? `or not ${canUseTagIndexSql("{jobs}")}` : ""})::text as is_at_least
      from (select * from (${SOURCES[source]}) as source ${LIMIT_SQL}) as scanned`,
      "jobs",
      "running",
      "is_at_least",
    ),
  "count_state",
);

/** Takes no locks and reads no payloads. Queued and running jobs share an index, and so a limit. */
export async function countStates(
  executor: Executor,
  tables: TableNames,
  filter: CountFilter,
): Promise<StateCounts> {
  const counts: StateCounts = {};
  for (const outcome of [null, "failed", "done", "cancelled"] as const) {
    const [row] = await executor.run(
      COUNT_STATE(tables, chooseSource(filter, outcome), {
        ...filter,
        ...(filter.tags !== null && tagQueryParams(filter.tags, [outcome], 0)),
        names: filter.names && pgTextArray(filter.names),
        hasRange: hasTimeRange(filter),
        outcome,
      }),
    );
    const read = (column: string): Count => ({
      jobs: Math.min(Number(row?.[column]), MAX_COUNTED_ROWS),
      isAtLeast: row?.["is_at_least"] === "true",
    });
    counts[outcome ?? "queued"] = read("jobs");
    counts.running ??= read("running");
  }
  return counts;
}
