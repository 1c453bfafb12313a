/** Words the explanation of a job's state, for `explainJob`, the `job` command and the dashboard. */

import {
  formatExactDuration,
  isNeverDue,
  jobIds,
  richText,
  type TextSegment,
} from "../../feature-admin/format.js";
import { MAX_COUNTED_JOBS_AHEAD } from "../../features/limits/state-sql.js";
import {
  describeWait,
  NO_STEPS,
  type StoredStep,
  type StoredSteps,
} from "../../features/steps/admin.js";
import { describeUnreadablePayload } from "../../features/unreadable/admin.js";
import type { WaitsFor } from "../../row/types.js";
import { toPlainText } from "../alarms/terminal-text.js";
import { findWaitCauses, type WaitCause } from "../alarms/wait-cause.js";
import type { JobDiagnostics } from "./diagnostics-sql.js";
import { isServed } from "./worker-coverage.js";

/**
 * Why a job is running, waiting or finished:
 *
 * - `running`: a worker has leased the job, and is running it or has prefetched it.
 * - `cancelling`: cancellation was requested while the job was running.
 * - `lost`: the job's worker stopped renewing the lease.
 * - `suspect`: the lease has expired at least twice, so the job may be crashing its workers.
 * - `blocked`: an earlier job with the same ordering key must finish first.
 * - `key_held`: a failed job blocks this job's ordering key.
 * - `holds_key`: the job has failed and blocks its ordering key.
 * - `paused`: the queue or the job's name is paused.
 * - `scheduled`: the job is not due yet.
 * - `waits`: a step is sleeping, or waiting for a message or child jobs.
 * - `unserved`: no registered worker serves the job.
 * - `unreadable`: workers could not parse the payload, so the job is waiting for one that can.
 * - `limited`: the queue or limit key has reached its limit.
 * - `held`: the queue or limit key is throttled.
 * - `due`: the job will start when a worker has a free slot.
 * - `deadline`: the job has a `startWithin` or `finishWithin` deadline, or has missed it.
 * - `awaited`: a parent job is or was waiting for this job.
 * - `handled`, `gave_up`, `replaced`: the job has finished, and `requeueMany` would return this
 *   result. `replaced` also stands for `outdated`.
 * - `done`, `failed`, `cancelled`: the job has finished in this state.
 */
export type JobReasonCode =
  | "running"
  | "cancelling"
  | "lost"
  | "suspect"
  | "blocked"
  | "key_held"
  | "holds_key"
  | "paused"
  | "scheduled"
  | "waits"
  | "unserved"
  | "unreadable"
  | "limited"
  | "held"
  | "due"
  | "deadline"
  | "awaited"
  | "handled"
  | "gave_up"
  | "replaced"
  | "done"
  | "failed"
  | "cancelled";

/** One reason why a job is running, waiting or finished. */
export interface JobReason {
  readonly reason: JobReasonCode;
  /** A human-readable explanation, including ids and times. */
  readonly text: string;
}

/** A {@link JobReason} whose times and job ids a view can still format. */
export interface Explanation {
  readonly reason: JobReasonCode;
  readonly text: readonly TextSegment[];
}

export interface JobEvidence extends JobDiagnostics {
  /** The job's steps, or only the open ones, and its parent job. */
  readonly waits: StoredSteps;
}

/** Words an explanation as plain text, with its times in UTC. */
export const toJobReason = ({ reason, text }: Explanation, now: Date): JobReason => ({
  reason,
  text: toPlainText(text, now),
});

/**
 * Returns all reasons why a job is running, waiting or finished, most important first.
 *
 * @param requeueWarnings The reasons why the job should not be requeued.
 */
export function explainJob(
  evidence: JobEvidence,
  requeueWarnings: readonly JobReason[] = [],
): readonly Explanation[] {
  const { job, now } = evidence;
  if (job.finishedAt !== null)
    return [
      explainFinished(evidence, job.finishedAt, requeueWarnings.length === 0),
      ...requeueWarnings.map(({ reason, text }) => ({ reason, text: [text] })),
      ...explainBlocksOtherJobs(evidence),
    ];
  const isLeased = job.leaseUntil !== null && job.leaseUntil > now;
  return [
    ...(isLeased ? explainRunning(evidence, job.leaseUntil) : explainNotRunning(evidence)),
    ...explainDeadlines(evidence, false),
    ...explainParentJob(evidence),
  ];
}

