/** The `status` command, which shows job counts, recent activity and workers. */

import { describeForTerminal } from "../../admin/alarms/terminal-text.js";
import { describeCount } from "../../admin/counts/count.js";
import type { Backlog, JobCounts, StoredWorker } from "../../admin/index.js";
import { checkInteger } from "../../base/options.js";
import {
  formatDuration,
  formatRelativeTime,
  formatTime,
  formatUtc,
} from "../../feature-admin/format.js";
import { parseActivityPeriod, REPORT_DELAY_NOTICE } from "../../features/activity/admin.js";
import { formatBytes } from "../../features/backlog/admin.js";
import { formatSaturatedKey, formatThrottle } from "../../features/limits/admin.js";
import { readStatus, type StatusReading } from "../../operator/diagnosis/read-views.js";
import { formatPreciseDuration } from "../../operator/text/format.js";
import { defineCommand, parseIntegerOption, stringOption, UsageError } from "../command.js";
import { formatOmittedGroups } from "../terminal/omitted-groups.js";
import { joinParagraphs, type Terminal, toPrintable } from "../terminal/output.js";
import { formatFactAndRemedy } from "../terminal/remedy.js";
import { formatTable, type TableColumn } from "../terminal/table.js";

const MAX_LISTED_THROTTLES = 10;
const MAX_LISTED_INCIDENTS = 10;

