/** Detects stuck and late jobs, and describes them for both the dashboard and `doctor`. */

import { addCounts, type Count, describeCount, exactly } from "../../admin-shared/count.js";
import {
  type DoctorCheckName,
  type Finding,
  type FindingLevel,
  formatList,
  problemKey,
} from "../../admin-shared/finding.js";
import {
  formatDuration,
  formatRelativeTime,
  isNeverDue,
  type JobLinkFilter,
  pluralize,
  richText,
  shellQuote,
  type TextSegment,
} from "../../admin-shared/format.js";
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { StoredLimit } from "../../define/queue-limits.js";
import { formatLimit, formatThrottle } from "../../features/limits/admin.js";
import type { StoredHold } from "../../features/limits/overrides-sql.js";
import { readQueueLimits } from "../../features/limits/state-sql.js";
import type { HeldUpKey } from "../../features/ordering/admin.js";
import {
  getLastOccurrence,
  isOverdue,
  type StoredSchedule,
} from "../../features/schedules/admin.js";
import type { JobCounts } from "../sql/count-jobs.js";
import type { PausedQueue } from "../sql/queue-controls.js";
import type { QueueCount } from "./queue-counts.js";
import {
  describeUnregisteredWorkers,
  findJobsWithoutWorker,
  type WorkerEvidence,
} from "./worker-coverage.js";

/** The state of all queues, workers and schedules at one point in time. */
export interface QueueSnapshot extends WorkerEvidence {
  readonly schedules: readonly StoredSchedule[];
  readonly pausedQueues: readonly PausedQueue[];
  readonly blockedKeys: readonly HeldUpKey[];
  /** The result of {@link readLimitsOfLateQueues}. */
  readonly limits?: ReadonlyMap<string, StoredLimit>;
  readonly throttles?: readonly StoredHold[];
  /** Counts that go further than `counts`. */
  readonly queues?: readonly QueueCount[];
}

/** A report of stuck or late work, with its cause and remedy. */
export interface StuckWorkIssue extends Pick<Finding, "covers"> {
  /** Whether `listProblems` reports this incident. Otherwise the overview shows it as a note. */
  readonly isProblem: boolean;
  /** The issue's severity. `hint` means that it resolves itself or is intentional. */
  readonly level: FindingLevel;
  /** The `doctor` check that reports this issue. Omitted if `doctor` should not report it. */
  readonly check?: DoctorCheckName;
  readonly description: readonly TextSegment[];
  /** What the operator should do. If there is a `suggestion`, this text explains it. */
  readonly remedy: readonly TextSegment[];
  /**
   * The fixes that the dashboard offers as buttons. Each `action` is also the name of a CLI
   * command. `value` is the job id or queue name to act on.
   */
  readonly suggestion?: {
    readonly field: "job" | "name";
    readonly value: string | number;
    readonly actions: readonly (readonly [action: string, text: string, label: string])[];
  };
}

export type Report = Omit<StuckWorkIssue, "isProblem">;

/**
 * Leases that expired longer ago than this are reported. A worker with a free slot normally
 * recovers such a job within seconds.
 */
const EXPIRED_LEASE_THRESHOLD_MS = 60_000;
/** Jobs that have been due for longer than this are reported as late. */
const LATE_JOB_AGE_MS = 600_000;

/** Reads the limits that may explain why a queue is behind. */
export function readLimitsOfLateQueues(
  executor: Executor,
  tables: TableNames,
  { now, counts }: Pick<WorkerEvidence, "now" | "counts">,
): Promise<ReadonlyMap<string, StoredLimit>> {
  const late = counts.filter((count) => isLate(count, now));
  return readQueueLimits(executor, tables, [...new Set(late.map(({ queue }) => queue))]);
}

const isLate = ({ oldestDueAt }: JobCounts, now: Date): boolean =>
  oldestDueAt !== null && Number(now) - Number(oldestDueAt) > LATE_JOB_AGE_MS;

