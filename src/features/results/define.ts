/** The types of `queue.waitForJob` and `queue.watch`. */

import type { InContext } from "../../base/async-context.js";
import { type Duration } from "../../base/duration.js";
import type { QueueEvent } from "../../base/events.js";
import type { QueueWork } from "../../base/instrumentation.js";
import type { PgExecutor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobContext } from "../../define/job-context.js";
import type { JobMap, ResultOutput } from "../../define/job-definition.js";
import type { ChunkOutput } from "../../define/output.js";
import type { JobError } from "../../errors.js";
import type { JobState, Progress } from "../../row/types.js";

/** A job to wait for: what an enqueue has returned, or its id and name. */
export interface JobReference<N extends string = string> {
  readonly id: number;
  readonly name: N;
}

/** The options of `waitForJob`. */
export interface WaitOptions {
  /**
   * How long to wait: from a millisecond to 24 days. A server that answers requests should always set it.
   * @default as long as it takes
   */
  readonly timeout?: Duration | undefined;
  /** @deprecated Use `timeout`, which takes a duration. This one takes milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Also reads other tenants' jobs, which are otherwise unknown while a tenant is current. @default false */
  readonly allTenants?: boolean | undefined;
  /** Ends the wait, such as the `signal` of a request whose sender has gone. @default none */
  readonly signal?: AbortSignal | undefined;
}

/** How a job has ended. `D` is its definition. */
export type JobEnd<D> =
  | { readonly status: "done"; readonly id: number; readonly result: ResultOutput<D> }
  | {
      readonly status: "failed" | "cancelled";
      readonly id: number;
      /** Its latest error in one line. It may name internals, so do not show it to everybody. */
      readonly error: string | null;
      /** The code of the error with which it has failed, or of the first cause that has one. */
      readonly code?: string;
      /** The error with which it has failed, as plain JSON. Missing if this role may not read `error_history`. */
      readonly cause?: JobError;
    };

/** The options of `watch`. Everybody who may open the stream sees what they add. */
export interface WatchOptions {
  /** Whether the job's result is sent when it is done. @default false */
  readonly showResult?: boolean | undefined;
  /** Whether its latest error is sent, in one line. It stays when a retry succeeds: `status` tells how the job has ended. @default false */
  readonly showError?: boolean | undefined;
  /** Whether the job's output is sent. Its log never is. @default false */
  readonly showOutput?: boolean | undefined;
  /**
   * With `showOutput`: the `position` of the last update that the reader has. If the job has no such position, its output
   * is sent from the start. A browser's `Last-Event-ID` goes before it. @default from the start
   */
  readonly after?: string | null | undefined;
  /** Also reads other tenants' jobs, which are otherwise unknown while a tenant is current. @default false */
  readonly allTenants?: boolean | undefined;
  /** Ends the watch: a response is closed, and `for await` throws the signal's reason. @default none */
  readonly signal?: AbortSignal | undefined;
}

/** What a browser hears of a job: the JSON in the `data` of each message. */
export interface WatchedJob {
  readonly id: number;
  /**
   * `queued` also while it waits for a retry or in a step. `deleted`: its row is gone, and nothing tells how it
   * ended.
   */
  readonly status: JobState | "deleted";
  /** Whether this was the last message. */
  readonly hasEnded: boolean;
  /**
   * What its handler has reported. While the job waits for children and has reported no numbers, `done` and `of` count
   * these. Null if there is neither.
   */
  readonly progress: Progress | null;
  /** Only with `showResult`. As it is stored, before the schema's transforms. Left out if only the journal knows the job. */
  readonly result?: unknown;
  /** Only with `showError`. */
  readonly error?: string | null;
}

/** What is heard of a job with `showOutput`. While output is left to send, a job that has ended is told as `running`. */
export interface WatchedOutput<Chunk = unknown> extends WatchedJob {
  /**
   * The change of the output: keep the first `from` chunks, and append these. `from` goes back when chunks are discarded.
   *
   * @example
   * const all: unknown[] = [];
   * for await (const { output } of queue.watch(db, jobId, { showOutput: true }))
   *   all.splice(output.from, Infinity, ...output.chunks);
   */
  readonly output: {
    readonly from: number;
    readonly chunks: readonly Chunk[];
    /** True once the output has reached its limit, and further chunks are left out. */
    readonly isCut?: true;
  };
  /** Pass it as `after` to go on behind this update. */
  readonly position: string;
}

