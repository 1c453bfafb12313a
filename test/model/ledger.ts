import type { QueueEvent } from "drizzle-queue";

/** The invariants that every scenario checks. */
export type Invariant =
  | "an effect happens at most once"
  | "a handled child stays failed"
  | "a bulk requeue skips compensated jobs"
  | "a replaced child never runs"
  | "jobs of a key keep their order"
  | "a failed job keeps blocking its ordering key"
  | "limits are never exceeded"
  | "a throttled key starts no job"
  | "a paused queue starts nothing"
  | "follow-ups are debounced"
  | "an idempotency key is reserved until its job finishes"
  | "an outdated job commits nothing"
  | "a failure has one follow-up"
  | "no jobs wait in a cycle"
  | "no work is left behind"
  | "nextDueAt is right"
  | "wait reasons are reported correctly"
  | "outcomes are reported correctly"
  | "only a job with a successor is outdated"
  | "no job is lost"
  | "a postponed job does not start"
  | "only a job that has not started is rescheduled"
  | "only a job that has not started is updated"
  | "a job runs with its latest payload"
  | "a deleted job's key reports its outcome"
  | "deleted data is gone"
  | "queueConcurrency is never exceeded"
  | "tags find their jobs"
  | "a message reaches each subscriber once"
  | "handlers inherit no async context"
  | "a job runs as its tenant"
  | "every around hook returns"
  | "a running worker reports isAlive"
  | "nothing repeats without a cause"
  | "the app's queries keep moving"
  | "no statement errors";

/** A job that the app has enqueued. `ref` names it in payloads and effects. */
export interface EnqueuedJob {
  readonly id: number;
  readonly name: string;
  readonly ref: string;
}

/**
 * A scenario's own record of operator actions and job behaviour, independent of the queue's tables.
 */
export class Ledger {
  /** The first violation of each invariant. */
  readonly violations = new Map<Invariant, string>();
  /** The scenario's history, printed when the test fails. */
  readonly log: string[] = [];

  readonly enqueued: EnqueuedJob[] = [];
  /** Each effect that a callback wrote, whether or not it committed. */
  readonly effectCalls: string[] = [];
  /** The refs of jobs whose handlers are set to fail. */
  readonly failingRefs = new Set<string>();
  /** The refs of orders for which an "approved" message was sent. */
  readonly approved = new Set<string>();
  /** Queues that have been paused since the last idle check or earlier. */
  readonly paused = new Set<string>();
  /** The latest version of each product that was enqueued. */
  readonly versions = new Map<string, number>();

  /** Jobs superseded by a newer job, keyed by ref, with their number of effects at that time. */
  readonly outdated = new Map<
    string,
    { readonly id: number; readonly byId: number; readonly effects: number }
  >();

  /** The number of requeues with `fromStart: true`, by job ref. */
  readonly restartCounts = new Map<string, number>();
  /** The refs of jobs that the operator requeued individually rather than in bulk. */
  readonly requeuedIndividually = new Set<string>();
  readonly requeued = new Set<number>();
  /** The jobs that were requeued and have not started since. */
  readonly restarting = new Set<number>();
  /** Children that were failed or cancelled when their parent was requeued with `fromStart: true`. */
  readonly replaced = new Set<number>();
  /** The failed job that blocks each ordering key. */
  readonly blockingJobs = new Map<string, number>();
  /** The jobs that the operator has cancelled or skipped, or has tried to. */
  readonly cancelledOrSkipped = new Set<number>();
  /** The jobs whose handlers have been called. */
  readonly started = new Set<number>();
  /** The jobs whose handlers have thrown `SnoozeJob`. */
  readonly snoozed = new Set<number>();
  /** The jobs for which the operator has called `runNow`. */
  readonly runEarly = new Set<number>();
  /** The jobs that were rescheduled to a month ahead. */
  readonly postponed = new Set<number>();
  /** The revision of each updated job's payload. There are two while an update is in flight. */
  readonly revisions = new Map<number, readonly number[]>();
  readonly deleted = new Set<number>();
  /** The jobs of the tenants whose erasure is complete. */
  readonly erased = new Set<number>();
  /** Counts `job.failed` events per job. */
  readonly failures = new Map<number, { readonly name: string; count: number }>();

  /** The number of `around` hook calls in flight. */
  aroundCallsInFlight = 0;

  note(line: string): void {
    this.log.push(line);
  }

  /** Records a violation of `rule` unless `condition` is true. */
  check(rule: Invariant, condition: boolean, message: string): void {
    if (condition || this.violations.has(rule)) return;
    this.violations.set(rule, message);
    this.note(`BROKEN ${rule}: ${message}`);
  }

  /** The listener of every worker and drain. */
  readonly onEvent = (event: QueueEvent): void => {
    if (event.type === "statement.errored")
      this.check("no statement errors", false, `${event.statement}: ${event.error.message}`);
    if (event.type !== "job.failed") return;
    const failures = this.failures.get(event.jobId) ?? { name: event.jobName, count: 0 };
    failures.count += 1;
    this.failures.set(event.jobId, failures);
    this.note(`  ${event.jobName} ${event.jobId} failed: ${event.error.message}`);
  };
}
