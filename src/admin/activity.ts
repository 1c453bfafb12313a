import type { Executor } from "../drizzle/executor.js";
import { invalidOption, refuseUnknownOptions } from "../options/option-checks.js";
import { PERIODS } from "../queries/activity/periods.js";
import {
  readActivity,
  type StoredActivity,
  type StoredCounts,
} from "../queries/activity/read-activity.js";
import { requireInstalled } from "../row/installed.js";
import type { TableNames } from "../tables/table-names.js";
import { percentileMs, sumOfCounts } from "../tables/time-buckets.js";

/** A time up to now: 60 minutes, 24 hours or 7 days. */
export type ActivityPeriod = keyof typeof PERIODS;

/** The periods, the shortest first. */
export const ACTIVITY_PERIODS = Object.keys(PERIODS) as readonly ActivityPeriod[];

/** The period of a name that an operator has given. Without a name it is the last hour. Undefined if there is no such period. */
export const periodNamed = (name = "hour"): ActivityPeriod | undefined =>
  ACTIVITY_PERIODS.find((period) => period === name);

/** Why jobs that have just run may be missing. */
export const REPORT_DELAY = "Workers report what ran once a minute, and when they stop.";

/**
 * A length of time that half of the jobs did not exceed, and one that 99 of 100 did not, in
 * milliseconds. Both are at most a tenth off, or a millisecond.
 */
export interface TypicalTimes {
  readonly median: number;
  readonly p99: number;
}

/** How many attempts ended in some time, and how. */
export interface Activity {
  /** Jobs that were done. */
  readonly done: number;
  /** Jobs that failed for good. */
  readonly failed: number;
  /** Attempts that errored, or lost their worker, and whose jobs were tried again. */
  readonly retried: number;
  /** From when a job was due until its handler was called. Null if no handler ran. */
  readonly waitedMs: TypicalTimes | null;
  /** How long the handler ran. Null if none did. */
  readonly tookMs: TypicalTimes | null;
}

/** What ran in a slice of a period. */
export interface ActivitySlice extends Activity {
  /** When the slice begins. Hours and days are those of UTC. */
  readonly at: Date;
}

/** What ran of one job name in one queue. */
export interface JobActivity extends Activity {
  readonly queue: string;
  readonly name: string;
  /**
   * The same by time: 60 minutes, 24 hours or 7 days, the oldest first. Those without jobs are there
   * too. The minutes end with the last one that all workers have reported; the totals go on to now.
   */
  readonly slices: readonly ActivitySlice[];
}

/** @throws {QueueError} `INVALID_OPTION` when it is no period. */
export function checkPeriod(options: { readonly period: ActivityPeriod }): ActivityPeriod {
  refuseUnknownOptions("activity()", options, ["period"]);
  const { period } = options;
  if (!Object.hasOwn(PERIODS, period))
    throw invalidOption("activity(): period", `one of ${ACTIVITY_PERIODS.join(", ")}`, period);
  return period;
}

/** Creates the function that tells what ran in a period. */
export function activityIn(
  tables: TableNames,
): (executor: Executor, period: ActivityPeriod) => Promise<readonly JobActivity[]> {
  const read = readActivity(tables);
  return async (executor, period) => {
    await requireInstalled(executor, tables, ["read the activity"]);
    return (await read(executor, PERIODS[period])).map((stored) => activityOf(period, stored));
  };
}

/** Makes figures of what is stored about a queue and job name. */
function activityOf(period: ActivityPeriod, stored: StoredActivity): JobActivity {
  const { minutes, slices } = PERIODS[period];
  const { queue, name, lastMinute, counts } = stored;
  const bySlice = new Map<number, StoredCounts[]>();
  for (const each of counts) {
    const begin = each[0] - (each[0] % minutes);
    const others = bySlice.get(begin);
    if (others === undefined) bySlice.set(begin, [each]);
    else others.push(each);
  }
  const begins = Array.from(
    { length: slices },
    (_, nth) => lastMinute - (slices - 1 - nth) * minutes,
  );
  return {
    queue,
    name,
    ...figuresOf(counts),
    slices: begins.map((begin) => ({
      at: new Date(begin * 60_000),
      ...figuresOf(bySlice.get(begin) ?? []),
    })),
  };
}

function figuresOf(counts: readonly StoredCounts[]): Activity {
  const sum = (column: 1 | 2 | 3): number =>
    counts.reduce((total, each) => total + each[column], 0);
  return {
    done: sum(1),
    failed: sum(2),
    retried: sum(3),
    waitedMs: typicalTimes(counts.map((each) => each[4])),
    tookMs: typicalTimes(counts.map((each) => each[5])),
  };
}

function typicalTimes(lists: readonly (readonly number[])[]): TypicalTimes | null {
  const counts = sumOfCounts(lists);
  const median = percentileMs(counts, 50);
  const p99 = percentileMs(counts, 99);
  return median === undefined || p99 === undefined ? null : { median, p99 };
}
