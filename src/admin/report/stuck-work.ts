import type { HeldUpKey } from "../../features/ordering/operate.js";
import { type Finding, listText } from "../doctor/finding.js";
import type { JobCounts } from "../sql/count-jobs.js";
import type { PausedQueue, StoredWorker } from "../sql/queue-controls.js";
import { isOverdue, type StoredSchedule } from "./features.js";
import {
  distanceText,
  isNever,
  type JobsFilter,
  lengthText,
  shellWord,
  type Word,
  words,
} from "./texts.js";

/** What the queue's tables say, as of one moment. */
export interface Work {
  readonly now: Date;
  readonly counts: readonly JobCounts[];
  readonly workers: readonly StoredWorker[];
  readonly schedules: readonly StoredSchedule[];
  /** @default none */
  readonly pausedQueues?: readonly PausedQueue[];
  /** @default none */
  readonly heldUpKeys?: readonly HeldUpKey[];
}

/** Jobs that do not run, or run late, for one reason. */
export interface Stuck {
  /** All of them in one sentence, for `doctor`. Undefined if that is no fault. */
  readonly finding?: Finding;
  /** The same one by one, for the dashboard. */
  readonly cases: readonly StuckCase[];
}

/** Something that does not run, why, and what can be done. */
export interface StuckCase {
  /** Whether nothing goes on by itself. */
  readonly isBad: boolean;
  readonly why: readonly Word[];
  /** What the offered actions do. Without an offer, what to do elsewhere. */
  readonly remedy: readonly Word[];
  /** Actions of the dashboard that help, and the job or the queue that they take. */
  readonly offer?: {
    readonly field: "job" | "name";
    readonly value: string | number;
    readonly actions: readonly (readonly [action: string, text: string, label: string])[];
  };
}

/** A lost job is taken over within seconds if a worker has a free slot. A longer time is reported, in milliseconds. */
const LOST_MS = 60_000;
/** Jobs that are due for longer are reported, in milliseconds. */
const LATE_MS = 600_000;

/** Finds what does not run, or not in time. */
export function stuckWork(work: Work): readonly Stuck[] {
  const { now, counts, workers, schedules, heldUpKeys = [] } = work;
  const unserved = unservedJobs(counts, workers);
  const served = counts.filter((count) => !unserved.includes(count) && !count.isPaused);
  const isOlder = (at: Date | null, ms: number): boolean =>
    at !== null && Number(now) - Number(at) > ms;
  const ifAny = <T>(
    found: readonly T[],
    report: (found: readonly T[], work: Work) => Stuck,
  ): readonly Stuck[] => (found.length === 0 ? [] : [report(found, work)]);
  return [
    ...ifAny(unserved, nobodyServes),
    ...ifAny(
      counts.filter(({ isPaused, due, lost }) => isPaused && due + lost > 0),
      inPausedQueues,
    ),
    ...heldUpKeys.map((key) => (key.head.status === "failed" ? heldKey(key) : heldUpKey(key, now))),
    ...ifAny(
      served.filter(({ oldestLostAt }) => isOlder(oldestLostAt, LOST_MS)),
      lostJobs,
    ),
    ...ifAny(
      served.filter(({ unreadable }) => unreadable > 0),
      unreadableJobs,
    ),
    ...ifAny(
      served.filter(({ oldestDueAt }) => isOlder(oldestDueAt, LATE_MS)),
      lateJobs,
    ),
    ...ifAny(
      schedules.filter((schedule) => isOverdue(schedule, now)),
      overdueSchedules,
    ),
  ];
}

/** The findings of `doctor` about whether workers run the jobs, and in time. */
export const checkWork = (work: Work): readonly Finding[] =>
  stuckWork(work).flatMap(({ finding }) => finding ?? []);

const named = (text: string): Word => ({ kind: "name", text });
const nameOf = ({ queue, name }: JobCounts): readonly Word[] =>
  words`${named(name)} in ${named(queue)}`;
const lookAt = (filter: JobsFilter): Word => ({ kind: "jobs", text: "Look at them", filter });

const namesText = (counts: readonly JobCounts[]): string =>
  listText(counts.map(({ queue, name }) => `"${name}" in queue "${queue}"`));

const queuesOf = (counts: readonly JobCounts[]): readonly string[] => [
  ...new Set(counts.map(({ queue }) => queue)),
];

const sum = (counts: readonly JobCounts[], what: "due" | "lost" | "running"): number =>
  counts.reduce((total, count) => total + count[what], 0);

const jobsText = (count: number, isMore = false): string =>
  `${count.toLocaleString("en")}${isMore ? "+" : ""} ${count === 1 ? "job" : "jobs"}`;

const wait = (count: number): string => (count === 1 ? "waits" : "wait");

/** How long the oldest of these jobs has been due, in milliseconds. Undefined if none is due. */
function longestMs(counts: readonly JobCounts[], now: Date): number | undefined {
  const times = counts.flatMap(({ oldestDueAt }) => (oldestDueAt ? [Number(oldestDueAt)] : []));
  return times.length === 0 ? undefined : Number(now) - Math.min(...times);
}

