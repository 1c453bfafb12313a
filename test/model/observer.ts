import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import type { Ledger } from "./ledger.js";

/** The app's current tenant. Workers and drains are created outside this async context. */
export const tenants = new AsyncLocalStorage<string>();

interface Job {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly attempt: number;
}

/** Handlers report to the observer, which checks ordering, limits and pauses while they run. */
export function createObserver(ledger: Ledger) {
  const started = new Set<number>();
  const lastJobByKey = new Map<string, number>();
  const highest = new Map<string, number>();
  const running = new Map<string, number>();
  const jobByIdempotencyKey = new Map<string | null, number>();
  const callTimesByKey = new Map<string, number[]>();
  const throttledUntilMs = new Map<string, number>();

  /** Checks that the numbers within `series` never decrease. */
  const checkAscending = (series: string, number: number): void => {
    const before = highest.get(series) ?? number;
    ledger.check(
      "jobs of a key keep their order",
      number >= before,
      `${number} ran after ${before} in ${series}`,
    );
    highest.set(series, Math.max(before, number));
  };

  /** A requeued job returns to its old position, which is behind earlier requeued jobs. */
  const mayRunBefore = (job: Job, failedJobId: number): boolean =>
    ledger.cancelledOrSkipped.has(failedJobId) ||
    (ledger.restarting.has(failedJobId) && job.id < failedJobId);

  return {
    checkAscending,

    recordStart(job: Job, ref: string, revision = 0): void {
      const label = `${job.name} ${job.id} (${ref})`;
      ledger.note(`  ${label} starts, attempt ${job.attempt}`);
      const tenant = tenants.getStore();
      ledger.check(
        "handlers inherit no async context",
        tenant === undefined,
        `${label} started as ${tenant}`,
      );
      ledger.check("a replaced child never runs", !ledger.replaced.has(job.id), label);
      ledger.check("a postponed job does not start", !ledger.postponed.has(job.id), label);
      ledger.check("deleted data is gone", !ledger.erased.has(job.id), `${label} started`);
      ledger.check(
        "a job runs with its latest payload",
        ledger.revisions.get(job.id)?.includes(revision) ?? revision === 0,
        `${label} has revision ${revision}`,
      );
      ledger.started.add(job.id);
      ledger.check("a paused queue starts nothing", !ledger.paused.has(job.queue), label);
    },

    /** @param turn The job's position in enqueue order, if the app enqueued it directly. */
    checkKeyOrder(job: Job, key: string, turn: number | undefined): void {
      const blockingJobId = ledger.blockingJobs.get(key);
      if (blockingJobId === job.id) ledger.blockingJobs.delete(key);
      else
        ledger.check(
          "a failed job keeps blocking its ordering key",
          blockingJobId === undefined || mayRunBefore(job, blockingJobId),
          `job ${job.id} started while job ${blockingJobId} held ${key}`,
        );
      // Exclude child jobs: a parent can requeue them without the ledger knowing.
      const isContinuation =
        job.attempt > 1 ||
        (turn !== undefined && started.has(job.id) && !ledger.restarting.has(job.id));
      ledger.check(
        "jobs of a key keep their order",
        !isContinuation || lastJobByKey.get(key) === job.id,
        `job ${lastJobByKey.get(key)} ran between two runs of job ${job.id} of ${key}`,
      );
      if (turn !== undefined && !ledger.requeued.has(job.id)) checkAscending(key, turn);
      ledger.restarting.delete(job.id);
      started.add(job.id);
      lastJobByKey.set(key, job.id);
    },

    /** Checks that no two jobs pass the same idempotency key to an external service. */
    checkUniqueKey({ id }: Job, key: string | null): void {
      const owner = jobByIdempotencyKey.get(key) ?? id;
      ledger.check(
        "an idempotency key is reserved until its job finishes",
        owner === id,
        `two jobs sent ${key}`,
      );
      jobByIdempotencyKey.set(key, id);
    },

    /** Records a handler call, and checks it against the rate limit and any throttle. */
    checkRateLimit(
      { count, per }: { readonly count: number; readonly per: { readonly milliseconds: number } },
      limitKey = "",
    ): void {
      const calledMs = callTimesByKey.get(limitKey) ?? [];
      callTimesByKey.set(limitKey, calledMs);
      const leftMs = (throttledUntilMs.get(limitKey) ?? 0) - performance.now();
      ledger.check(
        "a throttled key starts no job",
        leftMs <= 0,
        `${limitKey} was called ${leftMs} ms early`,
      );
      const sinceMs = performance.now() - (calledMs.at(-count) ?? Number.NEGATIVE_INFINITY);
      ledger.check(
        "limits are never exceeded",
        sinceMs >= per.milliseconds,
        `${count + 1} calls in ${sinceMs} ms`,
      );
      calledMs.push(performance.now());
    },

    /** Records that a handler is about to throttle its limit key. */
    recordThrottle(limitKey: string, delayMs: number): void {
      throttledUntilMs.set(limitKey, performance.now() + delayMs);
    },

    /** Simulates brief work, and checks that none of the concurrency `limits` is exceeded. */
    async simulateWork(limits: Readonly<Record<string, number>>): Promise<void> {
      const count = (change: number) => {
        for (const [name, max] of Object.entries(limits)) {
          const now = (running.get(name) ?? 0) + change;
          running.set(name, now);
          ledger.check(
            "limits are never exceeded",
            now <= max,
            `${now} jobs of ${name} ran at once`,
          );
        }
      };
      count(1);
      await sleep(3);
      count(-1);
    },
  };
}
