/** The CLI and dashboard messages for each result of an operation on jobs, such as cancel. */

import type { RescheduleResult } from "../../admin/change/reschedule.js";
import type { CancelResult, RunNowResult, SkipResult } from "../../admin/change/sql.js";
import type { UpdateResult } from "../../admin/change/update-job.js";
import type { DeleteResult } from "../../admin/delete/delete-sql.js";
import type { RequeueResult } from "../../admin/requeue/sql.js";

export interface ResultMessage {
  /** The message shown after a single job's id, such as "will not run". */
  readonly text: string;
  /** The message shown after a job count, such as "requeued". */
  readonly summary: string;
  /** Why a preview leaves the job alone, without advice. @default `summary` */
  readonly label?: string;
  /** Shown instead of `summary` if the operator forced the change, for example with `--force`. */
  readonly summaryIfForced?: string;
  /** True if the operation did not have the requested effect on the job. */
  readonly isFailure?: boolean;
  /** A suggested next step for CLI users. */
  readonly advice?: string;
}

export type ResultMessages<A extends string> = Readonly<Record<A, ResultMessage>>;

const busy: ResultMessage = {
  label: "locked by another transaction",
  text: "not changed: locked by another transaction; try again",
  summary: "locked by another transaction: try again",
  isFailure: true,
};
const missing: ResultMessage = {
  label: "job not found",
  text: "job not found",
  summary: "not found",
  isFailure: true,
};
const ended: ResultMessage = {
  text: "not changed: already finished",
  summary: "already finished",
  isFailure: true,
};
const started = refusal("changed", "already started");

function refusal(verb: string, label: string, advice = ""): ResultMessage {
  const text = `not ${verb}: ${label}${advice && `; ${advice}`}`;
  return { label, text, summary: text, isFailure: true };
}

/** Any operation of a plan can have this result. */
export const MOVED_ON_MESSAGE: ResultMessage = {
  text: "left alone: changed since it was selected",
  summary: "left alone: changed since the page was loaded",
  advice: "they have run, finished or been postponed meanwhile. Look at them before you try again.",
};

export const CANCEL_MESSAGES: ResultMessages<CancelResult> = {
  cancelled: { text: "will not run", summary: "cancelled" },
  requested: {
    text: "still running; its handler is being signalled to stop",
    summary: "being cancelled: waiting for the handler to stop",
  },
  ended,
  busy,
  missing,
};

export const DELETE_MESSAGES: ResultMessages<DeleteResult> = {
  deleted: { text: "with its steps, output and result", summary: "deleted" },
  unfinished: refusal("deleted", "queued or running", "cancel it first"),
  blocks_key: refusal("deleted", "blocks its ordering key", "skip it first"),
  awaited: refusal("deleted", "its parent still needs it", "wait, or delete the parent first"),
  follow_up_pending: refusal("deleted", "a worker must first enqueue its whenCancelled follow-up"),
  busy,
  missing,
};

