/** What each answer of a change means, in the words of the command line and the dashboard. */

import type { RequeueAnswer } from "../requeue/sql.js";
import type { CancelAnswer, RunNowAnswer, SkipAnswer } from "../sql/change-jobs.js";

/** What an answer to a change means to an operator. */
export interface Meaning {
  /** Follows the id of a job: "it will not run". */
  readonly text: string;
  /** Follows a number of jobs: "queued again". */
  readonly counted: string;
  /** The same for jobs that were changed although this answer spoke against it. */
  readonly despite?: string;
  /** Whether the job was not changed as the operator wanted. */
  readonly isWrong?: boolean;
  /** What the operator can do at the command line. */
  readonly advice?: string;
}

/** The meaning of each answer of a change. */
export type Meanings<A extends string> = Readonly<Record<A, Meaning>>;

const busy: Meaning = {
  text: "nothing was changed: a transaction holds its row; try again",
  counted: "locked by another transaction just now: try again",
  isWrong: true,
};
const missing: Meaning = {
  text: "there is no such job",
  counted: "not there any more",
  isWrong: true,
};

export const CANCEL_MEANINGS: Meanings<CancelAnswer> = {
  cancelled: { text: "it will not run", counted: "cancelled" },
  requested: {
    text: "it is running; its handler is told to stop",
    counted: "asked to end: the handler is told to stop",
  },
  ended: {
    text: "nothing was changed: it had ended before",
    counted: "had ended before",
    isWrong: true,
  },
  busy,
  missing,
};

export const REQUEUE_MEANINGS: Meanings<RequeueAnswer> = {
  requeued: { text: "it starts when a worker has room", counted: "queued again" },
  open: { text: "nothing to do: it is queued or running", counted: "queued or running anyway" },
  done: {
    text: "nothing was changed: it is done; enqueue another one",
    counted: "done, which is not repeated: enqueue another one",
    isWrong: true,
  },
  handled: {
    text: "skipped: its parent does not need it any more",
    counted:
      "skipped: its parent went on without it, or has ended, so a run could be a second effect. Decide on its page",
    despite: "queued again, although its parent went on without it, or has ended",
    advice:
      "skipped, since a run could be a second effect, such as a charge after an invoice. To run such a job anyway, requeue it by its id. --force requeues all of them.",
  },
  gave_up: {
    text: "skipped: it has expired, or its work may have been undone",
    counted: "skipped: expired, or possibly undone by later steps or a follow-up",
    despite: "queued again, although expired, or possibly undone by later steps or a follow-up",
    advice:
      "skipped, because they would run too late, or as if nothing had been undone. To requeue them anyway, pass their ids or --force. Use an id with --anew to repeat undone steps.",
  },
  replaced: {
    text: "it stays cancelled: its parent began anew, and has replaced it",
    counted: "left as it was: its parent began anew, and has replaced it",
    isWrong: true,
  },
  keys_taken: {
    text: "nothing was changed: it may have undone children that would not run again",
    counted:
      "left as it was: it may have undone children that are done under an idempotency key, and these would not run again. The command requeue --anew names them",
    despite: "queued again; its children that are done under an idempotency key do not run again",
    advice:
      "the new steps would get the old results of these children. If the job has undone their work, enqueue another job whose children have other keys. If their results still hold, add --reuse-results.",
    isWrong: true,
  },
  no_such_step: {
    text: "nothing was changed: it has no step of this name",
    counted: "left as it was: it has no step of this name",
    advice: '"drizzle-queue job <id>" lists all steps of a job.',
    isWrong: true,
  },
  outdated: {
    text: "nothing was changed: a later one of its key has newer data",
    counted: "left as it was: a later one of its key has newer data",
    isWrong: true,
  },
  unknown: {
    text: "nothing was changed: it is debounced, and no table tells whether a later one of its key has run; enqueue it again",
    counted:
      "left as it was: it is debounced, and no table tells whether a later one of its key has run",
    advice: "if their data is still the latest, requeue them with --force.",
    isWrong: true,
  },
  busy: {
    text: "nothing was changed: a transaction holds a row that it needs, or its parent is running; try again",
    counted: "locked by another transaction just now: try again",
    isWrong: true,
  },
  missing,
};

export const RUN_NOW_MEANINGS: Meanings<RunNowAnswer> = {
  due: { text: "it starts when a worker has room", counted: "due now" },
  blocked: {
    text: "it is due, and waits for an earlier job of its ordering key",
    counted: "due now, behind an earlier job of its ordering key",
  },
  waits: {
    text: "it runs once more, and goes on if its code no longer waits for a message or for other jobs",
    counted: "waiting for a message or for other jobs: it goes on only if its code no longer does",
  },
  running: { text: "nothing to do: it is running", counted: "running already" },
  ended: {
    text: "nothing was changed: it has ended; see drizzle-queue requeue",
    counted: "had ended before",
    isWrong: true,
  },
  busy,
  missing,
};

export const SKIP_MEANINGS: Meanings<SkipAnswer> = {
  skipped: {
    text: "it stays failed, and its ordering key goes on",
    counted: "skipped: the ordering key goes on",
  },
  not_holding: {
    text: "nothing to do: it is not a failed job that holds its ordering key",
    counted: "left as it was: it holds no ordering key",
  },
  busy,
  missing,
};

/** The meanings of all changes of jobs. An answer that several changes give is counted in the same words. */
export const ALL_MEANINGS: Meanings<string> = {
  ...CANCEL_MEANINGS,
  ...REQUEUE_MEANINGS,
  ...RUN_NOW_MEANINGS,
  ...SKIP_MEANINGS,
};