export function findStuckWork(snapshot: QueueSnapshot): readonly Report[] {
  const { now, counts, schedules, pausedQueues, blockedKeys } = snapshot;
  const unserved = findJobsWithoutWorker(snapshot);
  const served = counts.filter((count) => !unserved.includes(count) && !count.isPaused);
  const isOlder = (at: Date | null, ms: number): boolean =>
    at !== null && Number(now) - Number(at) > ms;
  const late = served.filter((count) => isLate(count, now));
  const lateQueues = [...new Set(late.map(({ queue }) => queue))];
  return [
    // Paused queues are reported separately, and jobs that are not due need no worker yet.
    ...reportMissingWorkers(
      unserved.filter((count) => hasWaitingJobs(count) && !count.isPaused),
      snapshot,
    ),
    ...pausedQueues.flatMap((paused) => reportPausedQueue(paused, snapshot)),
    ...blockedKeys.map((key) =>
      key.head.status === "failed" ? reportBlockingFailure(key) : reportSlowOrderingKey(key, now),
    ),
    ...served
      .filter(({ oldestLostAt }) => isOlder(oldestLostAt, EXPIRED_LEASE_THRESHOLD_MS))
      .map((count) => reportExpiredLeases(count, now)),
    ...served.filter(({ unreadable }) => unreadable > 0).map(reportBadPayloads),
    ...lateQueues.map((queue) => reportQueueLag(queue, late, snapshot)),
    ...schedules
      .filter((schedule) => isOverdue(schedule, now))
      .map((schedule) => reportOverdueSchedule(schedule, snapshot)),
  ];
}

/**
 * Returns `doctor` findings for stuck work, and for jobs that will have no worker once they become
 * due or their queue is resumed.
 *
 * @param isPooled Whether workers probably use a pooler, where idle ones leave no trace.
 */
export function checkStuckWork(snapshot: QueueSnapshot, isPooled = false): readonly Finding[] {
  const findings = findStuckWork(snapshot).flatMap(toFindings);
  const unserved = findJobsWithoutWorker(snapshot);
  if (unserved.length === 0 || findings.some(({ check }) => check === "workers")) return findings;
  const names = formatList(unserved.map((count) => toPlainText(jobAndQueueLabel(count))));
  const fact = `No worker serves these upcoming jobs: ${names}.`;
  const remedies = new Set(unserved.map((count) => adviseOnMissingWorker(count, snapshot)));
  const remedy = `${[...remedies].slice(0, 5).join(" ")} If the jobs are no longer needed, cancel them.`;
  const level = unserved.some(hasWaitingJobs) ? "error" : "warning";
  return [{ level: isPooled ? "hint" : level, check: "workers", fact, remedy }, ...findings];
}

/**
 * Converts an issue to a `doctor` finding, with a CLI command in place of each dashboard button.
 */
export function toFindings(issue: Report): readonly Finding[] {
  const { level, check, description, remedy, suggestion, covers } = issue;
  if (check === undefined) return [];
  const commands = suggestion?.actions.map(
    ([action]) => `drizzle-queue ${action} ${shellQuote(String(suggestion.value))}`,
  );
  const run = commands === undefined ? "" : ` Run: ${commands.join(" or ")}`;
  const fact = toPlainText(description);
  return [{ level, check, fact, remedy: toPlainText(remedy) + run, ...(covers && { covers }) }];
}

/** Renders text segments for a terminal: names are quoted, and links become CLI commands. */
const toPlainText = (all: readonly TextSegment[]): string => all.map(segmentToPlainText).join("");

function segmentToPlainText(segment: TextSegment): string {
  if (typeof segment === "string") return segment;
  if (segment.kind === "job") return `Job ${segment.id} ("${segment.name}")`;
  if (segment.kind === "schedules") return "see drizzle-queue schedules";
  if (segment.kind !== "jobs") return "text" in segment ? `"${segment.text}"` : "";
  const options = Object.entries(segment.filter).map(([option, value]) =>
    value === undefined ? "" : ` --${option} ${shellQuote(value)}`,
  );
  return `${segment.text} (drizzle-queue jobs${options.join("")})`;
}