/** "37 jobs wait, the oldest for 7 min". */
function waitingText(counts: readonly JobCounts[], now: Date): string {
  const jobs = sum(counts, "due") + sum(counts, "lost");
  const isMore = counts.some(({ isAtLeast }) => isAtLeast);
  const ms = longestMs(counts, now);
  return `${jobsText(jobs, isMore)} ${wait(jobs)}${ms === undefined ? "" : `, the oldest for ${lengthText(ms)}`}`;
}

function nobodyServes(unserved: readonly JobCounts[], { workers, now }: Work): Stuck {
  const alive = workers.filter(({ isAlive }) => isAlive).length;
  const isLate = unserved.some(({ due, lost }) => due + lost > 0);
  // The pause tells of the jobs of a paused queue, and jobs that are due later are in no hurry.
  const late = unserved.filter(({ due, lost, isPaused }) => due + lost > 0 && !isPaused);
  const ofAll: StuckCase = {
    isBad: true,
    why: words`No worker runs. ${waitingText(late, now)}.`,
    remedy: words`Start one. Drains, and workers behind a pooler, cannot be seen.`,
  };
  const ofName = (count: JobCounts): StuckCase => ({
    isBad: true,
    why: words`No worker serves ${nameOf(count)}. ${waitingText([count], now)}.`,
    remedy: words`Start a worker that has a handler for it.`,
  });
  return {
    finding: {
      level: isLate ? "error" : "warning",
      check: "workers",
      fact: `${isLate ? "Jobs wait" : "Jobs are to run later"}, and no worker that is alive serves them: ${namesText(unserved)}.`,
      remedy:
        alive === 0
          ? "Start a worker. (Drains, and workers behind a pooler, cannot be seen here.)"
          : `Workers that are alive: ${alive}. One of them must have these names in its registry and serve these queues. If the jobs are no longer needed, cancel them.`,
    },
    cases: late.length > 0 && alive === 0 ? [ofAll] : late.map(ofName),
  };
}

function inPausedQueues(paused: readonly JobCounts[], { pausedQueues = [], now }: Work): Stuck {
  const queues = queuesOf(paused);
  const caseOf = ({ queue, pausedAt }: PausedQueue): StuckCase => {
    const counts = paused.filter((count) => count.queue === queue);
    return {
      isBad: false,
      why: words`Queue ${named(queue)} was paused ${distanceText(pausedAt, now)}. ${waitingText(counts, now)}.`,
      remedy: words`Resume starts them at once.`,
      offer: {
        field: "name",
        value: queue,
        actions: [["resume-queue", "Resume", `Resume ${queue}`]],
      },
    };
  };
  return {
    finding: {
      level: "hint",
      check: "paused_queues",
      fact: `Jobs wait in queues that are paused: ${listText(queues)}.`,
      remedy: `Once the reason is gone: drizzle-queue resume-queue ${shellWord(queues[0] ?? "")}`,
    },
    cases: pausedQueues.filter(({ queue }) => queues.includes(queue)).map(caseOf),
  };
}

/** An ordering key that a failed job holds never goes on by itself. */
function heldKey({ queue, orderingKey, waiting, head: { id, name, lastError } }: HeldUpKey): Stuck {
  const isMore = waiting >= 1_000;
  return {
    finding: {
      level: "warning",
      check: "held_keys",
      fact: `Job ${id} ("${name}") has failed and holds ordering key "${orderingKey}" in queue "${queue}". Jobs that wait for it: ${waiting}${isMore ? " or more" : ""}.`,
      remedy: `See drizzle-queue job ${id}. To run it again: drizzle-queue requeue ${id}. To go on without it: drizzle-queue skip ${id}`,
    },
    cases: [
      {
        isBad: true,
        why: words`${{ kind: "job", id, name }} has failed${lastError === null ? "" : ` (${lastError})`} and holds key ${named(orderingKey)} in ${named(queue)}. ${jobsText(waiting, isMore)} ${wait(waiting)} for it.`,
        remedy: words`Requeue runs it again. Skip lets the others go on without it.`,
        offer: {
          field: "job",
          value: id,
          actions: [
            ["requeue", "Requeue", `Requeue job ${id}`],
            ["skip", "Skip", `Skip job ${id}`],
          ],
        },
      },
    ],
  };
}

