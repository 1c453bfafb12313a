/** Words incidents, once for all views. An advice holds no command, path or flag. */

import {
  formatDuration,
  formatExactDuration,
  formatRelativeTime,
  isNeverDue,
  richText,
  type TextSegment,
} from "../../feature-admin/format.js";
import type { HeldUpKey } from "../../features/ordering/admin.js";
import { addCounts, type Count, describeCount } from "../counts/count.js";
import {
  applyByCause,
  type ByCause,
  earliestDueAt,
  type Incident,
  type JobSet,
  type Subject,
} from "./incident.js";

type Text = readonly TextSegment[];

interface Wording {
  readonly fact: Text;
  /** Ends with the sentence that introduces the incident's actions. */
  readonly advice: string;
  /** How the health route can be told that this is intended. */
  readonly ifIntended?: string;
}

const named = (text = ""): TextSegment => ({ kind: "name", text });
const job = ({ id, name }: { id: number; name: string }): TextSegment => ({
  kind: "job",
  id,
  name,
});
const ago = (at: Date, now: Date): string => `${formatDuration(Number(now) - Number(at))} ago`;

const subject = ({ queue, name }: Subject): Text =>
  name === undefined
    ? richText`Queue ${named(queue)}`
    : queue === undefined
      ? richText`Job name ${named(name)}`
      : richText`${named(name)} in ${named(queue)}`;

const noun = ({ jobs, isAtLeast }: Count): string => (jobs === 1 && !isAtLeast ? "job" : "jobs");
const total = (sets: readonly JobSet[]): Count => addCounts(sets.map(({ count }) => count));
const countJobs = ({ jobs }: Incident): string =>
  `${describeCount(total(jobs))} ${noun(total(jobs))}`;

/** Returns " 37 jobs are waiting, the oldest for 7 min.", or nothing if no job was counted. */
function waiting(incident: Incident, now: Date): string {
  if (incident.jobs.length === 0) return "";
  const oldest = earliestDueAt(incident.jobs);
  const age = oldest ? `, the oldest for ${formatDuration(Number(now) - Number(oldest))}` : "";
  const verb = noun(total(incident.jobs)) === "job" ? "is" : "are";
  return ` ${countJobs(incident).replace(/^a/, "A")} ${verb} waiting${age}.`;
}

/** Names one of an incident's sets of jobs: "the 20 due jobs in mails". */
export function describeJobSet({ filter, count }: JobSet, incident: Incident): string {
  const { status, phase, retrying, queue, name } = filter;
  if (incident.jobs.length === 1 && incident.cause !== "failing") return "jobs";
  const state = retrying ? "retrying" : (phase ?? status);
  const of = incident.name === undefined && name !== undefined ? ` named ${name}` : "";
  const where = incident.queue === undefined && queue !== undefined ? ` in ${queue}` : "";
  return `${describeCount(count)} ${state} ${noun(count)}${of}${where}`;
}

export const adviseOnMissingWorker = (queue: string, hasHandler: boolean): string =>
  hasHandler
    ? `A running worker has the handler, but serves other queues. Add "${queue}" to a worker's queues option.`
    : "Run a worker or drain that has the handler. If the job was moved or renamed, add the old queue to its queues option, or the old name to the job's earlierNames.";

const hasWaited = (late: Incident<"late" | "hung" | "cut_off">, now: Date, why = ""): Text =>
  richText`A ${named(late.name)} job in queue ${named(late.queue)} has waited ${formatDuration(late.waitedMs)} for a worker${why}.${waiting(late, now)}`;

/** A shorter delay is over before anyone has read of it. */
export const isDelayed = (dueAt: Date, now: Date): boolean => Number(dueAt) - Number(now) > 2_000;

export const hasErrored = ({ status, attempts, lastError }: HeldUpKey["head"]): boolean =>
  status === "queued" && attempts > 0 && lastError !== null;

