/** Turns the diagnosis into findings, and adds those that only `doctor` reports. */

import { adviseOnMissingWorker } from "../../admin/alarms/describe.js";
import { applyByCause, type ByCause, type Incident } from "../../admin/alarms/incident.js";
import { describeForTerminal, formatAction } from "../../admin/alarms/terminal-text.js";
import { addCounts, type Count, describeCount } from "../../admin/counts/count.js";
import { formatList, formatUtc } from "../../feature-admin/format.js";
import { type Backlog, formatBytes, listBacklogs } from "../../features/backlog/admin.js";
import { formatLimitTarget } from "../../features/limits/admin.js";
import { diagnose } from "../diagnosis/diagnose.js";
import { hasWaitingJobs } from "../diagnosis/find-notes.js";
import { SMALL_QUEUE_JOBS } from "../diagnosis/queue-counts.js";
import { type Reading, readQueues } from "../diagnosis/reading.js";
import { checkFailures } from "./check-failures.js";
import { type DoctorContext, type Finding } from "./finding.js";

type Rating = Pick<Finding, "level" | "check">;

const hint = (check: Finding["check"]): Rating => ({ level: "hint", check });
const warning = (check: Finding["check"]): Rating => ({ level: "warning", check });
/** `doctor` does not know the app's thresholds, so an alarm alone is only a hint. */
const ALARM = hint("problems");

/** The check and level of each cause. A slow key resolves itself, and hidden rows have checks. */
const RATINGS: ByCause<Rating | undefined> = {
  unserved: () => ({ level: "error", check: "workers" }),
  paused: ({ jobs, isAlarm }) => (jobs.length > 0 || !isAlarm ? hint("paused_queues") : ALARM),
  held: ({ limitKey }) => hint(limitKey === null ? "holds" : "backlog"),
  limited: () => hint("backlog"),
  due: () => hint("backlog"),
  lost: () => warning("lost_jobs"),
  unreadable: () => warning("payloads"),
  blocked: () => undefined,
  key_held: () => warning("held_keys"),
  late: () => ALARM,
  hung: ({ jobs }) => (jobs.length > 0 ? hint("backlog") : ALARM),
  cut_off: ({ jobs }) => (jobs.length > 0 ? hint("backlog") : ALARM),
  unfinished: () => ALARM,
  // No threshold excuses a name that only fails.
  failing: () => warning("failures"),
  crashing: ({ jobs, isFailing }) =>
    jobs.length > 0 ? warning("lost_jobs") : isFailing ? warning("failures") : ALARM,
  schedule_failed: () => ALARM,
  schedule_overdue: ({ state }) =>
    state === "owed" ? ALARM : (state === "stopped" ? warning : hint)("schedules"),
  user_schedule: () => warning("schedules"),
  hidden: () => undefined,
};

/** @param isPooled Whether workers probably use a pooler, where idle ones leave no trace. */
export async function checkWork(
  { executor, tables }: DoctorContext,
  isPooled: boolean,
): Promise<readonly Finding[]> {
  const chooseLimit = (allowed: number): number => Math.max(SMALL_QUEUE_JOBS, allowed);
  const [reading, failures, backlogs] = await Promise.all([
    readQueues(executor, tables, { chooseLimit }),
    checkFailures({ executor, tables }),
    listBacklogs(executor, tables, LARGE_BACKLOG_JOBS, []),
  ]);
  const incidents = await diagnose(executor, tables, reading);
  const rates = new Set(failures);
  const findings = incidents.flatMap((incident) => {
    const rating = applyByCause(RATINGS, incident, reading.now);
    // A name's rate of failures says nothing more than an alarm for its failures or crashes.
    const rate = [...rates].find(({ queue, name }) => isFailureOf(incident, queue, name));
    if (rate) rates.delete(rate);
    const worst = rating === ALARM ? (rate ?? rating) : rating;
    return worst ? { ...worst, ...describeForTerminal(incident, reading.now) } : [];
  });
  const hasMissingWorker = incidents.some(({ cause }) => cause === "unserved");
  return [
    ...(hasMissingWorker ? [] : checkUpcomingJobs(reading, isPooled)),
    ...findings,
    ...rates,
    ...backlogs.flatMap((backlog) => checkBacklog(backlog, reading)),
    ...checkThrottles(reading, incidents),
    ...checkHiddenRows(reading),
  ];
}