/** Returns the main reason why a queued job is waiting. Needs no detailed diagnostics. */
export function summarizeWait(diagnostics: JobDiagnostics): readonly TextSegment[] | undefined {
  const { job, workers, hasRunLately } = diagnostics;
  if (job.status !== "queued") return undefined;
  // A line in a list has no room to explain workers that do not register.
  const assumed = hasRunLately ? [{ queues: [job.queue], names: [job.name] }] : workers;
  const reasons = explainNotRunning({ ...diagnostics, workers: assumed, waits: NO_STEPS });
  const main = reasons.find(({ reason }) => reason !== "suspect");
  if (main?.reason === "due") return ["Waiting for a free worker slot."];
  return main?.reason === "scheduled" ? summarizeDelay(job, main) : main?.text;
}

function summarizeDelay(
  { waitsFor, attempts }: JobDiagnostics["job"],
  { text }: Explanation,
): readonly TextSegment[] | undefined {
  // A list has columns for the attempt and its due time, and needs the room for the error.
  if (waitsFor === null ? attempts > 0 : waitsFor === "retry") return undefined;
  // The due time of such a job is only its timeout.
  const isTimeout = waitsFor === "message" || waitsFor === "children";
  return isTimeout ? [`Waiting for ${WAIT_REASON_LABELS[waitsFor]}.`] : text;
}

function explainNotRunning(evidence: JobEvidence): readonly Explanation[] {
  const { job, now, pausedAt, namePausedAt, workers, limit, key } = evidence;
  const causes = findWaitCauses({
    now,
    dueAt: job.availableAt,
    pausedAt,
    namePausedAt,
    isServed: isServed(workers, job),
    limits: [limit, key].filter((usage) => usage !== null),
  });
  const explainCauses = (...codes: readonly JobReasonCode[]): readonly Explanation[] =>
    causes
      .filter(({ reason }) => codes.includes(reason))
      .map((cause) => ({ reason: cause.reason, text: describeCause(cause, evidence) }));
  const waits = getWaitingSteps(evidence).map(
    (step): Explanation => ({ reason: "waits", text: describeWait(step) }),
  );
  const found = [
    ...explainDeadlines(evidence, true),
    explainExpiredLease(evidence),
    explainRepeatedCrashes(evidence),
    explainBlocked(evidence),
    ...explainCauses("paused"),
    ...(waits.length > 0 ? waits : [explainNotYetDue(evidence)]),
    ...explainCauses("unserved"),
    explainBadPayload(evidence),
    ...addJobsAhead(explainCauses("held", "limited"), evidence),
    explainMissingKeyLimit(evidence),
  ].filter((reason) => reason !== undefined);
  const canStart = found.every(({ reason }) => reason === "lost" || reason === "suspect");
  return [...found, ...(canStart ? explainCauses("due") : [])];
}

function describeCause(cause: WaitCause, evidence: JobEvidence): readonly TextSegment[] {
  const { job, hasRunLately } = evidence;
  const queue = `Queue "${job.queue}"`;
  switch (cause.reason) {
    case "paused":
      return describePause(cause, job);
    case "unserved":
      return hasRunLately
        ? richText`No worker is registered for it, but such a job has just run. Its worker has either stopped since, or is a drain or behind a pooler, and so does not register.`
        : richText`No running worker serves "${job.name}" in queue "${job.queue}". (Drains and workers behind a pooler are not visible.)`;
    case "due": {
      const ahead = formatJobsAhead(evidence);
      const others = ahead ? `due jobs ${ahead}` : `it is next ${formatScope(evidence)}`;
      return richText`Due since ${job.availableAt}. It will start when a worker has a free slot; ${others}.`;
    }
    case "held":
    case "limited": {
      const subject = cause.limitKey === null ? queue : `Limit key "${cause.limitKey}"`;
      return cause.reason === "held"
        ? richText`${subject} is throttled until ${cause.until}.`
        : richText`${subject} ${describeLimit(cause)}`;
    }
  }
}

const describePause = (
  { isOfName, since }: WaitCause & { reason: "paused" },
  job: JobEvidence["job"],
): readonly TextSegment[] =>
  isOfName
    ? richText`Job name "${job.name}" has been paused since ${since}. Resume it in the dashboard, or with resume-jobs.`
    : richText`Queue "${job.queue}" has been paused since ${since}.`;

