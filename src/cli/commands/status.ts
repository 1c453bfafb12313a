/** The `status` command, which shows job counts, recent activity and workers. */

import type {
  ActivityPeriod,
  Backlog,
  FullKey,
  JobActivity,
  JobCounts,
  PausedQueue,
  StoredHold,
  StoredWorker,
} from "../../admin/index.js";
import { type QueueCount, readQueueCounts } from "../../admin/report/queue-counts.js";
import {
  describeUnregisteredWorkers,
  findJobsWithoutWorker,
  readUnregisteredRuns,
} from "../../admin/report/worker-coverage.js";
import { type OmittedGroups, SUMMARY_PAGE } from "../../admin/sql/group-pages.js";
import {
  type RetryGroup,
  surveyWaitingJobs,
  type WaitingCounts,
} from "../../admin/sql/survey-waiting.js";
import { describeCount } from "../../admin-shared/count.js";
import {
  formatDuration,
  formatPreciseDuration,
  formatRelativeTime,
  formatTime,
  formatUtc,
} from "../../admin-shared/format.js";
import { checkInteger } from "../../base/options.js";
import { drizzleExecutor } from "../../db/executor.js";
import { parseActivityPeriod, REPORT_DELAY_NOTICE } from "../../features/activity/admin.js";
import { formatBacklog } from "../../features/backlog/admin.js";
import { formatSaturatedKey, formatThrottle } from "../../features/limits/admin.js";
import {
  defineCommand,
  parseIntegerOption,
  type SessionInfo,
  stringOption,
  UsageError,
} from "../command.js";
import { formatOmittedGroups } from "../terminal/omitted-groups.js";
import { joinParagraphs, type Terminal, toPrintable } from "../terminal/output.js";
import { formatTable, type TableColumn } from "../terminal/table.js";

const MAX_COUNTED_FAILED_JOBS = 1_000_000;

const DEFAULT_LIMIT = 10_000;

const MAX_LISTED_THROTTLES = 10;

/** Activity totals for one queue and job name, without the time series. */
type ActivityTotals = Omit<JobActivity, "slices">;

interface StatusReport extends SessionInfo {
  readonly counts: readonly JobCounts[];
  readonly queues: readonly QueueCount[];
  readonly backlogs: readonly Backlog[];
  readonly unserved: readonly JobCounts[];
  readonly pausedQueues: readonly PausedQueue[];
  readonly period: ActivityPeriod;
  readonly activity: readonly ActivityTotals[];
  readonly fullKeys: readonly FullKey[];
  readonly holds: readonly StoredHold[];
  readonly workers: readonly StoredWorker[];
  readonly retrying: readonly RetryGroup[];
  readonly omittedRetries: OmittedGroups["omitted"];
}

