/**
 * Tracks a worker's slow steps so that operators can see them. A step gets its row only when it
 * finishes, so until then its name is stored in the job's `progress` column (ADR 0060). A fast step
 * costs no extra statement or timer.
 */
import { sanitizeString } from "../../base/sanitize-error.js";
import { monotonicMs } from "../../base/time.js";
import type { LeasedJob } from "../../engine/lease/leased-job.js";
import { MAX_UNFINISHED_STEPS, type ReportedSteps } from "../../row/progress.js";

interface RunningStep {
  readonly leased: LeasedJob;
  readonly name: string;
  readonly startedAtMs: number;
}

const SLOW_STEP_THRESHOLD_MS = 1_000;
const SLOW_STEP_CHECK_MS = 500;

/**
 * Tracks running steps, to find those that take a second or longer.
 *
 * @param wake Called when `dueMs()` becomes finite, so that the caller can set its timer.
 */
export function createSlowStepTracker(wake: () => void) {
  const recentSteps = new Set<RunningStep>();
  const slowSteps = new WeakMap<LeasedJob, Set<RunningStep>>();
  const changed = new Set<LeasedJob>();
  let dueMs = Infinity;

  const scheduleCheck = (): void => {
    if (dueMs !== Infinity) return;
    dueMs = monotonicMs() + SLOW_STEP_CHECK_MS;
    wake();
  };

  return {
    /**
     * Starts tracking a step.
     * @returns A function to call when the step finishes.
     */
    watch(leased: LeasedJob, name: string): (hasThrown: boolean) => void {
      const step = { leased, name, startedAtMs: monotonicMs() };
      recentSteps.add(step);
      scheduleCheck();
      return (hasThrown) => {
        if (recentSteps.delete(step)) return;
        slowSteps.get(leased)?.delete(step);
        // A step that succeeded now has a row in the steps table, which shows that it finished. A
        // step that threw has none, so the stored list of slow steps must be rewritten.
        if (!hasThrown) return;
        changed.add(leased);
        scheduleCheck();
      };
    },
    /**
     * When to call `collectChangedJobs` next, on the monotonic clock. `Infinity` while no step is
     * running.
     */
    dueMs: (): number => dueMs,
    /** Returns the jobs whose list of slow steps has changed and must be written. */
    collectChangedJobs(): readonly LeasedJob[] {
      const nowMs = monotonicMs();
      if (nowMs < dueMs) return [];
      for (const step of recentSteps) {
        if (nowMs - step.startedAtMs < SLOW_STEP_THRESHOLD_MS) break;
        recentSteps.delete(step);
        const jobSteps = slowSteps.get(step.leased) ?? new Set<RunningStep>();
        slowSteps.set(step.leased, jobSteps.add(step));
        changed.add(step.leased);
      }
      dueMs = recentSteps.size > 0 ? nowMs + SLOW_STEP_CHECK_MS : Infinity;
      const jobs = [...changed].filter(({ phase }) => phase === "running");
      changed.clear();
      return jobs;
    },
    /**
     * Returns the job's running steps that have taken a second or longer. Undefined if no step of
     * this run has taken that long, or if it has ended, since its outcome then has the final list.
     */
    getSlowSteps(leased: LeasedJob): ReportedSteps | undefined {
      const steps = slowSteps.get(leased);
      if (steps === undefined || leased.phase !== "running") return undefined;
      const named = [...steps].slice(0, MAX_UNFINISHED_STEPS).map(({ name, startedAtMs }) => ({
        name: sanitizeString(name, name.length),
        forMs: Math.round(monotonicMs() - startedAtMs),
      }));
      return { run: leased.job.leaseVersion, named };
    },
  };
}
