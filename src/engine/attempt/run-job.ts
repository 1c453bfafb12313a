import { monotonicMs } from "../../base/time.js";
import { completeBatch, holdBatch } from "../../features/batches/sql.js";
import {
  createCommitBatch,
  createRunBatch,
  type RunBatchOptions,
} from "../../features/batches/worker.js";
import type { RunSteps } from "../../features/steps/create-steps.js";
import { takeSignal } from "../../features/steps/watched-signal.js";
import type { Progress } from "../../row/types.js";
import type { WorkerContext } from "../context.js";
import { defer, refuseInDeferred } from "../hold/forced-ends.js";
import type { HeldJob } from "../hold/held-job.js";
import type { Holdings, RunJob } from "../hold/holdings.js";
import type { Batch } from "../hold/slots.js";
import {
  type AttemptOptions,
  describeJob,
  endOfReturn,
  endOfThrown,
  type HandlerJob,
  isCommitted,
  readPayload,
  resultText,
  tellStart,
  trackCommit,
} from "./attempt-end.js";
import { type CommitEffect, type CommitJob, createCommit } from "./commit.js";
import { guardJob } from "./commit-sql.js";
import type { CheckedHandlers } from "./handlers.js";
import type { Outcome } from "./outcome.js";

export interface RunJobOptions extends AttemptOptions {
  readonly handlers: CheckedHandlers;
  readonly commit: CommitJob;
  /** Makes the steps of a run, for handlers that take any. */
  readonly steps: (held: HeldJob, holdings: Holdings) => RunSteps;
  /** Takes what handlers report of their jobs. */
  readonly progress: (held: HeldJob, progress: Progress) => void;
}

/**
 * Creates the function that runs the handler of a job.
 *
 * Steps that most jobs do not need are functions of their own. An async function allocates memory
 * for each of its variables, which was a third of what a worker allocated for a short job.
 */
function createRunJob(options: RunJobOptions): RunJob {
  return async (held, _, holdings) => {
    held.start(monotonicMs());
    tellStart(options, held);
    const used: Used = { holdings, commits: [], steps: undefined };
    try {
      const returned = await callHandler(options, held, used);
      if (hasEnds(used) && (await endsByCommit(options, held, used))) return { kind: "committed" };
      return endOfReturn(options, held, returned);
    } catch (error) {
      await Promise.allSettled([...used.commits, used.steps?.run.finish("threw")]);
      const judge = (thrown: unknown): Promise<Outcome> => endOfThrown(options, held, thrown);
      return used.steps?.run.endOfThrown(error, judge) ?? judge(error);
    }
  };
}

/** What a handler has used of its context. */
interface Used {
  /** Its steps end the run there when the handler only waits. */
  readonly holdings: Holdings;
  readonly commits: Promise<unknown>[];
  steps: RunSteps | undefined;
}

/** Whether its return may not be the end: a commit or a step may still be at work. */
const hasEnds = ({ commits, steps }: Used): boolean => commits.length > 0 || steps !== undefined;

/** Starts the handler. Notes in `used` what it uses. */
function callHandler(options: RunJobOptions, held: HeldJob, used: Used): unknown {
  const handler = options.handlers[held.job.name];
  // A claim asks only for jobs that have a handler.
  if (typeof handler !== "function")
    throw new TypeError(`Job "${held.job.name}" has no handler of its own.`);
  const commit: CommitEffect = (effect) => {
    refuseInDeferred(held, "commit was called");
    return trackCommit(
      used.commits,
      used.steps?.run.commit((given) => options.commit(held, given), effect) ??
        options.commit(held, effect),
    );
  };
  return handler(new Context(options, held, commit, used) as never);
}

/** What a handler gets, as `HandlerContext` describes it. */
class Context {
  /** One getter for all contexts. A getter for each object took 0.8 µs more for each job. */
  static readonly #signal: PropertyDescriptor & ThisType<Context> = {
    enumerable: true,
    get() {
      return takeSignal(this.#held);
    },
  };
  static readonly #step: PropertyDescriptor & ThisType<Context> = {
    enumerable: true,
    get() {
      if (this.#used.steps === undefined) {
        this.#used.steps = this.#steps(this.#held, this.#used.holdings);
        this.#used.steps.run.attempts.showOn(this.job);
      }
      return this.#used.steps.step;
    },
  };
  readonly #held: HeldJob;
  readonly #steps: RunJobOptions["steps"];
  readonly #used: Used;
  readonly payload: unknown;
  readonly job: HandlerJob;
  readonly commit: CommitEffect;
  readonly progress: (progress: Progress) => void;
  readonly defer: (cleanUp: () => unknown) => void;

  constructor(options: RunJobOptions, held: HeldJob, commit: CommitEffect, used: Used) {
    this.#held = held;
    this.#steps = options.steps;
    this.#used = used;
    this.payload = readPayload(held);
    this.job = describeJob(held);
    this.commit = commit;
    this.progress = (given) => options.progress(held, given);
    this.defer = (cleanUp) => defer([held], cleanUp, options.emit);
    // Defined on the object itself, so that a copy of the context has them too. Both in one call take twice as long.
    Object.defineProperty(this, "signal", Context.#signal);
    Object.defineProperty(this, "step", Context.#step);
  }
}

/** Waits for the steps and commits that are still at work, and tells whether a commit has completed the job. */
async function endsByCommit(options: RunJobOptions, held: HeldJob, used: Used): Promise<boolean> {
  await used.steps?.run.finish("returned");
  return isCommitted(options, [held], used.commits);
}

/** Creates the way of a worker's jobs through their handlers, `commit` included. */
export function createJobRunner(
  context: WorkerContext,
  ofFeatures: Pick<RunJobOptions, "steps" | "progress" | "onUnreadable">,
): RunJob {
  const { tables, transact, maxResultBytes } = context;
  const { processedKeysMs } = context.settings.retention;
  return runEither({
    ...context,
    ...ofFeatures,
    isReadOnly: context.connections.access.ask,
    commit: createCommit({
      transact,
      guard: guardJob(tables, processedKeysMs),
      resultText: (held, result) => resultText(held, result, maxResultBytes),
    }),
    commitBatch: createCommitBatch({
      transact,
      hold: (executor, items) => holdBatch(executor, tables, items),
      complete: (executor, items) => completeBatch(executor, tables, items, processedKeysMs),
      maxResultBytes,
    }),
  });
}

/** Creates the function that runs jobs one by one, or as a part of their batch. */
export function runEither(options: RunJobOptions & RunBatchOptions): RunJob {
  const runAlone = createRunJob(options);
  const runBatch = createRunBatch(options);
  const runTogether = (held: HeldJob, batch: Batch): Promise<Outcome> => {
    batch.ends ??= runBatch(batch.jobs);
    return batch.ends.then((ends) => ends.get(held) as Outcome);
  };
  // Not "async": that would keep a frame for each job, and these are many.
  return (held, batch, holdings) =>
    batch === undefined ? runAlone(held, batch, holdings) : runTogether(held, batch);
}
