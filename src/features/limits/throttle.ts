/**
 * When a job throttles its queue or limit key, its worker releases the matching jobs that it has
 * already claimed. Later claims see the throttle in the database (`engine/settle/throttle-sql.ts`).
 */
import { monotonicMs } from "../../base/time.js";
import type { WorkerContext, WorkerFeature } from "../../engine/context.js";
import type { LeasedJob } from "../../engine/lease/leased-job.js";

/**
 * How long a worker remembers that a queue or key was throttled, in order to release jobs from
 * claims sent before then. No claim stays in flight this long.
 */
const THROTTLE_TTL_MS = 60_000;

/** The empty limit key stands for the whole queue. */
const throttleId = (queue: string, limitKey: string): string => `${queue}\0${limitKey}`;

type ThrottleHooks = Required<Pick<WorkerFeature, "onThrottle" | "beforeRun">>;

export function createThrottleHooks({ leasedJobs }: WorkerContext): ThrottleHooks & {
  /**
   * Call after a job has been settled, at which point any throttle that it set is in the database.
   */
  onJobEnd(leased: LeasedJob): void;
} {
  /**
   * Maps a throttled queue or limit key to the time from which claims are sure to see the throttle.
   * Entries are kept in the order of their last update.
   */
  const invisibleUntil = new Map<string, number>();
  /**
   * Jobs whose handlers asked to throttle a queue or key, until that request is in the database.
   */
  const unsettledThrottles = new Map<LeasedJob, string>();

  const setInvisibleUntil = (name: string, untilMs: number): void => {
    invisibleUntil.delete(name);
    invisibleUntil.set(name, untilMs);
  };

  const releaseIf = (jobs: Iterable<LeasedJob>, isThrottled: (name: string) => boolean): void => {
    for (const leased of jobs) {
      const { queue, limitKey } = leased.job;
      if (leased.phase !== "waiting") continue;
      if (isThrottled(throttleId(queue, "")) || isThrottled(throttleId(queue, limitKey ?? "")))
        leased.throttle();
    }
  };

  return {
    onThrottle(leased, { throttle, delayMs }) {
      const limitKey = throttle === "queue" ? "" : leased.job.limitKey;
      if (limitKey === null) return;
      const name = throttleId(leased.job.queue, limitKey);
      unsettledThrottles.set(leased, name);
      setInvisibleUntil(name, Math.max(monotonicMs() + delayMs, invisibleUntil.get(name) ?? 0));
      releaseIf(leasedJobs.all(), (other) => other === name);
    },
    onJobEnd(leased) {
      const name = unsettledThrottles.get(leased);
      if (name === undefined) return;
      unsettledThrottles.delete(leased);
      setInvisibleUntil(name, monotonicMs());
    },
    beforeRun(jobs, { sentAtMs }) {
      if (invisibleUntil.size === 0) return;
      releaseIf(jobs, (name) => sentAtMs < (invisibleUntil.get(name) ?? 0));
      for (const [name, untilMs] of invisibleUntil) {
        if (untilMs > sentAtMs - THROTTLE_TTL_MS) break;
        invisibleUntil.delete(name);
      }
    },
  };
}