function heldUpKey({ queue, orderingKey, waiting, head }: HeldUpKey, now: Date): Stuck {
  const { id, name, status, attempts, availableAt, startedAt, lastError } = head;
  const which = (state: string, more?: Partial<StuckCase>): Stuck => ({
    cases: [
      {
        isBad: false,
        why: words`${jobsText(waiting, waiting >= 1_000)} with key ${named(orderingKey)} in ${named(queue)} ${wait(waiting)} for ${{ kind: "job", id, name }}, which ${state}.`,
        remedy: words`They go on when it has ended.`,
        ...more,
      },
    ],
  });
  if (status === "running")
    return which(`has run for ${lengthText(Number(now) - Number(startedAt ?? now))}`);
  if (isNever(availableAt)) return which("waits in a step");
  const errored = attempts > 0 && lastError !== null ? `errored (${lastError}) and ` : "";
  return which(`${errored}is due ${distanceText(availableAt, now)}`, {
    remedy: words`Run now tries it at once. The others follow when it has ended.`,
    offer: { field: "job", value: id, actions: [["run-now", "Run now", `Run job ${id} now`]] },
  });
}

const lostJobs = (counts: readonly JobCounts[], { now }: Work): Stuck => ({
  finding: {
    level: "warning",
    check: "lost_jobs",
    fact: `The leases of jobs ran out more than a minute ago, and no worker has taken them over: ${namesText(counts)}.`,
    remedy:
      "Either no worker has a free slot, or these jobs kill their workers. Look at one: drizzle-queue jobs --status running",
  },
  cases: counts.map((count) => ({
    isBad: true,
    why: words`${jobsText(count.lost)} ${nameOf(count)} lost ${count.lost === 1 ? "its" : "their"} worker ${distanceText(count.oldestLostAt ?? now, now)}.`,
    remedy: words`No other worker has a free slot, or they kill their workers. ${lookAt({ status: "running", queue: count.queue, name: count.name })}.`,
  })),
});

const unreadableJobs = (counts: readonly JobCounts[]): Stuck => ({
  finding: {
    level: "warning",
    check: "payloads",
    fact: `Jobs have a payload that does not fit the schema of the workers that have tried them: ${namesText(counts)}.`,
    remedy:
      "If a deploy is under way, finish it. Otherwise run workers whose schema accepts these payloads, or correct the rows. After a day the jobs fail. List them: drizzle-queue jobs --status queued",
  },
  cases: counts.map((count) => ({
    isBad: true,
    why: words`No worker can read the payload of ${jobsText(count.unreadable)} ${nameOf(count)}.`,
    remedy: words`A worker of another version may. After a day they fail. ${lookAt({ status: "queued", queue: count.queue, name: count.name })}.`,
  })),
});

/** Makes one case of each queue, since a backlog makes all its names late. */
function lateJobs(late: readonly JobCounts[], { counts: all, now }: Work): Stuck {
  const caseOf = (queue: string): StuckCase => {
    const counts = late.filter((count) => count.queue === queue);
    const only = counts.length === 1 ? counts[0] : undefined;
    const running = sum(only ? counts : all.filter((count) => count.queue === queue), "running");
    return {
      isBad: false,
      why: words`${only ? nameOf(only) : words`Queue ${named(queue)}`} is behind. ${waitingText(counts, now)}, and ${running.toLocaleString("en")} ${running === 1 ? "runs" : "run"}.`,
      remedy: words`Add workers, or raise their concurrency or the limit of the queue. ${lookAt({ status: "running", queue, name: only?.name })}.`,
    };
  };
  return {
    finding: {
      level: "hint",
      check: "backlog",
      fact: `Jobs have been due for up to ${lengthText(longestMs(late, now) ?? 0)}: ${namesText(late)}.`,
      remedy:
        "Add workers, or raise their concurrency, or the limit of the queue if it has one. What occupies them: drizzle-queue jobs --status running",
    },
    cases: queuesOf(late).map(caseOf),
  };
}

const overdueSchedules = (overdue: readonly StoredSchedule[], { now }: Work): Stuck => ({
  finding: {
    level: "warning",
    check: "schedules",
    fact: `Schedules were due, and no job was enqueued for them: ${listText(overdue.map(({ name }) => name))}.`,
    remedy: "Start a scheduler. If they are no longer in the code, delete their rows.",
  },
  cases: overdue.map(({ name, nextDueAt }) => ({
    isBad: true,
    why: words`Schedule ${named(name)} was due ${distanceText(nextDueAt ?? now, now)}, and nothing was enqueued.`,
    remedy: words`Start a scheduler, or delete the row if it is no longer in the code: ${{ kind: "schedules", text: "schedules" }}.`,
  })),
});

/**
 * Finds the queues and names that have unfinished jobs and no known worker.
 *
 * If jobs of a name are running, some worker serves it, even if it is not listed: a worker behind a
 * pooler has no row.
 */
export function unservedJobs(
  counts: readonly JobCounts[],
  workers: readonly StoredWorker[],
): readonly JobCounts[] {
  const alive = workers.filter(({ isAlive }) => isAlive);
  const isServed = ({ queue, name, isPaused }: JobCounts): boolean =>
    alive.some(({ queues, names }) => names.includes(name) && (isPaused || queues.includes(queue)));
  return counts.filter(
    (count) =>
      count.due + count.scheduled + count.blocked + count.lost > 0 &&
      count.running === 0 &&
      !isServed(count),
  );
}
