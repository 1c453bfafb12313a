/** Every event that the library tells its listeners. */
import type { EventError } from "./read-error.js";

/** The job that an event is about. Never its payload. */
export interface EventJob {
  readonly jobId: number;
  readonly jobName: string;
  readonly queue: string;
}

/** The attempt that an event is about. */
export interface EventAttempt extends EventJob {
  /** The number of the attempt, counted from 1. */
  readonly attempt: number;
  readonly leaseVersion: number;
}

/**
 * The connection that an event is about: one of the worker's own, or `app` for a connection of the
 * app's pool.
 */
export type ConnectionRole = "main" | "renewal" | "listen" | "app";

/**
 * Everything that happens in a queue, by `type`. docs/events.md lists it. An event is sent after it
 * has happened.
 */
export type QueueEvent =
  | (EventJob & { readonly type: "job.enqueued"; readonly created: boolean })
  | {
      /** An enqueue has found no room. A process tells of it once in ten seconds for each queue. */
      readonly type: "backlog.full";
      readonly queue: string;
      /** What waited before the enqueue, counted up to the limit. Bytes are null unless they are limited. */
      readonly jobs: number;
      readonly bytes: number | null;
      readonly isRefused: boolean;
    }
  | {
      readonly type: "worker.started";
      readonly workerId: string;
      /** The queues and job names that the worker serves. */
      readonly queues: readonly string[];
      readonly names: readonly string[];
    }
  | {
      readonly type: "worker.stopped";
      readonly workerId: string;
      /** How many claimed jobs were given back before they had started. */
      readonly released: number;
      /** Jobs whose handler was still running when `stop` returned. */
      readonly abandoned: readonly number[];
    }
  | {
      /** The worker has nothing to do, and sends no statement for so long, unless it is woken earlier. */
      readonly type: "worker.resting";
      readonly workerId: string;
      readonly forMs: number;
    }
  | {
      /** The worker sends statements again, after it has let the database sleep. */
      readonly type: "worker.awake";
      readonly workerId: string;
      /** `time`: a poll, or something is due. `use`: this process has used the queue. */
      readonly by: "time" | "notification" | "use";
    }
  | {
      /**
       * Another worker of this process with the same jobs, queues and database still runs. A hot
       * reload may have left it behind.
       */
      readonly type: "worker.repeated";
      readonly workerId: string;
      readonly earlierWorkerId: string;
      readonly advice: string;
    }
  | {
      /** The worker has set the storage settings of the jobs table, which had none. */
      readonly type: "storage.set";
      readonly table: string;
    }
  | {
      /** The worker has learnt that one of its queues is paused, and starts no more jobs of it. */
      readonly type: "queue.paused";
      readonly workerId: string;
      readonly queue: string;
    }
  | {
      /** The worker has learnt that the pause is over. */
      readonly type: "queue.resumed";
      readonly workerId: string;
      readonly queue: string;
    }
  | SchedulerEvent
  | (EventAttempt & { readonly type: "job.claimed"; readonly workerId: string })
  | (EventAttempt & {
      readonly type: "lease.expired";
      /** Whether there were attempts left. If not, the job has failed. */
      readonly retried: boolean;
    })
  | { readonly type: "leases.renewed"; readonly count: number; readonly busy: number }
  | (EventAttempt & {
      readonly type: "lease.lost";
      /**
       * Who noticed it: the renewal, the statement that settles, `commit`, or the worker's own
       * clock.
       */
      readonly noticedBy: "renewal" | "settle" | "commit" | "deadline";
    })
  | (EventAttempt & { readonly type: "job.started" })
  | (EventAttempt & {
      readonly type: "job.done";
      /** How long the handler ran, or a durable function from its first step to its end. */
      readonly durationMs: number;
      /**
       * `handler` if the handler ran, `already_processed` if the effect of its key was already
       * committed.
       */
      readonly by: "handler" | "already_processed";
    })
  | (EventAttempt & {
      readonly type: "attempt.errored";
      readonly error: EventError;
      readonly retryInMs: number;
    })
  | (EventAttempt & { readonly type: "job.failed"; readonly error: EventError })
  | (EventAttempt & {
      /** The job waits: for a time, a message or other jobs. It holds no slot meanwhile. */
      readonly type: "job.waits";
      /** When the first time is over that it waits for; null: it waits for none. */
      readonly dueInMs: number | null;
    })
  | (EventAttempt & {
      /** A step was taken for the first time, and its end is written. */
      readonly type: "step.done";
      readonly step: string;
      readonly durationMs: number;
    })
  | (EventAttempt & {
      /** The function of a step has thrown, whether or not the handler catches that. */
      readonly type: "step.errored";
      readonly step: string;
      readonly error: EventError;
      /** When a step with options is tried again. Null: the handler gets the error. */
      readonly retryInMs: number | null;
    })
  | (EventAttempt & {
      /** A step will run again, although the handler had caught its error and gone on. */
      readonly type: "step.repeated";
      readonly step: string;
      readonly advice: string;
    })
  | (EventAttempt & {
      /** A step whose error the handler had caught will not run again, although the handler's own error may stand for it too. */
      readonly type: "step.not_repeated";
      readonly step: string;
      readonly advice: string;
    })
  | (EventAttempt & {
      /** A step's error is stored, and its copy will not have its class. Told once for each class. */
      readonly type: "step.error_class_unlisted";
      readonly step: string;
      readonly errorClass: string;
      readonly advice: string;
    })
  | (EventAttempt & {
      /** A handler went on after its run had ended, as beside a wait. `step` names the step, or is "commit" or "return". It has no effect. */
      readonly type: "step.ignored";
      readonly step: string;
      readonly advice: string;
    })
  | (EventAttempt & {
      /** The function has called `step.restart`. The job is queued again, with the new payload and without steps. */
      readonly type: "job.restarted";
    })
  | (EventAttempt & {
      readonly type: "job.snoozed";
      readonly delayMs: number;
      /** What else waits for so long, if anything. */
      readonly holds?: "limitKey" | "queue";
    })
  | (EventAttempt & {
      readonly type: "job.released";
      /**
       * Set if the job was given back between two steps, since the next one might not have ended in time: before
       * `timeout`, or before the deadline of a stop or a drain.
       */
      readonly handOver?: "timeout" | "deadline";
    })
  | (EventAttempt & {
      /** A drain had to give the job back, again, though the job had all of its time. */
      readonly type: "job.cut_off";
      readonly ranMs: number;
      /** What to do about it. */
      readonly advice: string;
    })
  | (EventAttempt & {
      /**
       * This worker cannot read the payload, and leaves the job to workers with another version of
       * the app. Sent once for each job.
       */
      readonly type: "job.unreadable";
      /** Where the payload does not fit its schema, without values. */
      readonly error: EventError;
    })
  | (EventAttempt & {
      readonly type: "job.cancelled";
      /** The error of its last attempt, if that came before the request to cancel. */
      readonly error?: EventError;
    })
  | {
      /**
       * A function of a job's definition threw or gave no answer, so its default was used: the
       * usual delay, or another attempt. Sent once for each job.
       */
      readonly type: "option.errored";
      readonly jobName: string;
      readonly option: "backoff" | "retryIf";
      readonly error: EventError;
    }
  | (EventAttempt & {
      /** A handler goes on after its `signal` was aborted. Its slot was given to another job. */
      readonly type: "handler.stuck";
      readonly stuck: number;
    })
  | (EventAttempt & {
      /** A handler threw after its `commit` had succeeded. The job is done all the same. */
      readonly type: "handler.errored_after_commit";
      readonly error: EventError;
    })
  | (EventAttempt & {
      /** A function that a handler gave to `defer` threw. The outcome of the attempt stays as it is. */
      readonly type: "defer.errored";
      readonly error: EventError;
    })
  | {
      readonly type: "statement.errored";
      readonly statement: string;
      readonly error: EventError;
      readonly retryInMs: number;
    }
  | { readonly type: "connection.lost"; readonly role: ConnectionRole; readonly error: EventError }
  | {
      readonly type: "connection.restored";
      readonly role: ConnectionRole;
      readonly afterMs: number;
    }
  | {
      /** A pooler shares the worker's sessions, so the worker finds new jobs by polling. */
      readonly type: "pooler.found";
      /** What to do about it. */
      readonly remedy: string;
    }
  | {
      /** Row-level security hides rows of the queue's tables from the worker's role. */
      readonly type: "row_security.found";
      /** Which tables, and what to do about it. */
      readonly remedy: string;
    }
  | {
      /**
       * The server takes no writes: it is a standby, or `default_transaction_read_only` is on.
       * Until it does, the worker claims nothing.
       */
      readonly type: "server.read_only";
      readonly reason: "standby" | "setting";
    }
  | { readonly type: "server.writable"; readonly afterMs: number }
  | { readonly type: "event_loop.blocked"; readonly blockedMs: number }
  | {
      /** Old jobs were deleted, as the retention says. */
      readonly type: "jobs.pruned";
      readonly outcome: "done" | "failed" | "cancelled";
      readonly count: number;
    }
  | { readonly type: "journal.pruned"; readonly count: number }
  | { readonly type: "processed_keys.pruned"; readonly count: number };

