/**
 * Runs a worker's background tasks, each in its own loop so that none delays another.
 *
 * Invariant: a request to run a task stays pending until a run that started after the request
 * succeeds. Until then `hasWork` is true, unless the task is failing. This keeps a drain from
 * returning, and a worker from going idle, with requested work left undone (ADR 0043).
 */
import { createRetryBackoff, monotonicMs, type WakeableTimer } from "../base/time.js";

/** A background task, such as pruning or waking parent jobs. */
export interface BackgroundTask {
  /** Identifies the task in `statement.errored` events and in {@link BackgroundTasks.runNow}. */
  readonly name: string;
  /**
   * True if the task polls the database for work. {@link BackgroundTasks.runNow} runs such tasks
   * early.
   */
  readonly pollsForWork?: boolean;
  /** Makes the worker count as busy until the task's first run ends, so a drain waits for it. */
  readonly isBusyUntilFirstRun?: boolean;
  /** Makes a shutdown wait for the run in flight, which must end early once `isStopping`. */
  readonly isAwaitedAtShutdown?: boolean;
  /**
   * Does the work that is due. May be called early. Errors are reported and retried with backoff.
   *
   * @returns The delay until the next run, in milliseconds.
   */
  run(run: TaskRun): Promise<number>;
  /** Whether the task has work queued in memory, not counting calls of `TaskHandle.request`. */
  hasWork?(): boolean;
  /** Called by {@link BackgroundTasks.runNow}, for a task that has to reset timers of its own. */
  runNow?(): void;
  /** Called when the worker begins to shut down. */
  stop?(): void;
  /**
   * Writes the task's buffered state to the database. Called before an idle worker stops querying,
   * and at the end of a shutdown.
   */
  flush?(): Promise<void>;
}

export interface TaskRun {
  /**
   * True if this run was explicitly requested, for example with `TaskHandle.request`. Unlike a
   * periodic run, it then keeps the worker from being reported as idle.
   */
  readonly isRequested: boolean;
  /** Makes the worker count as busy for the rest of this run, even if it was not requested. */
  readonly markBusy: () => void;
}

export interface TaskHandle {
  /** Runs the task soon, without making the worker count as busy. */
  readonly wake: () => void;
  /** Runs the task soon. The worker is not idle until that run has finished. */
  readonly request: () => void;
  /** True if a run of the task has been requested and has not started yet. */
  readonly hasPendingRequest: () => boolean;
}

export interface BackgroundTasksOptions {
  readonly createWakeableTimer: () => WakeableTimer;
  readonly onError: (name: string, error: unknown, retryInMs: number) => void;
}

interface TaskLoop {
  readonly task: BackgroundTask;
  readonly timer: WakeableTimer;
  isRunRequested: boolean;
  isBusy: boolean;
  isFailing: boolean;
  /** Resolves when the loop has exited. Undefined before the start. */
  exited?: Promise<void>;
}

export class BackgroundTasks {
  readonly #options: BackgroundTasksOptions;
  readonly #loops: TaskLoop[] = [];
  #isStopping = false;
  #shouldExitLoops = false;

  constructor(options: BackgroundTasksOptions) {
    this.#options = options;
  }

  /** Must be called before `start`. */
  add(task: BackgroundTask): TaskHandle {
    const timer = this.#options.createWakeableTimer();
    const isRunRequested = task.isBusyUntilFirstRun === true;
    const loop: TaskLoop = { task, timer, isRunRequested, isBusy: false, isFailing: false };
    this.#loops.push(loop);
    const request = (): void => requestRun(loop);
    return { wake: timer.wake, request, hasPendingRequest: () => loop.isRunRequested };
  }

  start(): void {
    for (const loop of this.#loops) loop.exited = this.#runLoop(loop);
  }

  /**
   * Whether any task keeps the worker busy. A task whose last run failed does not count. Its work
   * is still in the database, where `createNextDueQuery` finds it.
   */
  hasWork(): boolean {
    return this.#loops.some(
      (loop) => !loop.isFailing && (loop.isRunRequested || loop.isBusy || loop.task.hasWork?.()),
    );
  }

  /** Requests an immediate run of the named polling tasks, or of all polling tasks. */
  runNow(names?: readonly string[], except: readonly string[] = []): void {
    for (const loop of this.#loops) {
      if (!loop.task.pollsForWork || names?.includes(loop.task.name) === false) continue;
      if (except.includes(loop.task.name)) continue;
      loop.task.runNow?.();
      requestRun(loop);
    }
  }

  async flush(): Promise<void> {
    await Promise.all(this.#loops.map((loop) => this.#flush(loop)));
  }

  /** Begins the shutdown. Tasks keep running until `finish`, but should end lengthy work early. */
  stop(): void {
    this.#isStopping = true;
    for (const { task } of this.#loops) task.stop?.();
  }

  readonly isStopping = (): boolean => this.#isStopping;

  /**
   * Stops all tasks. Waits only for those with `flush` or `isAwaitedAtShutdown`: others may run
   * for a long time.
   */
  async finish(): Promise<void> {
    this.#shouldExitLoops = true;
    for (const { timer } of this.#loops) timer.wake();
    const awaited = this.#loops.filter(
      ({ task }) => task.flush !== undefined || task.isAwaitedAtShutdown,
    );
    await Promise.all(awaited.map(async (loop) => loop.exited?.then(() => this.#flush(loop))));
  }

  async #runLoop(loop: TaskLoop): Promise<void> {
    const backoff = createRetryBackoff();
    const markBusy = (): void => void (loop.isBusy = true);
    while (!this.#shouldExitLoops) {
      // A wake-up does not shorten the backoff after an error.
      let delayMs = backoff.untilMs() - monotonicMs();
      if (delayMs <= 0) {
        const { isRunRequested } = loop;
        loop.isRunRequested = false;
        loop.isBusy = isRunRequested;
        try {
          delayMs = await loop.task.run({ isRequested: isRunRequested, markBusy });
          loop.isBusy = loop.isFailing = false;
          backoff.reset();
        } catch (error) {
          loop.isRunRequested ||= isRunRequested;
          loop.isFailing = true;
          delayMs = backoff.recordError();
          this.#options.onError(loop.task.name, error, delayMs);
        }
      }
      if (!this.#shouldExitLoops) await loop.timer.sleep(delayMs);
    }
  }

  async #flush({ task }: TaskLoop): Promise<void> {
    await task.flush?.().catch((error: unknown) => this.#options.onError(task.name, error, 0));
  }
}

function requestRun(loop: TaskLoop): void {
  loop.isRunRequested = true;
  loop.timer.wake();
}