export const status = defineCommand({
  usage: "",
  about: `Show counts of unfinished and failed jobs by queue and name, recent activity, and workers.

  due        Ready to run; "oldest" is the longest current wait for a worker
  scheduled  Delayed, or waiting in a step
  retrying   Waiting for another attempt; also counted as due once the backoff has ended
  blocked    Waiting for an earlier job with the same ordering key
  note       lost: the lease expired, and no other worker has recovered the job yet
             unserved: no worker is registered for these jobs, or has run jobs lately
             at least: counting stopped at the limit

If counting stopped, the queue's total follows the table. It is exact up to about 300,000 due
jobs in all queues, and beyond that an estimate or a lower bound.

Jobs that are retrying are also listed with their most common and their latest errors.
"failures --retrying" lists the others.

A queue's backlog is all its queued jobs, shown with their total payload size.

The activity table covers the last hour, day or week. It shows the median (p50) and 99th
percentile (p99) of the wait time and run time of an attempt.`,
  options: {
    limit: stringOption(
      "n",
      "Most jobs to count by name, per queue and priority (default: 10000 to 30000)",
    ),
    period: stringOption("period", "Activity period: hour, day or week (default: hour)"),
  },
  examples: ["status", "status --period week", "status --json | jq '.unserved'"],
  async run({ options, target: { tables }, open }) {
    const period = parseActivityPeriod(options.period);
    if (period === undefined)
      throw new UsageError(`--period must be hour, day or week, got "${options.period}".`);
    const { admin, readTransaction } = await open();
    const limit = parseIntegerOption("--limit", options.limit);
    if (limit !== undefined) checkInteger("countJobs(): limit", limit, 1, 1_000_000);
    const { report, waiting, workerNote } = await readTransaction(async (tx, { database, now }) => {
      const executor = drizzleExecutor(tx);
      const workers = await admin.listWorkers(tx);
      const { counts, queues, ...counted } = await readQueueCounts(executor, tables, {
        failedLimit: MAX_COUNTED_FAILED_JOBS,
        depth: "names",
        chooseLimit: (allowed) => limit ?? Math.max(DEFAULT_LIMIT, allowed),
      });
      const measured = await admin.listBacklogs(tx, { limit: counted.limit });
      const backlogs = measured.filter(({ jobs }) => jobs > 0);
      const pausedQueues = await admin.listPausedQueues(tx);
      const hasLimitKeys = counts.some(({ limited }) => limited > 0);
      const saturatedKeys = hasLimitKeys ? await admin.listSaturatedKeys(tx) : [];
      const throttles = await admin.listThrottles(tx, { limit: MAX_LISTED_THROTTLES });
      const unregisteredRuns = await readUnregisteredRuns(executor, tables, { counts, workers });
      const evidence = { now, counts, workers, unregisteredRuns };
      const unserved = findJobsWithoutWorker(evidence);
      const survey = await surveyWaitingJobs(
        executor,
        tables,
        { due: counted.limit, later: limit ?? DEFAULT_LIMIT },
        "json" in options ? { groupOrder: "largest", groupOffset: 0 } : SUMMARY_PAGE,
      );
      const activity = (await admin.activity(tx, { period })).map(toActivityTotals);
      const found: StatusReport = {
        database,
        now,
        counts,
        queues,
        backlogs,
        unserved,
        pausedQueues,
        fullKeys: saturatedKeys,
        holds: throttles,
        period,
        activity,
        workers,
        retrying: survey.groups,
        omittedRetries: survey.omitted,
      };
      return {
        report: found,
        waiting: survey.counts,
        workerNote: describeUnregisteredWorkers(evidence),
      };
    });
    const unserved = report.unserved.map(({ queue, name }) => ({ queue, name }));
    return {
      data: { ...report, unserved },
      text: (output) => formatStatus(output, report, waiting, workerNote),
    };
  },
});

function formatStatus(
  output: Terminal,
  report: StatusReport,
  waiting: readonly WaitingCounts[],
  workerNote: string | undefined,
): string {
  const hasLiveWorker = report.workers.some(({ isAlive }) => isAlive);
  const { database, now, pausedQueues, fullKeys, holds, activity } = report;
  const backlogs = report.backlogs.map((each) => `Backlog of ${toPrintable(formatBacklog(each))}`);
  const paused = pausedQueues.map(
    ({ queue, pausedAt }) => `${toPrintable(queue)}, since ${formatTime(pausedAt, now)}`,
  );
  return joinParagraphs([
    output.applyStyle("dim", `Database ${toPrintable(database)}, ${formatUtc(now)}`),
    formatCountsTable(output, report, waiting),
    formatLargeQueues(report),
    report.retrying.length > 0 && formatRetryTable(output, report),
    backlogs.length > 0 && backlogs.join("\n"),
    paused.length > 0 && `Paused queues: ${paused.join("; ")}`,
    holds.length > 0 &&
      `Throttles: ${holds.map((throttle) => toPrintable(formatThrottle(throttle, now))).join("; ")}`,
    fullKeys.length > 0 &&
      `Limit keys at their concurrency limit: ${fullKeys.map((key) => toPrintable(formatSaturatedKey(key))).join("; ")}`,
    activity.length > 0 && formatActivityTable(output, report),
    hasLiveWorker && output.applyStyle("dim", REPORT_DELAY_NOTICE),
    (!hasLiveWorker && workerNote) || formatWorkersTable(output, report),
  ]);
}