function describeHead({ head }: HeldUpKey, now: Date): string {
  const { lostAt, status, startedAt, availableAt, lastError } = head;
  if (lostAt !== undefined) return `lost its worker ${ago(lostAt, now)}`;
  if (status === "running")
    return `has been running for ${formatDuration(Number(now) - Number(startedAt ?? now))}`;
  if (isNeverDue(availableAt)) return "is waiting in a step";
  const due = `is due ${isDelayed(availableAt, now) ? formatRelativeTime(availableAt, now) : "now"}`;
  return hasErrored(head) ? `errored (${lastError}) and ${due}` : due;
}

/** One reading cannot tell where a backlog is heading, and a resumed pause leaves no trace. */
const ADVICE_IF_BEHIND =
  "After a pause, a throttle or an outage, the backlog may only need time. If it does not shrink, add workers or raise their concurrency.";

const ADVICE_IF_UNFINISHED = {
  running: "It is running. If its handler hangs, give the job a timeout.",
  paused: "Its queue is paused. Resume the queue to start it.",
  name_paused: "Its name is paused. Resume the name to start it.",
  snoozed: "Check why its handler keeps snoozing it.",
  queued: "Check what it waits for.",
} as const;

const WORDINGS: ByCause<Wording> = {
  unserved: (incident, now) =>
    incident.queue === undefined
      ? {
          fact: richText`No workers are running.${waiting(incident, now)}`,
          advice: "Start a worker. Drains and workers behind a pooler are not visible.",
        }
      : {
          fact: richText`No worker serves ${subject(incident)}.${waiting(incident, now)}`,
          advice: adviseOnMissingWorker(incident.queue, incident.hasHandler),
        },
  paused: (incident, now) => ({
    fact: richText`${subject(incident)} was paused ${ago(incident.since, now)}.${waiting(incident, now)}`,
    advice: `Resume the ${incident.queue === undefined ? "name" : "queue"} to start its jobs.`,
    ifIntended: "If that is intended, raise pausedAfter.",
  }),
  held: (incident, now) => {
    const { queue, limitKey, until } = incident;
    const target = limitKey === null ? "Queue " : richText`Limit key ${named(limitKey)} in `;
    return {
      fact: richText`${target}${named(queue)} is throttled until ${until}.${waiting(incident, now)}`,
      advice: "They start when the throttle ends, or once you clear it.",
    };
  },
  limited: (incident, now) => {
    const { limit } = incident;
    const whose =
      limit.limitKey === null
        ? "at its limit"
        : richText`its oldest job waits for the limit of key ${named(limit.limitKey)}`;
    const amount =
      "running" in limit
        ? `${limit.running.max} at once`
        : `${limit.starts.max} starts per ${formatExactDuration(limit.starts.perMs)}`;
    return {
      fact: richText`${subject(incident)} is behind, and ${whose}: ${amount}.${waiting(incident, now)}`,
      advice: "More workers do not help with that. If the jobs may run faster, raise the limit.",
    };
  },
  due: (incident, now) => ({
    fact: richText`${subject(incident)} is behind.${waiting(incident, now)}`,
    advice: ADVICE_IF_BEHIND,
  }),
  lost: (incident, now) => ({
    fact: richText`${countJobs(incident)} ${subject(incident)} lost ${total(incident.jobs).jobs === 1 ? "its" : "their"} worker ${ago(incident.since, now)}.`,
    advice: "Either no other worker has a free slot, or these jobs crash their workers.",
  }),
  unreadable: (incident) => ({
    fact: richText`No worker can read the payload of ${countJobs(incident)} ${subject(incident)}.`,
    advice:
      "Deploy a worker whose schema accepts them, or they will fail after a day. Follow-ups run with a null payload within an hour.",
  }),
  blocked: (incident, now) => {
    const { key, actions } = incident;
    return {
      fact: richText`Key ${named(key.orderingKey)} in ${named(key.queue)} waits for ${job(incident)}, which ${describeHead(key, now)}.${waiting(incident, now)}`,
      advice: `They will continue when it finishes.${actions.length > 0 ? " Run it now to skip the delay." : ""}`,
    };
  },
  key_held: (incident, now) => {
    const { queue, key } = incident;
    const error = key?.head.lastError ? ` (${key.head.lastError})` : "";
    const blocked = key ? richText`key ${named(key.orderingKey)}` : "its ordering key";
    return {
      fact: richText`${job(incident)} has failed${error} and blocks ${blocked} in ${named(queue)}.${waiting(incident, now)}`,
      advice: "Fix the cause and requeue it, or skip it to unblock the other jobs.",
    };
  },
  late: (incident, now) => {
    const fact = hasWaited(incident, now, incident.isLimited ? " or the queue's limit" : "");
    if (incident.isLimited)
      return {
        fact,
        advice: "Check that a worker is running, and that the limit is high enough.",
        ifIntended:
          "If the limit is meant to keep its jobs from finishing for this long, set lateAfterByQueue.",
      };
    const { sinceDoneMs } = incident;
    const advice = sinceDoneMs
      ? `A job of its name last finished about ${formatDuration(sinceDoneMs)} ago. Check that a worker or drain is still running. ${ADVICE_IF_BEHIND}`
      : "Check that a worker or drain is running, serves this job and has a free slot. If it is meant to run this rarely, raise lateAfter.";
    return { fact, advice };
  },
  hung: (incident, now) => ({
    fact: hasWaited(incident, now),
    advice: `A job of this queue has been running for ${formatDuration(incident.runningMs)}, so its slots may be stuck. Give such jobs a timeout, or add slots.`,
  }),
  cut_off: (incident, now) => ({
    fact: hasWaited(incident, now),
    advice:
      "Drains keep running out of time for it. Raise maxDuration, split it into steps, or give its queue its own slots.",
  }),
  unfinished: (incident) => ({
    fact: richText`${job(incident)} in queue ${named(incident.queue)} ${incident.state === "snoozed" ? "has snoozed, and " : ""}is still unfinished after ${formatDuration(incident.ageMs)}.`,
    advice: ADVICE_IF_UNFINISHED[incident.state],
  }),
  failing: ({ queue, name, attempts, error }) => ({
    fact: richText`The last ${attempts.toLocaleString("en")} attempts of ${named(name)} in queue ${named(queue)} have all failed${error === undefined ? "" : ` (latest error: ${error})`}.`,
    advice: "Look for a cause that all of them share, such as a revoked key.",
    ifIntended:
      "If its jobs are meant to fail, filter out the name: see docs/guide/monitoring.md#ignore-a-job-that-is-meant-to-fail in drizzle-queue.",
  }),
  crashing: (incident, now) => ({
    fact: richText`Workers keep dying while they run ${named(incident.name)} in queue ${named(incident.queue)}.${waiting(incident, now)}`,
    advice:
      "Check their exit codes and memory. On a drain, check the platform's timeout, and that the handler obeys its signal.",
  }),
  schedule_failed: (incident) => ({
    fact: richText`${job(incident)}, the latest of schedule ${named(incident.schedule)}, has failed.`,
    advice: "Fix the cause and requeue it, or delete it to go on without it.",
  }),
  schedule_overdue: ({ schedule, overdueMs, state }) => ({
    fact: richText`Schedule ${named(schedule)} was due ${formatDuration(overdueMs)} ago, but no job was enqueued.${state === "passed_over" ? " Other schedules have run since." : ""}`,
    advice:
      "If it should run, start the worker, drain or scheduler that has it, or look for schedule.errored in its log. If it was removed from the code, pause it.",
  }),
  user_schedule: ({ name, overdueMs, hasError }) =>
    hasError
      ? {
          fact: richText`A user schedule of ${named(name)} is failing to enqueue.`,
          advice: "Fix the cause of its error. If you have removed the job, remove its schedules.",
        }
      : {
          fact: richText`A user schedule of ${named(name)} was due ${formatDuration(overdueMs)} ago, but no job was enqueued.`,
          advice:
            "Run a worker or drain for the job, with the grants of the worker role and without userSchedules: false. If you have removed the job, remove its schedules.",
        },
  hidden: ({ tables }) => ({
    fact: [`Problems may be missing: the database role cannot read all of ${tables.join(", ")}.`],
    advice: "Use a role with the grants of the viewer role, and policies that show it every row.",
  }),
};

export const describeIncident = (incident: Incident, now: Date): Wording =>
  applyByCause(WORDINGS, incident, now);