const highlightName = (text: string): TextSegment => ({ kind: "name", text });
const jobAndQueueLabel = ({ queue, name }: JobCounts): readonly TextSegment[] =>
  richText`${highlightName(name)} in ${highlightName(queue)}`;
function viewJobsLink(filter: JobLinkFilter): TextSegment {
  return { kind: "jobs", text: "View jobs", filter };
}

const lateKey = ({ queue, name }: JobCounts): string => problemKey("late", queue, name);

const hasWaitingJobs = ({ due, lost }: JobCounts): boolean => due + lost > 0;

const sum = (counts: readonly JobCounts[], field: "due" | "lost" | "running"): number =>
  counts.reduce((total, count) => total + count[field], 0);

const pluralizeIsWaiting = (count: number): string => (count === 1 ? "is waiting" : "are waiting");

/** Counts the due jobs of these names, or of their whole queues if the names are not all counted. */
function countDue(
  counts: readonly JobCounts[],
  { queues }: QueueSnapshot,
  scope: "name" | "queue",
): Count {
  const totals = counts.map(({ queue, name, due, isAtLeast }): Count => {
    const total = queues?.find((each) => each.queue === queue);
    const named = total?.names.find((each) => each.name === name)?.due ?? { jobs: due, isAtLeast };
    return total && scope === "queue" && named.isAtLeast ? total.due : named;
  });
  return addCounts([...new Set(totals)]);
}

/** Returns a phrase such as "37 jobs are waiting, the oldest for 7 min". */
function describeWaitingJobs(
  counts: readonly JobCounts[],
  snapshot: QueueSnapshot,
  scope: "name" | "queue" = "queue",
): string {
  const { now } = snapshot;
  const count = addCounts([countDue(counts, snapshot, scope), exactly(sum(counts, "lost"))]);
  const times = counts.flatMap(({ oldestDueAt }) => (oldestDueAt ? [Number(oldestDueAt)] : []));
  const jobs = `${describeCount(count).replace(/^a/, "A")} ${count.jobs === 1 ? "job" : "jobs"}`;
  const waiting = `${jobs} ${pluralizeIsWaiting(count.jobs)}`;
  if (times.length === 0) return waiting;
  return `${waiting}, the oldest for ${formatDuration(Number(now) - Math.min(...times))}`;
}

const hasWorkers = (snapshot: QueueSnapshot): boolean =>
  snapshot.workers.some(({ isAlive }) => isAlive) ||
  describeUnregisteredWorkers(snapshot) !== undefined;

function adviseOnMissingWorker({ queue, name }: JobCounts, { workers }: QueueSnapshot): string {
  return workers.some(({ isAlive, names }) => isAlive && names.includes(name))
    ? `A running worker has the handler, but serves other queues. Add "${queue}" to a worker's queues option.`
    : `Run a worker or drain that has the handler. If the job was moved or renamed, add the old queue to its queues option, or the old name to the job's earlierNames.`;
}

function reportMissingWorkers(
  counts: readonly JobCounts[],
  snapshot: QueueSnapshot,
): readonly Report[] {
  const stuck = { level: "error", check: "workers" } as const;
  if (counts.length > 0 && !hasWorkers(snapshot)) {
    const description = richText`No workers are running. ${describeWaitingJobs(counts, snapshot)}.`;
    const remedy = ["Start a worker. Drains and workers behind a pooler are not visible."];
    return [{ ...stuck, covers: counts.map(lateKey), description, remedy }];
  }
  return counts.map((count) => ({
    ...stuck,
    covers: [lateKey(count)],
    description: richText`No worker serves ${jobAndQueueLabel(count)}. ${describeWaitingJobs([count], snapshot, "name")}.`,
    remedy: [adviseOnMissingWorker(count, snapshot)],
  }));
}

