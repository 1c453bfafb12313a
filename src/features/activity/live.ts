/**
 * Up-to-date activity for the dashboard: the stored statistics, plus the finished jobs that no
 * worker has reported. Each job is matched against the stored count of its minute, so it counts
 * once before and after its worker reports (ADR 0032).
 */
import type { Executor } from "../../db/executor.js";
import { readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { requireInstalled } from "../../row/installed.js";
import { displayDueAtSql, isFinished } from "../../row/states.js";
import {
  type ActivityPeriod,
  type ActivityRow,
  type JobActivity,
  REPORT_PERIODS,
  readActivity,
  type StoredActivity,
  toJobActivity,
} from "./admin.js";
import { getBucketIndex } from "./sql.js";

/** Maximum jobs read per outcome. Further jobs appear when their workers report them. */
const MAX_JOBS = 1_000;
/**
 * A worker counts a job just after it finishes, and keeps adding to a minute until it writes it a
 * few seconds later. So a job may be stored in the minute at any of these offsets.
 */
const REPORT_OFFSETS_MS = [-10_000, 0, 1_000];

interface FinishedJob {
  readonly queue: string;
  readonly name: string;
  readonly outcome: "done" | "failed";
  readonly atMs: number;
  readonly waitedMs: number | null;
  readonly tookMs: number | null;
}

const READ_FINISHED_JOBS = statement(
  "read_finished_jobs",
  `
  select json_agg(job order by "atMs")::text as jobs, date_part('epoch', statement_timestamp())::text as now
  from (values ('done'), ('failed')) as counted(outcome) cross join lateral (
    select queue, name, outcome, date_part('epoch', finished_at) * 1000::float8 as "atMs",
      date_part('epoch', started_at - least(started_at, greatest(created_at, ${displayDueAtSql()}))) * 1000::float8 as "waitedMs",
      -- A later run may be only the last part of a durable function.
      case when lease_version = 1 then date_part('epoch', finished_at - started_at) * 1000::float8 end as "tookMs"
    from {jobs}
    where ${isFinished()} and outcome = counted.outcome
      -- Stay within the 60 stored minutes that the jobs are matched against.
      and finished_at between statement_timestamp() - interval '58 minutes' and statement_timestamp()
    order by finished_at desc, id desc limit ${MAX_JOBS}
  ) as job`,
);

/**
 * Like `admin.activity`, but includes the current minute and unreported jobs. Takes no locks.
 *
 * @param mergedNames Names whose activity is added up under the first of them.
 */
export async function readLiveActivity(
  executor: Executor,
  tables: TableNames,
  period: ActivityPeriod,
  mergedNames: readonly string[] = [],
): Promise<readonly JobActivity[]> {
  const read = (each: ActivityPeriod): Promise<readonly StoredActivity[]> =>
    readActivity(executor, tables, { ...REPORT_PERIODS[each], delayMs: 0 });
  const [row = {}] = await executor.run(READ_FINISHED_JOBS(tables));
  const jobs = readJson<FinishedJob[]>(row["jobs"]) ?? [];
  const stored = await read(period).catch(async (error: unknown) => {
    // Check grants only after a failure, which saves a statement on every refresh.
    await requireInstalled(executor, tables, ["read the activity"]);
    throw error;
  });
  // Read the minutes last, so that a report that arrives in between is not counted twice.
  const byMinute = period === "hour" || jobs.length === 0 ? stored : await read("hour");
  const { minutes } = REPORT_PERIODS[period];
  const lastMinute = Math.floor(Number(row["now"]) / 60 / minutes) * minutes;
  const unreported = findUnreported(jobs, byMinute).map((job) => ({
    ...job,
    lastMinute,
    counts: [toActivityRow(job)],
  }));
  const entries = new Map<string, StoredActivity & { readonly counts: ActivityRow[] }>();
  for (const each of [...stored, ...unreported]) {
    const [name = each.name] = mergedNames.includes(each.name) ? mergedNames : [];
    const key = toKey({ ...each, name });
    const entry = entries.get(key) ?? { ...each, name, counts: [] as ActivityRow[] };
    entry.counts.push(...each.counts);
    entries.set(key, entry);
  }
  const total = ({ done, failed, retried }: JobActivity): number => done + failed + retried;
  return [...entries.values()]
    .map((each) => toJobActivity(period, each))
    .sort((a, b) => total(b) - total(a));
}

/** The stored activity of the week's days that ended by `start`. Takes no locks. */
export async function readEarlierDays(
  executor: Executor,
  tables: TableNames,
  start: Date,
): Promise<readonly JobActivity[]> {
  const endMinute = toMinute(new Date(start).setUTCHours(0, 0, 0, 0));
  const isEarlier = ([minute]: ActivityRow): boolean => minute < endMinute;
  const week = await readActivity(executor, tables, REPORT_PERIODS.week);
  return week.map((job) => toJobActivity("week", { ...job, counts: job.counts.filter(isEarlier) }));
}

const toKey = (
  { queue, name }: FinishedJob | StoredActivity,
  ...parts: readonly (string | number)[]
): string => [queue, name, ...parts].join("\0");

const toMinute = (ms: number): number => Math.floor(ms / 60_000);

/** Deducts each job, oldest first, from the earliest count that may include it. Returns the rest. */
function findUnreported(
  jobs: readonly FinishedJob[],
  stored: readonly StoredActivity[],
): readonly FinishedJob[] {
  const remaining = new Map<string, number>();
  for (const entry of stored)
    for (const [minute, done, failed] of entry.counts)
      remaining.set(toKey(entry, "done", minute), done).set(toKey(entry, "failed", minute), failed);
  return jobs.filter((job) => {
    const keys = REPORT_OFFSETS_MS.map((ms) => toKey(job, job.outcome, toMinute(job.atMs + ms)));
    const key = keys.find((each) => remaining.get(each));
    if (key !== undefined) remaining.set(key, Number(remaining.get(key)) - 1);
    return key === undefined;
  });
}

function toActivityRow({ outcome, atMs, waitedMs, tookMs }: FinishedJob): ActivityRow {
  const toHistogram = (ms: number | null): readonly number[] =>
    ms === null ? [] : [...Array<number>(getBucketIndex(ms)).fill(0), 1];
  const done = Number(outcome === "done");
  return [toMinute(atMs), done, 1 - done, 0, toHistogram(waitedMs), toHistogram(tookMs)];
}
