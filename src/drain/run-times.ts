/** Estimates from recent runs how much time a drain needs for another job of the same name. */

const RUNS_PER_NAME = 100;
/** The next run may exceed the longest so far by this fraction, up to the grace period. */
const LONGEST_RUN_MARGIN = 0.25;
/** Runs of up to this multiple of the usual time are always allowed for. */
const USUAL_RUN_FACTOR = 1.5;
/** The further fraction of a call that is given up for rare slow runs. */
const RARE_RUN_SHARE = 0.06;
/** With this fraction of a call left, any job may start: the next call would have little more. */
const MAX_NEEDED_SHARE = 0.8;
const MAX_SKIPS = 3;

export interface CallBudget {
  /** The time from the start of a call until it aborts its handlers. */
  readonly budgetMs: number;
  /** The end of that time, in which no job starts anyway. */
  readonly graceMs: number;
}

export class RunTimes {
  readonly #byName = new Map<string, number[]>();
  readonly #skipsSinceRun = new Map<string, number>();

  record(name: string, tookMs: number): void {
    const times = this.#byName.get(name) ?? [];
    if (times.push(tookMs) > RUNS_PER_NAME) times.shift();
    this.#byName.set(name, times);
    this.#skipsSinceRun.delete(name);
  }

  /** Notes that a call ended without time for a name. Outdated times must not block it forever. */
  recordSkip(name: string): void {
    const skips = (this.#skipsSinceRun.get(name) ?? 0) + 1;
    this.#skipsSinceRun.set(name, skips);
    if (skips >= MAX_SKIPS) this.#byName.delete(name);
  }

  /** The time that must be left for a job to start. Zero until one of its name has run. */
  neededMs(name: string, { budgetMs, graceMs }: CallBudget): number {
    const times = this.#byName.get(name) ?? [];
    const longestMs = Math.max(0, ...times);
    // Without the longest run, so that one outlier does not hold back many short jobs.
    const othersMs = times.reduce((sum, ms) => sum + ms, 0) - longestMs;
    const usualMs = othersMs / Math.max(1, times.length - 1);
    return Math.min(
      longestMs + Math.min(LONGEST_RUN_MARGIN * longestMs, graceMs),
      USUAL_RUN_FACTOR * usualMs + graceMs + RARE_RUN_SHARE * budgetMs,
      MAX_NEEDED_SHARE * budgetMs,
    );
  }
}