function reportPausedQueue(
  { queue, pausedAt }: PausedQueue,
  snapshot: QueueSnapshot,
): Report | readonly [] {
  const { counts, now } = snapshot;
  const waiting = counts.filter((count) => count.queue === queue && hasWaitingJobs(count));
  if (waiting.length === 0) return [];
  const actions = [["resume-queue", "Resume", `Resume ${queue}`]] as const;
  return {
    level: "hint",
    check: "paused_queues",
    covers: [problemKey("paused", queue), problemKey("late", queue)],
    description: richText`Queue ${highlightName(queue)} was paused ${formatRelativeTime(pausedAt, now)}. ${describeWaitingJobs(waiting, snapshot)}.`,
    remedy: richText`Resume the queue to start them.`,
    suggestion: { field: "name", value: queue, actions },
  };
}

/**
 * Reports a failed job that blocks later jobs with its ordering key until an operator intervenes.
 */
const reportBlockingFailure = ({
  queue,
  orderingKey,
  waiting,
  head: { id, name, lastError },
}: HeldUpKey): Report => ({
  level: "warning",
  check: "held_keys",
  covers: [problemKey("blocked", queue, name)],
  description: richText`${{ kind: "job", id, name }} has failed${lastError === null ? "" : ` (${lastError})`} and blocks key ${highlightName(orderingKey)} in ${highlightName(queue)}. ${pluralize(waiting, "job", waiting >= 1_000)} ${pluralizeIsWaiting(waiting)} for it.`,
  remedy: richText`Requeue it to try again, or skip it to unblock the other jobs.`,
  suggestion: {
    field: "job",
    value: id,
    actions: [
      ["requeue", "Requeue", `Requeue job ${id}`],
      ["skip", "Skip", `Skip job ${id}`],
    ],
  },
});

function reportSlowOrderingKey(key: HeldUpKey, now: Date): Report {
  const { queue, orderingKey, waiting, head } = key;
  const { id, name, status, attempts, availableAt, startedAt, lastError } = head;
  const buildIssue = (state: string): Report => ({
    level: "hint",
    description: richText`${pluralize(waiting, "job", waiting >= 1_000)} with key ${highlightName(orderingKey)} in ${highlightName(queue)} ${pluralizeIsWaiting(waiting)} for ${{ kind: "job", id, name }}, which ${state}.`,
    remedy: richText`They will continue when it finishes.`,
  });
  if (head.lostAt !== undefined)
    return {
      ...buildIssue(`lost its worker ${formatRelativeTime(head.lostAt, now)}`),
      remedy: richText`They will continue when another worker has recovered and finished it.`,
    };
  if (status === "running")
    return buildIssue(
      `has been running for ${formatDuration(Number(now) - Number(startedAt ?? now))}`,
    );
  if (isNeverDue(availableAt)) return buildIssue("is waiting in a step");
  const due = `is due ${formatRelativeTime(availableAt, now)}`;
  // A sleep or a delay is intended, so only a retry gets the advice to hurry.
  if (attempts === 0 || lastError === null) return buildIssue(due);
  return {
    ...buildIssue(`errored (${lastError}) and ${due}`),
    remedy: richText`Run it now to skip the delay. The other jobs will continue when it finishes.`,
    suggestion: { field: "job", value: id, actions: [["run-now", "Run now", `Run job ${id} now`]] },
  };
}

const reportExpiredLeases = (count: JobCounts, now: Date): Report => ({
  level: "warning",
  check: "lost_jobs",
  covers: [lateKey(count), problemKey("crashing", count.queue, count.name)],
  description: richText`${pluralize(count.lost, "job")} ${jobAndQueueLabel(count)} lost ${count.lost === 1 ? "its" : "their"} worker ${formatRelativeTime(count.oldestLostAt ?? now, now)}.`,
  remedy: richText`Either no other worker has a free slot, or these jobs crash their workers. ${viewJobsLink({ status: "running", queue: count.queue, name: count.name, phase: "lost" })}.`,
});

