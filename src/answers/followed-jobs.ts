import { sqlState } from "../drizzle/sql-errors.js";
import { isQueueError } from "../errors.js";
import type { AskedJob, Look } from "../queries/answers/look-at-jobs.js";
import { createAlarm } from "../time/alarm.js";
import { monotonicMs } from "../time/clock.js";
import { withDeadline } from "../time/deadline.js";
import { createRetryPause } from "../time/retry-pause.js";
import { timing } from "../time/timing.js";
import { FollowedJob, type Follower, SHORTEST_MS } from "./followed-job.js";

/** Jobs that somebody follows. They share one statement, and nothing is sent for none. */
export interface FollowedJobs {
  /** @returns A function that ends it. */
  follow(follower: Follower): () => void;
}

export interface FollowedJobsOptions {
  /** False if there is only ever one job. It is looked at less often then. */
  readonly isShared: boolean;
  readonly look: (jobs: readonly AskedJob[]) => Promise<Look>;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** The most jobs of one statement. The others have their turn in the next one. */
const MOST = 10_000;

/** Starts with none. */
export function createFollowedJobs({ isShared, look, onError }: FollowedJobsOptions): FollowedJobs {
  /** Those that were looked at longest ago come first. */
  const jobs = new Set<FollowedJob>();
  const alarm = createAlarm();
  const pause = createRetryPause({ firstMs: 100 });
  let nextMs = 0;
  let isRunning = false;

  const leftMs = (): number => {
    let dueMs = Number.POSITIVE_INFINITY;
    for (const job of jobs) dueMs = Math.min(dueMs, job.dueMs);
    return Math.max(dueMs, nextMs) - monotonicMs();
  };

  const lookAt = async (asked: readonly FollowedJob[]): Promise<void> => {
    nextMs = monotonicMs() + SHORTEST_MS;
    const answer = look(asked.map((job) => job.question));
    const { found, writers } = await withDeadline(timing.answerMs, "looking at jobs", answer);
    pause.succeeded();
    for (const job of asked) {
      const seen = found.get(job.id);
      // Nobody may follow it any more.
      if (seen === undefined || !jobs.has(job)) continue;
      if (job.hear(seen, writers)) jobs.delete(job);
    }
  };

  const lookOnce = async (): Promise<void> => {
    const nowMs = monotonicMs();
    const asked = [...jobs].filter((job) => job.isAlmostDue(nowMs)).slice(0, MOST);
    for (const job of asked) {
      jobs.delete(job);
      jobs.add(job);
      job.lookedAt(nowMs);
    }
    try {
      await lookAt(asked);
    } catch (error) {
      if (isFinal(error)) {
        for (const job of asked) if (jobs.delete(job)) job.fail(error);
        return;
      }
      const retryInMs = pause.errored();
      nextMs = monotonicMs() + retryInMs;
      onError(error, retryInMs);
    }
  };

  const run = async (): Promise<void> => {
    isRunning = true;
    while (jobs.size > 0) {
      // Ends early if somebody begins or ceases to follow a job.
      await alarm.sleep(leftMs());
      if (jobs.size > 0 && leftMs() <= 0) await lookOnce();
    }
    isRunning = false;
  };

  return {
    follow(follower) {
      const job = new FollowedJob(follower, isShared);
      jobs.add(job);
      if (isRunning) alarm.ring();
      else void run();
      return () => {
        if (jobs.delete(job)) alarm.ring();
      };
    },
  };
}

/** The app has ended its pool, in the words of node-postgres, postgres.js and PGlite. */
const POOL_ENDED = /after calling end|CONNECTION_ENDED|is closed/;

/** Whether no retry can help: a lost connection comes back, but not a missing table or permission. */
const isFinal = (error: unknown): boolean =>
  isQueueError(error) ||
  /^(28|3D|42)/.test(sqlState(error) ?? "") ||
  (error instanceof Error && POOL_ENDED.test(error.message));
