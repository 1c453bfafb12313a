/** `admin.activity`: computes throughput and timing statistics from the stored counts. */

import { assertKnownOptions, invalidOption } from "../../base/options.js";
import type { Executor, PgExecutor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { requireInstalled } from "../../row/installed.js";
import { mergeHistograms, percentileMs } from "./sql.js";

/** A reporting period, divided into time slices of equal length. */
export interface ReportPeriod {
  /** Length of each slice, in minutes. */
  readonly minutes: number;
  readonly slices: number;
  /** How far the period lags behind now: its last time slice contains `now - delayMs`. */
  readonly delayMs: number;
}

/**
 * The reporting periods. `admin.activity` includes a minute only ten seconds after it ends, when all
 * workers have reported it. Otherwise a chart would always end with a drop to zero.
 */
export const REPORT_PERIODS = {
  hour: { minutes: 1, slices: 60, delayMs: 70_000 },
  day: { minutes: 60, slices: 24, delayMs: 0 },
  week: { minutes: 1_440, slices: 7, delayMs: 0 },
} as const satisfies Record<string, ReportPeriod>;

/** A reporting period: the last 60 minutes, 24 hours or 7 days. */
export type ActivityPeriod = keyof typeof REPORT_PERIODS;

/** All reporting periods, shortest first. */
export const ACTIVITY_PERIODS = Object.keys(REPORT_PERIODS) as readonly ActivityPeriod[];

/** Parses a period name from user input. Returns undefined if the name is unknown. */
export const parseActivityPeriod = (name = "hour"): ActivityPeriod | undefined =>
  ACTIVITY_PERIODS.find((period) => period === name);

/** Explains to the user why jobs that have just run may be missing from the statistics. */
export const REPORT_DELAY_NOTICE = "Workers report activity once a minute and at shutdown.";

/**
 * The median and 99th percentile of a duration. Both are estimated to within 10%, then rounded to
 * whole milliseconds (at least 1).
 */
export interface TypicalTimes {
  readonly median: number;
  readonly p99: number;
}

/** Counts and timings of the attempts that finished in a time range. */
export interface Activity {
  /** Number of jobs that completed successfully. */
  readonly done: number;
  /** Number of jobs that failed permanently. */
  readonly failed: number;
  /** Number of attempts that threw or lost their worker, and were retried. */
  readonly retried: number;
  /** Time from when a job became due until its handler was called. Null if no handler ran. */
  readonly waitedMs: TypicalTimes | null;
  /**
   * Handler run time. A job with steps is timed from its first step until it finishes. Null if
   * nothing was timed.
   */
  readonly tookMs: TypicalTimes | null;
}

/** The activity in one time slice (a minute, hour or day) of a period. */
export interface ActivitySlice extends Activity {
  /** Start of the slice. Hours and days are aligned to UTC. */
  readonly at: Date;
}

/** The activity of one job name in one queue. */
export interface JobActivity extends Activity {
  readonly queue: string;
  readonly name: string;
  /**
   * The activity broken down into 60 minutes, 24 hours or 7 days, oldest first, including empty
   * slices. A minute gets a slice only once all workers have reported it, so the totals may include
   * jobs that are in no slice yet.
   */
  readonly slices: readonly ActivitySlice[];
}

/** The `QueueAdmin` method for activity statistics. */
export interface ActivityAdmin {
  /**
   * Returns statistics for the last hour, day or week, per queue and job name: job counts, wait
   * times and run times. Returns up to 1,000 entries, busiest first.
   *
   * Workers write their statistics once a minute, and a minute appears ten seconds after it ends.
   * The last hour of a day and the last day of a week are still in progress.
   *
   * - A worker that is killed loses its last minute of statistics.
   * - An attempt whose idempotency key was already processed counts as done.
   * - An attempt is not counted if it snoozes, waits in a step, restarts, is cancelled, is
   *   interrupted by a shutdown, or has an unreadable payload.
   * - `step.restart`, and a requeue with `fromStart` or `from`, reset a durable function's run
   *   time. After any other requeue, it includes the time that the job spent failed.
   * - Minutes are retained for 75 minutes, hours for 25 hours, and days for 8 days.
   *
   * @throws {QueueError} `INVALID_OPTION` if `period` is invalid, `TABLES_MISSING` if the database
   * role may not read the activity table.
   * @example
   * for (const { name, done, failed, tookMs } of await admin.activity(db, { period: "hour" }))
   *   console.log(name, done, failed, tookMs?.median);
   */
  readonly activity: (
    db: PgExecutor,
    options: {
      /** The period to report, divided into 60 minutes, 24 hours or 7 days. */
      readonly period: ActivityPeriod;
    },
  ) => Promise<readonly JobActivity[]>;
}

export const activityAdmin = ({ tables }: AdminQueueConfig): ActivityAdmin => ({
  async activity(db, options) {
    assertKnownOptions("activity()", options, ["period"]);
    const { period } = options;
    if (!Object.hasOwn(REPORT_PERIODS, period))
      throw invalidOption("activity(): period", `one of ${ACTIVITY_PERIODS.join(", ")}`, period);
    const executor = toExecutor("activity", db);
    await requireInstalled(executor, tables, ["read the activity"]);
    const stored = await readActivity(executor, tables, REPORT_PERIODS[period]);
    return stored.map((row) => toJobActivity(period, row));
  },
});

/** Aggregates the stored rows of one queue and job name into totals and time slices. */
export function toJobActivity(period: ActivityPeriod, stored: StoredActivity): JobActivity {
  const { minutes, slices: sliceCount } = REPORT_PERIODS[period];
  const { queue, name, lastMinute, counts } = stored;
  const bySlice = new Map<number, ActivityRow[]>();
  for (const row of counts) {
    const startMinute = row[0] - (row[0] % minutes);
    const sliceRows = bySlice.get(startMinute);
    if (sliceRows === undefined) bySlice.set(startMinute, [row]);
    else sliceRows.push(row);
  }
  const slices = Array.from({ length: sliceCount }, (_, index): ActivitySlice => {
    const minute = lastMinute - (sliceCount - 1 - index) * minutes;
    return { at: new Date(minute * 60_000), ...aggregateCounts(bySlice.get(minute) ?? []) };
  });
  return { queue, name, ...aggregateCounts(counts), slices };
}

function aggregateCounts(counts: readonly ActivityRow[]): Activity {
  const sum = (column: 1 | 2 | 3): number => counts.reduce((total, row) => total + row[column], 0);
  return {
    done: sum(1),
    failed: sum(2),
    retried: sum(3),
    waitedMs: computePercentiles(counts.map((row) => row[4])),
    tookMs: computePercentiles(counts.map((row) => row[5])),
  };
}

function computePercentiles(histograms: readonly (readonly number[])[]): TypicalTimes | null {
  const counts = mergeHistograms(histograms);
  const median = percentileMs(counts, 50);
  const p99 = percentileMs(counts, 99);
  return median === undefined || p99 === undefined ? null : { median, p99 };
}

/** Maximum number of (queue, job name) pairs to read, busiest first. */
const MAX_ACTIVITY_ENTRIES = 1_000;

/** One row of the activity table. `waited` and `took` are histograms (see `sql.ts`). */
export type ActivityRow = readonly [
  /** Start of the row's time range, in minutes since the Unix epoch. */
  minute: number,
  done: number,
  failed: number,
  retried: number,
  waited: readonly number[],
  took: readonly number[],
];

/** The stored rows of one queue and job name within a period. */
export interface StoredActivity {
  readonly queue: string;
  readonly name: string;
  /** Start of the period's last slice, in minutes since the Unix epoch. */
  readonly lastMinute: number;
  /**
   * The activity rows, unordered. Several may fall into one time slice of the report, and some may
   * be newer than its last slice.
   */
  readonly counts: readonly ActivityRow[];
}

const SLICE_INTERVAL_SQL = "$minutes::float8 * interval '1 minute'";

const READ_ACTIVITY = statement(
  "read_activity",
  `
  with period as materialized (
    select last, last - ($slices::int - 1)::float8 * ${SLICE_INTERVAL_SQL} as first
    from date_bin(${SLICE_INTERVAL_SQL}, statement_timestamp() - $delay_ms::float8 * interval '1 millisecond', 'epoch') as last
  ),
  time_range as materialized (
    select $minutes::int as minutes, first as since from period
    union all
    -- Add the latest minute rows, which are not rolled up yet.
    select 1, greatest(first, (select 'epoch'::timestamptz + done::float8 * interval '1 minute' from {activity} where minutes = 0))
    from period where $minutes::int > 1
  )
  select json_build_object('queue', queue, 'name', name, 'lastMinute', (select date_part('epoch', last) / 60::float8 from period))::text as header,
    -- Builds JSON by concatenation, because json_agg takes twice as long.
    string_agg(concat('[', (date_part('epoch', begins_at) / 60::float8)::bigint, ',', done, ',', failed, ',', retried, ',', waited, ',', took, ']'), ',') as counts
  from period cross join time_range cross join lateral (
    select * from {activity}
    where minutes = time_range.minutes and begins_at >= time_range.since and begins_at <= statement_timestamp()
  ) as activity
  group by queue, name
  order by sum(done + failed + retried) desc, queue, name
  limit ${MAX_ACTIVITY_ENTRIES}`,
);

/** Reads the activity rows of a period, busiest job name first. Takes no locks. */
export async function readActivity(
  executor: Executor,
  tables: TableNames,
  { minutes, slices, delayMs }: ReportPeriod,
): Promise<readonly StoredActivity[]> {
  const rows = await executor.run(READ_ACTIVITY(tables, { minutes, slices, delay_ms: delayMs }));
  return rows.map(({ header, counts }) => ({
    ...JSON.parse(String(header)),
    counts: JSON.parse(`[${String(counts).replaceAll("{", "[").replaceAll("}", "]")}]`),
  }));
}
