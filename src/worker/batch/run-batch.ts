import { type AttemptError, isAttemptError, QueueError } from "../../errors.js";
import type { Progress } from "../../tables/progress.js";
import { monotonicMs } from "../../time/clock.js";
import {
  type AttemptOptions,
  endOfReturn,
  endOfThrown,
  isCommitted,
  reportLate,
  tellStart,
  trackCommit,
} from "../attempt/attempt-end.js";
import type { CheckedBatch, CheckedHandlers } from "../attempt/check-handlers.js";
import type { Outcome } from "../attempt/outcome.js";
import { defer, refuseInDeferred } from "../hold/deferred.js";
import { attemptError, type HeldJob } from "../hold/held-job.js";
import type { CommitBatch } from "./commit-batch.js";
import { jointSignal, Member } from "./member.js";

export interface RunBatchOptions extends AttemptOptions {
  readonly handlers: CheckedHandlers;
  readonly commitBatch: CommitBatch;
  /** Takes what handlers report of their jobs. */
  readonly progress: (held: HeldJob, progress: Progress) => void;
}

/** Runs jobs of one name by one call of their handler, and tells how each ended. Never rejects. */
export type RunBatch = (jobs: readonly HeldJob[]) => Promise<ReadonlyMap<HeldJob, Outcome>>;

/** Creates the function that runs the batch handlers of a worker. */
export function createRunBatch(options: RunBatchOptions): RunBatch {
  return async (jobs) => {
    const nowMs = monotonicMs();
    for (const held of jobs) {
      held.start(nowMs);
      held.isTogether = jobs.length > 1;
      tellStart(options, held);
    }
    const ends = new Map<HeldJob, Outcome>();
    const members = await readable(options, jobs, ends);
    const end = await callHandler(options, members);
    for (const member of members) {
      const outcome = endOf(options, member, end);
      ends.set(Member.heldOf(member), outcome instanceof Promise ? await outcome : outcome);
    }
    return ends;
  };
}

/** Takes in those jobs whose payload this worker can read. The others end at once. */
async function readable(
  options: RunBatchOptions,
  jobs: readonly HeldJob[],
  ends: Map<HeldJob, Outcome>,
): Promise<readonly Member[]> {
  const members: Member[] = [];
  for (const held of jobs) {
    try {
      members.push(new Member(held, members.length, options.progress));
    } catch (error) {
      ends.set(held, await endOfThrown(options, held, error));
    }
  }
  return members;
}

/** How the call of a batch handler ended. */
interface CallEnd {
  readonly returned?: unknown;
  /** What it threw, or what ended a commit that it did not await. */
  readonly thrown?: { readonly error: unknown };
  /** Whether a commit came through. Then a job that it has not completed is not done. */
  readonly hasCommitted?: boolean;
}

async function callHandler(options: RunBatchOptions, members: readonly Member[]): Promise<CallEnd> {
  const [first] = members;
  if (first === undefined) return {};
  const { name } = first.job;
  const commits: Promise<unknown>[] = [];
  try {
    // A claim asks only for jobs that have a handler, and this one takes many.
    const { run } = options.handlers[name] as CheckedBatch;
    const returned = await run(new BatchContext(options, members, commits) as never);
    const hasCommitted = await isCommitted(options, members.map(Member.heldOf), commits);
    return { returned, hasCommitted };
  } catch (error) {
    await Promise.allSettled(commits);
    return { thrown: { error } };
  }
}

/** What a batch handler gets. The type `BatchContext` describes it for apps. */
class BatchContext {
  /** One getter for all of them, defined on each object, so that a copy has it too. */
  static readonly #lazy: PropertyDescriptor & ThisType<BatchContext> = {
    enumerable: true,
    get() {
      this.#signal ??= jointSignal(this.jobs);
      return this.#signal;
    },
  };
  readonly jobs: readonly Member[];
  readonly commit: (effect: Parameters<CommitBatch>[1]) => Promise<unknown>;
  readonly defer: (cleanUp: () => unknown) => void;
  #signal: AbortSignal | undefined;

  constructor(options: RunBatchOptions, members: readonly Member[], commits: Promise<unknown>[]) {
    this.jobs = members;
    const first = Member.heldOf(members[0] as Member);
    this.defer = (cleanUp) =>
      defer([first, ...members.slice(1).map(Member.heldOf)], cleanUp, options.emit);
    this.commit = (effect) => {
      refuseInDeferred(first, "commit was called");
      return trackCommit(commits, options.commitBatch(members, effect));
    };
    Object.defineProperty(this, "signal", BatchContext.#lazy);
  }

  get step(): never {
    throw new QueueError(
      "STEP_MISUSED",
      `Job "${this.jobs[0]?.job.name}" has a batch handler, which takes no steps. Give the job a handler function.`,
    );
  }
}

/** Decides how one job ends. What the app has said of it alone counts more than what ended all. */
function endOf(
  options: RunBatchOptions,
  member: Member,
  { returned, thrown, hasCommitted }: CallEnd,
): Outcome | Promise<Outcome> {
  const held = Member.heldOf(member);
  const rejection = Member.rejectionOf(member);
  if (held.commit === "committed") {
    if (thrown !== undefined) reportLate(options, held, thrown.error);
    return { kind: "committed" };
  }
  if (rejection !== undefined) return endOfOne(options, held, rejection.error);
  if (thrown !== undefined) return endOfThrown(options, held, thrown.error);
  if (hasCommitted) return endOfThrown(options, held, leftOut(held));
  const result: unknown = Array.isArray(returned) ? returned[member.index] : undefined;
  try {
    return endOfReturn(options, held, result);
  } catch (error) {
    const isOwn = isAttemptError(error, "RESULT_INVALID");
    return isOwn ? endOfOne(options, held, error) : endOfThrown(options, held, error);
  }
}

/** The error is about this job alone, so no other one can be to blame. */
function endOfOne(options: RunBatchOptions, held: HeldJob, error: unknown): Promise<Outcome> {
  held.isTogether = false;
  return endOfThrown(options, held, error);
}

const leftOut = (held: HeldJob): AttemptError =>
  attemptError(
    held,
    "LEASE_LOST",
    "it was not held any more when its batch was committed; nothing of it was written.",
  );