const reportBadPayloads = (count: JobCounts): Report => ({
  level: "warning",
  check: "payloads",
  covers: [lateKey(count)],
  description: richText`No worker can read the payload of ${pluralize(count.unreadable, "job")} ${jobAndQueueLabel(count)}.`,
  remedy: richText`Deploy a worker whose schema accepts them, or they will fail after a day. Follow-ups run with a null payload within an hour. ${viewJobsLink({ status: "queued", queue: count.queue, name: count.name, phase: "unreadable" })}.`,
});

function explainLag(queue: string, { limits, throttles = [], now }: QueueSnapshot) {
  const own = throttles.filter((each) => each.queue === queue);
  const throttle = own.find(({ limitKey }) => limitKey === null) ?? own[0];
  const held = throttle ? `Jobs must wait while ${formatThrottle(throttle, now)}. ` : "";
  // This has no `check`, because `doctor` lists throttles under a check of their own.
  if (throttle?.limitKey === null)
    return { state: "throttled", remedy: `${held}To end that now, use clear-throttle.` };
  const limit = limits?.get(queue);
  const advice = limit
    ? `Its limit is ${formatLimit(limit)}. If it is at that limit, more workers do not help: raise it with set-limit.`
    : "Add workers, or raise their concurrency.";
  return { state: "behind", remedy: held + advice, check: "backlog" as const };
}

/** Reports a queue whose due jobs have waited too long, as one issue for all its job names. */
function reportQueueLag(
  queue: string,
  late: readonly JobCounts[],
  snapshot: QueueSnapshot,
): Report {
  const { counts: all, queues } = snapshot;
  const counts = late.filter((count) => count.queue === queue);
  const hasUnreadNames = queues?.find((each) => each.queue === queue)?.names[0]?.due.isAtLeast;
  const only = counts.length === 1 && !hasUnreadNames ? counts[0] : undefined;
  const running = sum(only ? counts : all.filter((count) => count.queue === queue), "running");
  const { state, remedy, ...check } = explainLag(queue, snapshot);
  return {
    level: "hint",
    ...check,
    covers: [problemKey("late", queue)],
    description: richText`${only ? jobAndQueueLabel(only) : richText`Queue ${highlightName(queue)}`} is ${state}. ${describeWaitingJobs(counts, snapshot)}, and ${running.toLocaleString("en")} ${running === 1 ? "is running" : "are running"}.`,
    remedy: richText`${remedy} ${viewJobsLink({ status: "running", queue, name: only?.name, phase: "leased" })}.`,
  };
}

/**
 * Schedulers do not register, so removing an app's only schedule looks like a scheduler that is
 * down. If workers are running, it counts as removed once it is overdue by this long.
 */
const ASSUME_REMOVED_AFTER_MS = 7 * 86_400_000;

function reportOverdueSchedule(schedule: StoredSchedule, snapshot: QueueSnapshot): Report {
  const { now, schedules } = snapshot;
  const { name } = schedule;
  const dueAt = schedule.nextDueAt ?? now;
  // A resume also advances `lastDueAt`, which then says nothing about schedulers.
  const isPassedOver = schedules.some(
    (other) =>
      other.lastDueAt >= dueAt &&
      getLastOccurrence(other) !== null &&
      other.pausedAt === null &&
      !isOverdue(other, now),
  );
  const isAbandoned = Number(now) - Number(dueAt) > ASSUME_REMOVED_AFTER_MS && hasWorkers(snapshot);
  return {
    level: isPassedOver || isAbandoned ? "hint" : "warning",
    check: "schedules",
    covers: [problemKey("schedule", name)],
    description: richText`Schedule ${highlightName(name)} was due ${formatRelativeTime(dueAt, now)}, but no job was enqueued.${isPassedOver ? " Other schedules have run since." : ""}`,
    remedy: richText`If it should run, start the worker or scheduler that has it, or look for schedule.errored in its log: ${{ kind: "schedules", text: "schedules" }}. If it was removed from the code, pause it.`,
    suggestion: {
      field: "name",
      value: name,
      actions: [["pause-schedule", "Pause", `Pause ${name}`]],
    },
  };
}