function formatCountsTable(
  output: Terminal,
  { counts, queues, unserved, now }: StatusReport,
  waiting: readonly WaitingCounts[],
): string {
  if (counts.length === 0) return "No queued, running or failed jobs.";
  const note = (count: JobCounts): string =>
    [
      count.isPaused && "paused",
      unserved.includes(count) && "unserved",
      count.lost > 0 && `${count.lost} lost`,
      count.unreadable > 0 && `${count.unreadable} unreadable`,
      count.isAtLeast && "at least",
    ]
      .filter((part) => part !== false)
      .join(", ");
  const countRetries = ({ queue, name }: JobCounts, field: "backingOff" | "retrying"): number =>
    waiting.find((each) => each.queue === queue && each.name === name)?.[field] ?? 0;
  const describeDue = ({ queue, name, due }: JobCounts): string | number => {
    const { names = [] } = queues.find((each) => each.queue === queue) ?? {};
    const count = names.find((each) => each.name === name)?.due;
    return count?.isAtLeast ? describeCount(count) : due;
  };
  const retryColumn: TableColumn<JobCounts> = {
    header: "retrying",
    value: (count) => countRetries(count, "retrying"),
  };
  return formatTable(output, counts, [
    { header: "queue", value: ({ queue }) => queue, mayShrink: true },
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "due", value: describeDue },
    {
      header: "oldest",
      value: ({ oldestDueAt: at }) => (at === null ? "" : formatDuration(Number(now) - Number(at))),
    },
    {
      header: "scheduled",
      value: (count) => Math.max(0, count.scheduled - countRetries(count, "backingOff")),
    },
    ...(waiting.some(({ retrying }) => retrying > 0) ? [retryColumn] : []),
    { header: "blocked", value: ({ blocked }) => blocked },
    { header: "running", value: ({ running }) => running },
    { header: "failed", value: ({ failed }) => failed },
    { header: "note", value: note },
  ]);
}

/** Gives the totals of the queues whose job names were not counted to the end. */
function formatLargeQueues({ queues }: StatusReport): string | false {
  const lines = queues
    .filter(({ names }) => names.some(({ due }) => due.isAtLeast))
    .map(({ queue, due, running }) => {
      const leased = `${running.isAtLeast ? "at least " : ""}${running.jobs}`;
      return toPrintable(`Queue "${queue}" has ${describeCount(due)} due and ${leased} running.`);
    });
  return lines.length > 0 && lines.join("\n");
}

function formatRetryTable(output: Terminal, report: StatusReport): string {
  const { retrying, omittedRetries, now } = report;
  const table = formatTable(output, retrying, [
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "jobs", value: ({ jobs }) => jobs },
    {
      header: "next",
      value: ({ nextDueAt: at }) => (at > now ? formatRelativeTime(at, now) : "due"),
    },
    { header: "latest", value: ({ latest }) => String(latest.id) },
    { header: "error", value: ({ latest }) => latest.lastError, mayShrink: true },
  ]);
  const advice = 'List them with "failures --retrying --limit 1000".';
  return joinParagraphs(["Retrying:", table, formatOmittedGroups(omittedRetries, advice)]);
}

const MAX_LISTED_WORKERS = 20;

function formatWorkersTable(output: Terminal, { workers, now }: StatusReport): string {
  if (workers.length === 0)
    return "No workers are running. (Drains and workers behind a pooler are not visible.)";
  const formatLastSeen = ({ seenAt, isAlive }: StoredWorker): string =>
    `${formatRelativeTime(seenAt, now)}${isAlive ? "" : ": offline"}`;
  const omitted = workers.length - MAX_LISTED_WORKERS;
  const rows = formatTable(output, workers.slice(0, MAX_LISTED_WORKERS), [
    { header: "worker", value: ({ id }) => id, mayShrink: true },
    { header: "queues", value: ({ queues }) => queues.join(", "), mayShrink: true },
    { header: "serves", value: ({ names }) => names.join(", "), mayShrink: true },
    { header: "seen", value: formatLastSeen },
  ]);
  return omitted > 0 ? `${rows}\nand ${omitted} more (use --json to show all)` : rows;
}

function toActivityTotals(activity: JobActivity): ActivityTotals {
  const { slices: _, ...totals } = activity;
  return totals;
}

function formatActivityTable(output: Terminal, { period, activity }: StatusReport): string {
  const duration = (ms: number | undefined): string =>
    ms === undefined ? "" : formatPreciseDuration(ms);
  const table = formatTable(output, activity, [
    { header: "queue", value: ({ queue }) => queue, mayShrink: true },
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "done", value: ({ done }) => done },
    { header: "retried", value: ({ retried }) => retried },
    { header: "failed", value: ({ failed }) => failed },
    { header: "wait p50", value: ({ waitedMs }) => duration(waitedMs?.median) },
    { header: "p99", value: ({ waitedMs }) => duration(waitedMs?.p99) },
    { header: "run p50", value: ({ tookMs }) => duration(tookMs?.median) },
    { header: "p99", value: ({ tookMs }) => duration(tookMs?.p99) },
  ]);
  return `In the last ${period}:\n\n${table}`;
}