function describeLimit(cause: WaitCause & { reason: "limited" }): readonly TextSegment[] {
  const isKey = cause.limitKey !== null;
  if ("starts" in cause) {
    const { max, usedLately, perMs, nextStartAt } = cause.starts;
    const next = nextStartAt ? richText` The next job can start at ${nextStartAt}.` : "";
    return richText`${usedLately < max ? "is near" : "has reached"} its ${isKey ? "rate " : ""}limit: ${max} starts per ${formatExactDuration(perMs)}.${next}`;
  }
  const { max, used, ids = [] } = cause.running;
  const reached = `has reached its ${isKey ? "concurrency " : ""}limit:`;
  if (used < max) return richText`${reached} ${max} at once.`;
  const listed = richText` (ids: ${jobIds(...ids)}${used > ids.length ? ", …" : ""})`;
  return richText`${reached} ${used} of ${max} jobs running${isKey ? listed : ""}.`;
}

/**
 * Adds a due job's place in line to the last limit that delays it. A `due` reason would tell scripts
 * that the job can start.
 */
function addJobsAhead(
  limits: readonly Explanation[],
  evidence: JobEvidence,
): readonly Explanation[] {
  const { job, now } = evidence;
  const isInLine = job.status === "queued" && !job.isBlocked && job.availableAt <= now;
  const ahead = isInLine && formatJobsAhead(evidence);
  const last = limits.at(-1);
  if (!ahead || last === undefined) return limits;
  return limits.with(-1, { ...last, text: richText`${last.text} Due jobs ${ahead}.` });
}

const formatScope = ({ key }: JobEvidence): string =>
  key === null ? "for its queue" : "for its limit key";

/** False if no job is ahead. */
function formatJobsAhead(evidence: JobEvidence): string | false {
  const { ahead } = evidence.key ?? evidence;
  const isAtLeast = ahead >= MAX_COUNTED_JOBS_AHEAD || evidence.mayBeOvertaken === true;
  const count = `${isAtLeast ? "at least " : ""}${ahead.toLocaleString("en")}`;
  return ahead > 0 && `ahead of it ${formatScope(evidence)}: ${count}`;
}

function explainDeadlines(
  { startBy, finishBy, now }: JobEvidence,
  isMissed: boolean,
): readonly Explanation[] {
  return Object.entries({ start: startBy, finish: finishBy }).flatMap(([verb, at]) => {
    if (at === null || at <= now !== isMissed) return [];
    const deadline = richText`its ${verb}Within deadline of ${at}`;
    const text = isMissed
      ? richText`Missed ${deadline}. A worker will mark it as failed without running it.`
      : richText`Will fail unless it ${verb === "start" ? "starts" : "finishes"} by ${deadline}.`;
    return { reason: "deadline", text };
  });
}

function explainParentJob({ waits: { parent } }: JobEvidence): readonly Explanation[] {
  if (parent === null) return [];
  const isUnfinished = parent.status === "queued" || parent.status === "running";
  const name = richText`Job ${jobIds(parent.id)} ("${parent.name}")`;
  if (isUnfinished && parent.isWaiting)
    return [{ reason: "awaited", text: richText`${name} is waiting for it.` }];
  const state = isUnfinished ? "is no longer waiting for it" : `is now ${parent.status}`;
  return [{ reason: "awaited", text: richText`${name} enqueued it and ${state}.` }];
}

export const explainDone = (at: Date): Explanation => ({
  reason: "done",
  text: richText`Completed at ${at}.`,
});

function explainFinished(
  { job, errorStep }: JobEvidence,
  at: Date,
  suggestRequeue: boolean,
): Explanation {
  if (job.status === "done") return explainDone(at);
  if (job.status === "cancelled") {
    const advice = suggestRequeue ? " Requeue it to run it again." : "";
    return { reason: "cancelled", text: richText`Cancelled at ${at}.${advice}` };
  }
  const outcome = job.attempts >= job.maxAttempts ? "was the last" : "failed permanently";
  const why = `attempt ${job.attempts} of ${job.maxAttempts} ${outcome}`;
  const where = errorStep === null ? "" : ` in step "${errorStep}"`;
  const advice = suggestRequeue ? " Requeue it to run it again with its attempts reset." : "";
  return { reason: "failed", text: richText`Failed${where} at ${at}: ${why}.${advice}` };
}