export const status = defineCommand({
  usage: "",
  about: `Show what is stuck, counts of jobs by queue and name, recent activity, and workers.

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
  async run({ options, target: { tables }, addTarget, open }) {
    const period = parseActivityPeriod(options.period);
    if (period === undefined)
      throw new UsageError(`--period must be hour, day or week, got "${options.period}".`);
    const { admin, readTransaction } = await open();
    const limit = parseIntegerOption("--limit", options.limit);
    if (limit !== undefined) checkInteger("countJobs(): limit", limit, 1, 1_000_000);
    const listsAllRetries = "json" in options;
    const { database, ...report } = await readTransaction(async (db, session) => ({
      ...session,
      ...(await readStatus({ admin, db, tables }, { limit, period, listsAllRetries })),
    }));
    const { now, counts, queues, backlogs, pausedQueues, fullKeys, activity, workers } = report;
    return {
      data: {
        database,
        now,
        counts,
        queues,
        backlogs,
        pausedQueues,
        pausedJobs: report.pausedJobs,
        fullKeys,
        period,
        workers,
        unserved: report.unserved.map(({ queue, name }) => ({ queue, name })),
        holds: report.throttles.slice(0, MAX_LISTED_THROTTLES),
        activity: activity.map(({ slices: _slices, ...totals }) => totals),
        retrying: report.survey.groups,
        omittedRetries: report.survey.omitted,
        incidents: report.incidents.map((each) => {
          const { fact, remedy } = describeForTerminal(each, now);
          return { isProblem: each.isAlarm, fact, remedy: addTarget(remedy) };
        }),
      },
      text: (output) => formatStatus(output, database, report),
    };
  },
});

const formatBacklog = ({ queue, jobs, bytes, oldestAgeMs, isAtLeast }: Backlog): string =>
  `Backlog of "${queue}" (${isAtLeast ? "at least " : ""}${jobs} ${jobs === 1 ? "job" : "jobs"}, ${formatBytes(bytes)}, oldest enqueued ${formatDuration(oldestAgeMs)} ago)`;

function formatStatus(output: Terminal, database: string, report: StatusReading): string {
  const { now, backlogs, pausedQueues, fullKeys, activity, workers, workerNote } = report;
  const paused = pausedQueues.map(
    ({ queue, pausedAt }) => `${toPrintable(queue)}, since ${formatTime(pausedAt, now)}`,
  );
  const holds = report.throttles.slice(0, MAX_LISTED_THROTTLES);
  return joinParagraphs([
    output.applyStyle("dim", `Database ${toPrintable(database)}, ${formatUtc(now)}`),
    ...formatIncidents(output, report),
    formatCountsTable(output, report),
    formatLargeQueues(report),
    report.survey.groups.length > 0 && formatRetryTable(output, report),
    backlogs.length > 0 && backlogs.map((each) => toPrintable(formatBacklog(each))).join("\n"),
    paused.length > 0 && `Paused queues: ${paused.join("; ")}`,
    holds.length > 0 &&
      `Throttles: ${holds.map((throttle) => toPrintable(formatThrottle(throttle, now))).join("; ")}`,
    fullKeys.length > 0 &&
      `Limit keys at their concurrency limit: ${fullKeys.map((key) => toPrintable(formatSaturatedKey(key))).join("; ")}`,
    activity.length > 0 && formatActivityTable(output, report),
    workers.some(({ isAlive }) => isAlive) && output.applyStyle("dim", REPORT_DELAY_NOTICE),
    workerNote ?? formatWorkersTable(output, report),
  ]);
}

function formatIncidents(output: Terminal, { incidents, now }: StatusReading): readonly string[] {
  const listed = incidents.slice(0, MAX_LISTED_INCIDENTS).map((incident) => {
    const { fact, remedy } = describeForTerminal(incident, now);
    const text = `${incident.isAlarm ? "Problem" : "Note"}: ${fact}`;
    return formatFactAndRemedy(output, { fact: text, remedy }, "  ");
  });
  const omitted = incidents.length - listed.length;
  return omitted > 0 ? [...listed, `And ${omitted} more (use --json to show all)`] : listed;
}

function formatCountsTable(
  output: Terminal,
  { counts, queues, unserved, now, survey: { counts: waiting } }: StatusReading,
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
  type Surveyed = "scheduled" | "backingOff" | "retrying";
  const surveyed = ({ queue, name }: JobCounts, field: Surveyed): number =>
    waiting.find((each) => each.queue === queue && each.name === name)?.[field] ?? 0;
  const describeDue = ({ queue, name, due }: JobCounts): string | number => {
    const { names = [] } = queues.find((each) => each.queue === queue) ?? {};
    const count = names.find((each) => each.name === name)?.due;
    return count?.isAtLeast ? describeCount(count) : due;
  };
  // A backlog hides later jobs from `counts`, but not from the survey.
  const countScheduled = (count: JobCounts): number =>
    Math.max(count.scheduled, surveyed(count, "scheduled")) - surveyed(count, "backingOff");
  const retryColumn: TableColumn<JobCounts> = {
    header: "retrying",
    value: (count) => surveyed(count, "retrying"),
  };
  return formatTable(output, counts, [
    { header: "queue", value: ({ queue }) => queue, mayShrink: true },
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "due", value: describeDue },
    {
      header: "oldest",
      value: ({ oldestDueAt: at }) => (at === null ? "" : formatDuration(Number(now) - Number(at))),
    },
    { header: "scheduled", value: countScheduled },
    ...(waiting.some(({ retrying }) => retrying > 0) ? [retryColumn] : []),
    { header: "blocked", value: ({ blocked }) => blocked },
    { header: "running", value: ({ running }) => running },
    { header: "failed", value: ({ failed }) => failed },
    { header: "note", value: note },
  ]);
}

/** Gives the totals of the queues whose job names were not counted to the end. */
function formatLargeQueues({ queues }: StatusReading): string | false {
  const lines = queues
    .filter(({ names }) => names.some(({ due }) => due.isAtLeast))
    .map(({ queue, due, running }) => {
      const leased = `${running.isAtLeast ? "at least " : ""}${running.jobs}`;
      return toPrintable(`Queue "${queue}" has ${describeCount(due)} due and ${leased} running.`);
    });
  return lines.length > 0 && lines.join("\n");
}

function formatRetryTable(output: Terminal, { survey, now }: StatusReading): string {
  const table = formatTable(output, survey.groups, [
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
  return joinParagraphs(["Retrying:", table, formatOmittedGroups(survey.omitted, advice)]);
}

const MAX_LISTED_WORKERS = 20;

function formatWorkersTable(output: Terminal, { workers, now }: StatusReading): string {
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

function formatActivityTable(output: Terminal, { period, activity }: StatusReading): string {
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