/**
 * A job that is followed: from a browser, or with `for await`, which gives the same messages and ends behind the last one.
 * Nothing is read before either begins.
 */
export interface JobWatch<Update extends WatchedJob = WatchedJob> extends AsyncIterable<Update> {
  /**
   * Answers a request of a browser's `EventSource` with a stream of server-sent events: one message at once, one at
   * each change, and the last one at the job's end. Each is a {@link WatchedJob}.
   *
   * Pass the request on: by it the browser goes on where it was, and does not connect again after the job's end.
   */
  toResponse(request?: Request): Promise<Response>;
}

/** The functions that tell what becomes of a job. */
export interface Answers<M extends JobMap> {
  /**
   * Waits until a job is done, has failed for good or was cancelled. The job does not notice.
   *
   * What counts is the job's row: retries, lost workers and lost connections only make the wait longer. The waits
   * on one pool share a statement, sent up to 18 times a second at first, and later once a second.
   *
   * On Cloudflare, and on a pool that the app has wrapped, each wait sends its own statements. The answer may then be
   * late by a fifth of the job's duration, and by a second at most.
   *
   * If the job's row is gone, its processed key has the end and the result. The journal has only the end, and needs a
   * grant. A rolled-back enqueue and a wrong `db` look like a deleted job. On a read replica, a wait for a deleted job
   * lasts until it times out.
   *
   * While a tenant is current, another tenant's job throws `JOB_DELETED`, like an unknown id.
   *
   * In a handler use `step.job`, which holds no worker while it waits.
   *
   * @returns The end, or undefined if the job has not ended after `timeout`.
   * @throws {QueueError} `INVALID_OPTION` or `UNKNOWN_JOB` for a wrong argument, also if the job has another name.
   * `JOB_DELETED` when the job's row was deleted, and no table has its end or its result. `INVALID_PAYLOAD` when its result does
   * not fit the schema. `TABLES_HIDDEN` when row-level security hides all jobs.
   * @throws The signal's reason, when it is aborted. Errors of the database that no retry can cure.
   * @example
   * const job = await queue.enqueueNow(db, "report", { reportId });
   * const end = await queue.waitForJob(db, job, { timeout: { seconds: 20 } });
   * if (end?.status === "done") console.log("The report is ready.");
   */
  readonly waitForJob: <N extends keyof M & string>(
    db: PgExecutor,
    job: JobReference<N>,
    options?: WaitOptions,
  ) => Promise<JobEnd<M[N]> | undefined>;

  /**
   * Follows a job, from a browser or with `for await`. Ids are easy to guess, so check first whether the visitor may see
   * this job. While a tenant is current, another tenant's job is `deleted`, like an unknown id.
   *
   * @param job Its id, or what an enqueue has returned. With a name, chunks have the type of the job's `output`
   * schema, and a job of another name is refused.
   * @example
   * const GET = (request: Request) => queue.watch(db, jobId).toResponse(request);
   */
  readonly watch: {
    <N extends keyof M & string = never>(
      db: PgExecutor,
      job: number | JobReference<N>,
      options: WatchOptions & { readonly showOutput: true },
    ): JobWatch<WatchedOutput<[N] extends [never] ? unknown : ChunkOutput<M[N]>>>;
    (db: PgExecutor, job: number | JobReference, options?: WatchOptions): JobWatch;
  };
}

/** The arguments of `watch`. */
export type WatchArguments = [db: PgExecutor, job: number | JobReference, options?: WatchOptions];

/** What these functions need of a queue. */
export interface AnswerParts {
  readonly jobs: JobMap;
  readonly jobContext: JobContext | undefined;
  readonly tables: TableNames;
  readonly emit: ((event: QueueEvent) => void) | undefined;
  readonly follow: ((work: QueueWork) => void) | undefined;
  /** Enters the async context in which the queue was created. */
  readonly inContext: InContext;
}