function explainRunning({ job }: JobEvidence, until: Date): readonly Explanation[] {
  if (job.lockedBy === null) {
    const text = richText`Its worker was lost and no attempts remain. Another worker is about to mark it as failed.`;
    return [{ reason: "running", text }];
  }
  const text = richText`Worker ${job.lockedBy} has claimed it. The lease expires at ${until} unless the worker renews it.`;
  const running: Explanation = { reason: "running", text };
  if (job.cancelRequestedAt === null) return [running];
  const cancelText = richText`Cancellation was requested at ${job.cancelRequestedAt} and takes effect when the handler stops.`;
  return [running, { reason: "cancelling", text: cancelText }];
}

function explainExpiredLease({ job }: JobEvidence): Explanation | undefined {
  if (job.leaseUntil === null) return undefined;
  const text = richText`Worker ${String(job.lockedBy)} stopped renewing the lease, which expired at ${job.leaseUntil}. The next worker to check for expired leases will recover the job.`;
  return { reason: "lost", text };
}

function explainRepeatedCrashes({ job }: JobEvidence): Explanation | undefined {
  if (job.expiredLeases < 2) return undefined;
  const text = richText`Its lease has expired ${job.expiredLeases} times, so it may be crashing its workers. Workers start such jobs two seconds apart, and run them one at a time when few attempts remain.`;
  return { reason: "suspect", text };
}

function explainBlocksOtherJobs({ job, blockingJobId }: JobEvidence): readonly Explanation[] {
  if (blockingJobId !== job.id) return [];
  const text = richText`It blocks its ordering key: no other job with that key starts until this one is requeued, cancelled or skipped.`;
  return [{ reason: "holds_key", text }];
}

function explainBlocked({ job, head, blockingJobId }: JobEvidence): Explanation | undefined {
  if (blockingJobId !== null) {
    const text = richText`Job ${jobIds(blockingJobId)} has failed and blocks its ordering key. Requeue, cancel or skip that job.`;
    return { reason: "key_held", text };
  }
  if (!job.isBlocked) return undefined;
  const text =
    head === null
      ? richText`No earlier job with the same ordering key remains. A worker is about to unblock it.`
      : richText`Waiting for job ${jobIds(head.id)}, which has the same ordering key and is ${head.status}.`;
  return { reason: "blocked", text };
}

function explainNotYetDue({ job, errorStep, now }: JobEvidence): Explanation | undefined {
  if (job.availableAt <= now) return undefined;
  const { waitsFor, attempts, maxAttempts } = job;
  const where = errorStep === null ? "" : `, after an error in step "${errorStep}"`;
  const retry = `attempt ${attempts + 1} of ${maxAttempts}${where}`;
  // Workers on version 0.2.0 do not set `waitsFor`. If it is missing and the job has already been
  // attempted, assume that it is waiting for a retry.
  const isRetry = attempts > 0 && (waitsFor ?? "retry") === "retry";
  const label = waitsFor === null ? "its scheduled time" : WAIT_REASON_LABELS[waitsFor];
  const what = isRetry ? retry : label;
  return { reason: "scheduled", text: richText`Waiting for ${what}: ${job.availableAt}.` };
}

function explainMissingKeyLimit({ job, key, now }: JobEvidence): Explanation | undefined {
  if (key === null || key.running || job.availableAt > now) return undefined;
  const text = richText`It has a limit key, but no worker has registered a per-key limit for queue "${job.queue}". Start a worker whose createQueue() defines one.`;
  return { reason: "unserved", text };
}

function explainBadPayload({ job, unreadable }: JobEvidence): Explanation | undefined {
  if (unreadable === null || job.status !== "queued") return undefined;
  return { reason: "unreadable", text: describeUnreadablePayload(unreadable, job.lastError) };
}

/** Phrases that complete "Waiting for …". */
export const WAIT_REASON_LABELS: Readonly<Record<WaitsFor, string>> = {
  retry: "a retry",
  snooze: "the end of a snooze",
  sleep: "the end of a sleep",
  message: "a message",
  children: "its children",
};

/**
 * Returns the steps that a job is suspended on. Empty if its next run does not depend on them,
 * because the job is already due or is waiting for a retry.
 */
function getWaitingSteps({ job, waits, now }: JobEvidence): readonly StoredStep[] {
  const open = waits.steps.filter(({ endedAt }) => endedAt === null);
  const dueTimes = open.flatMap(({ dueAt }) => (dueAt === null ? [] : [Number(dueAt)]));
  const isWaiting =
    dueTimes.length === 0
      ? isNeverDue(job.availableAt)
      : job.availableAt > now && Number(job.availableAt) === Math.min(...dueTimes);
  return isWaiting ? open : [];
}