/** The last event of an attempt, which says how it ended. */
export type AttemptEndEvent = Extract<
  QueueEvent,
  {
    readonly type:
      | "job.done"
      | "attempt.errored"
      | "job.failed"
      | "job.snoozed"
      | "job.waits"
      | "job.restarted"
      | "job.released"
      | "job.cancelled"
      | "lease.lost";
  }
>;

/** The occurrence of a schedule that an event is about. */
export interface EventOccurrence {
  readonly schedule: string;
  /** The id of a user schedule. Its `schedule` is the name of its job. */
  readonly scheduleId?: number;
  readonly jobName: string;
  /** The time that the pattern names. */
  readonly dueAt: Date;
}

/** The events that only schedulers send. */
export type SchedulerEvent =
  | {
      readonly type: "scheduler.started";
      /** The names of its schedules. */
      readonly schedules: readonly string[];
    }
  | { readonly type: "scheduler.stopped" }
  | (EventOccurrence & {
      /** A scheduler has enqueued the job of an occurrence. */
      readonly type: "schedule.enqueued";
      readonly jobId: number;
      /**
       * False if a job with the same idempotency key exists. Then `jobId` is its id, and nothing
       * was enqueued.
       */
      readonly created: boolean;
      /**
       * How many occurrences before it were missed. The job stands for them too. Counted up to 100.
       */
      readonly missed: number;
    })
  | (EventOccurrence & {
      /**
       * An occurrence was skipped: the job of the one before has not ended, it is too late, or its
       * idempotency key belongs to another input or to a `keepKey` job that is being cancelled.
       */
      readonly type: "schedule.skipped";
      readonly reason: "overlap" | "late" | "conflict";
      readonly missed: number;
    })
  | (EventOccurrence & {
      /** The job of an occurrence could not be enqueued. The scheduler tries again. */
      readonly type: "schedule.errored";
      readonly error: EventError;
      readonly retryInMs: number;
    });

/** A listener for each type of event that is of interest. */
export type EventsByType = {
  readonly [T in QueueEvent["type"]]?: (event: Extract<QueueEvent, { readonly type: T }>) => void;
};

/** Makes one listener of them, as an `Instrumentation` has it. */
export const eventsByType =
  (listeners: EventsByType): ((event: QueueEvent) => void) =>
  (event) =>
    (listeners[event.type] as ((event: QueueEvent) => void) | undefined)?.(event);