export const REQUEUE_MESSAGES: ResultMessages<RequeueResult> = {
  requeued: { text: "will start when it is due and a worker is free", summary: "requeued" },
  open: { text: "nothing to do: already queued or running", summary: "already queued or running" },
  done: {
    label: "already done",
    text: "not changed: already done; enqueue a new job instead",
    summary: "already done: enqueue a new job instead",
    isFailure: true,
  },
  handled: {
    label: "its parent no longer needs it",
    text: "skipped: its parent no longer needs it",
    summary:
      "skipped: the parent has moved on or finished, so a rerun could duplicate a side effect. Open the job to review it",
    summaryIfForced: "requeued, although the parent has moved on or finished",
    advice:
      "skipped, because a rerun could duplicate a side effect, such as charging a customer who was already invoiced. To requeue them anyway, pass their ids or --force.",
  },
  gave_up: {
    label: "it has expired, or its work may have been undone",
    text: "skipped: it has expired, or its work may have been undone",
    summary: "skipped: expired, or possibly undone by later steps or a follow-up",
    summaryIfForced: "requeued despite the warning",
    advice:
      "skipped, because they would run too late, or as if nothing had been undone. To requeue them anyway, pass their ids or --force. Use an id with --from-start to repeat undone steps.",
  },
  replaced: {
    ...refusal("changed", "replaced when its parent restarted"),
    summary: "not changed: replaced when the parent restarted",
  },
  keys_taken: {
    ...refusal("changed", "child jobs have completed under a key, and would not run again"),
    summaryIfForced:
      "requeued; children that completed under an idempotency key will not run again",
    advice:
      "the rerun would reuse the old results of these children. If their work was undone, enqueue a new job whose children use different keys. " +
      "If the results are still valid, and the job gives them the same payloads as before or other keys, add --reuse-results.",
  },
  no_such_step: {
    ...refusal("changed", "no step with this name"),
    advice: '"drizzle-queue job <id>" lists the recorded steps of a job.',
  },
  outdated: refusal("changed", "a later job with the same key has newer data"),
  unknown: {
    label: "a failed child is gone",
    text: "not changed: a related job may have been pruned or deleted",
    summary: "not changed: a failed child is gone. Open the job to review it",
    summaryIfForced: "requeued without the failed children that are gone",
    isFailure: true,
  },
  busy: {
    ...busy,
    text: "not changed: a required row is locked, or its parent is running; try again",
  },
  missing,
};

export const RUN_NOW_MESSAGES: ResultMessages<RunNowResult> = {
  due: { text: "will start when a worker has a free slot", summary: "due now" },
  blocked: {
    text: "due, but waiting for an earlier job with the same ordering key",
    summary: "due now, but waiting for an earlier job with the same ordering key",
  },
  waits: {
    text: "will be replayed, and continues only if its wait was removed from the code",
    summary:
      "waiting for a message or child jobs: will continue only if that wait was removed from the code",
  },
  running: { text: "nothing to do: already running", summary: "already running" },
  ended: { ...ended, text: "not changed: already finished; see drizzle-queue requeue" },
  busy,
  missing,
};

export const UPDATE_MESSAGES: ResultMessages<UpdateResult> = {
  updated: { text: "changed, and due at the same time", summary: "updated" },
  started: {
    ...started,
    advice:
      'to correct its payload, cancel the job and use "drizzle-queue requeue --payload". Check "cancel --dry-run" first: a whenCancelled follow-up may undo its work.',
  },
  ended,
  busy,
  missing,
};

export const RESCHEDULE_MESSAGES: ResultMessages<RescheduleResult> = {
  rescheduled: { text: "due at the new time", summary: "rescheduled" },
  started: {
    ...started,
    advice: 'to end a retry backoff, snooze or sleep, use "drizzle-queue run-now".',
  },
  ended,
  busy,
  missing,
};

export const SKIP_MESSAGES: ResultMessages<SkipResult> = {
  skipped: {
    text: "stays failed; its ordering key is unblocked",
    summary: "skipped: the ordering key is unblocked",
  },
  not_holding: {
    label: "not a failed job that blocks its ordering key",
    text: "nothing to do: not a failed job that blocks its ordering key",
    summary: "not changed: not blocking an ordering key",
  },
  busy,
  missing,
};

/**
 * The result messages of all admin operations, by result code. Merging them is safe because
 * operations that share a code use the same `summary` for it.
 */
export const ALL_RESULT_MESSAGES: ResultMessages<string> = {
  ...DELETE_MESSAGES,
  ...CANCEL_MESSAGES,
  ...REQUEUE_MESSAGES,
  ...UPDATE_MESSAGES,
  ...RESCHEDULE_MESSAGES,
  ...RUN_NOW_MESSAGES,
  ...SKIP_MESSAGES,
  moved_on: MOVED_ON_MESSAGE,
};