const isFailureOf = (incident: Incident, queue: string, name: string): boolean =>
  ["failing", "crashing"].includes(incident.cause) &&
  incident.queue === queue &&
  incident.name === name;

/** Reports the jobs that will have no worker once they are due, or their queue is resumed. */
function checkUpcomingJobs({ unserved, workers }: Reading, isPooled: boolean): readonly Finding[] {
  if (unserved.length === 0) return [];
  const names = formatList(unserved.map(({ queue, name }) => `"${name}" in "${queue}"`));
  const fact = `No worker serves these upcoming jobs: ${names}.`;
  const handled = workers.flatMap(({ isAlive, names }) => (isAlive ? names : []));
  const advice = unserved.map(({ queue, name }) =>
    adviseOnMissingWorker(queue, handled.includes(name)),
  );
  const remedy = `${[...new Set(advice)].slice(0, 5).join(" ")} If the jobs are no longer needed, cancel them.`;
  const level = unserved.some(hasWaitingJobs) ? "error" : "warning";
  return [{ level: isPooled ? "hint" : level, check: "workers", fact, remedy }];
}

/** These are fixed, because the command cannot see the app's configured limit. */
const LARGE_BACKLOG_JOBS = 10_000;
const LARGE_BACKLOG_BYTES = 50_000_000;

function checkBacklog({ queue, jobs, bytes, isAtLeast }: Backlog, reading: Reading): Finding | [] {
  if (jobs < LARGE_BACKLOG_JOBS && bytes < LARGE_BACKLOG_BYTES) return [];
  const queued = describeCount(isAtLeast ? countQueued(reading, queue) : { jobs, isAtLeast });
  const fact = `Queue "${queue}" has a large backlog: ${queued} queued jobs, with ${isAtLeast ? "at least " : ""}${formatBytes(bytes)} of payloads.`;
  const remedy = `To keep it from filling the disk, limit it with waiting: { jobs, bytes }. To list the jobs: ${formatAction({ command: "jobs", options: { status: "queued", queue } })}`;
  return { ...hint("backlog"), fact, remedy };
}

/** Counts as far as the overview does, which is further than the payloads are measured. */
function countQueued({ queues, indexed, counts }: Reading, queue: string): Count {
  const isOwn = (each: { readonly queue: string }): boolean => each.queue === queue;
  const blocked = counts.filter(isOwn).reduce((sum, each) => sum + each.blocked, 0);
  const notDue = [blocked, ...indexed.filter(isOwn).map(({ later }) => later)];
  return addCounts([
    ...queues.filter(isOwn).map(({ due }) => due),
    ...notDue.map((jobs) => ({
      jobs: Math.min(jobs, SMALL_QUEUE_JOBS),
      isAtLeast: jobs >= SMALL_QUEUE_JOBS,
    })),
  ]);
}

function checkThrottles(
  { throttles }: Reading,
  incidents: readonly Incident[],
): readonly Finding[] {
  const held = incidents.filter((each) => each.cause === "held");
  const others = throttles.filter(
    ({ queue, limitKey }) => !held.some((it) => it.queue === queue && it.limitKey === limitKey),
  );
  if (others[0] === undefined) return [];
  const { queue: target, limitKey } = others[0];
  const options = { limitKey: limitKey ?? undefined };
  const items = others.map((each) => `${formatLimitTarget(each)} until ${formatUtc(each.until)}`);
  const remedy = `A throttle expires automatically; resuming the queue does not clear it. To clear ${others.length > 1 ? "the first" : "it"} now: ${formatAction({ command: "clear-throttle", target, options })}`;
  return [{ ...hint("holds"), fact: `Throttled: ${formatList(items)}.`, remedy }];
}

function checkHiddenRows({ hiddenRows }: Reading): readonly Finding[] {
  if (hiddenRows === undefined) return [];
  const fact = `${hiddenRows.summary} Workers using this role cannot see the hidden rows, and neither can the other checks.`;
  return [{ level: "error", check: "row_security", fact, remedy: hiddenRows.remedy }];
}
