import type { QueueEvent } from "drizzle-queue";

/** The promises that a story can see broken. */
export type Rule =
  | "an effect happens at most once"
  | "a handled child stays failed"
  | "a bulk requeue skips compensated jobs"
  | "a replaced child never runs"
  | "jobs of a key keep their order"
  | "a holder keeps its place"
  | "a limit holds"
  | "a hold starts nothing"
  | "a paused queue starts nothing"
  | "a debounce is kept"
  | "a key is taken while its job is open"
  | "an outdated job commits nothing"
  | "a failure has one follow-up"
  | "no jobs wait in a ring"
  | "no work is left behind"
  | "nextDueAt is right"
  | "a job says what it waits for"
  | "the end of a job is told as it was"
  | "only a job with a successor is outdated"
  | "no job is lost"
  | "tags find their jobs"
  | "a message reaches each subscriber once"
  | "a handler starts in no foreign context"
  | "a job runs as its tenant"
  | "each around ends"
  | "a worker that works is alive"
  | "no statement errors";

/** A job that the app has enqueued. `ref` names it in payloads and effects. */
export interface Enqueued {
  readonly id: number;
  readonly name: string;
  readonly ref: string;
}

/** What a story knows without asking the queue: what was done to the jobs, and what they did. */
export class Ledger {
  /** Each broken rule, with the first case of it. */
  readonly violations = new Map<Rule, string>();
  /** What happened, for whoever reads a failure. */
  readonly log: string[] = [];

  readonly enqueued: Enqueued[] = [];
  /** The refs whose work fails, until the operator mends them. */
  readonly broken = new Set<string>();
  /** The refs whose approval was sent. */
  readonly approved = new Set<string>();
  /** The queues that were paused at the last rest, and still are. */
  readonly paused = new Set<string>();
  /** The latest version of each product that was enqueued. */
  readonly versions = new Map<string, number>();

  /** The jobs that a newer one has outdated, by their refs, with the effects that they had by then. */
  readonly outdated = new Map<
    string,
    { readonly id: number; readonly byId: number; readonly effects: number }
  >();

  /** How often each ref was requeued anew. */
  readonly anews = new Map<string, number>();
  /** The refs that the operator has requeued by their id. */
  readonly insistedOn = new Set<string>();
  readonly requeued = new Set<number>();
  /** The jobs that were requeued and have not started since. */
  readonly restarting = new Set<number>();
  /** The children that had failed when their parent began anew. */
  readonly replaced = new Set<number>();
  /** The failed job that holds each ordering key. */
  readonly holders = new Map<string, number>();
  /** The jobs that the operator has cancelled or skipped, or has tried to. */
  readonly givenUp = new Set<number>();
  /** How often each job has failed, by the workers' events. */
  readonly failures = new Map<number, { readonly name: string; count: number }>();

  /** How many calls of `around` have not ended. */
  openRuns = 0;

  note(line: string): void {
    this.log.push(line);
  }

  /** Keeps the rule as broken unless `holds`. */
  check(rule: Rule, holds: boolean, otherwise: string): void {
    if (holds || this.violations.has(rule)) return;
    this.violations.set(rule, otherwise);
    this.note(`BROKEN ${rule}: ${otherwise}`);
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
