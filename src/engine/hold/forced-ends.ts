/** Ends attempts whose handlers go on, and calls the functions that a run has given to `defer`. */
import { AsyncLocalStorage } from "node:async_hooks";
import { captureContext } from "../../base/async-context.js";
import type { QueueEvent } from "../../base/events.js";
import { invalidOption } from "../../base/options.js";
import { attemptEventError } from "../../base/read-error.js";
import { monotonicMs } from "../../base/time.js";
import { QueueError } from "../../errors.js";
import { type Outcome, outcomeOf } from "../attempt/outcome.js";
import { type Deferred, eventAttempt, type HeldJob } from "./held-job.js";

/** Ends attempts whose handlers go on: they take too long, were cancelled, or ignore their abort. */
export interface ForcedEnds {
  timeOut(held: HeldJob): void;
  cancel(held: HeldJob): void;
  /** Its handler has ignored its abort for long, and has lost its slot. */
  giveUp(held: HeldJob): void;
  /**
   * Its worker stops, and waits no longer for its handler. If only a deferred function hangs, the outcome is written.
   *
   * @returns Resolves when the deferred functions that were left have ended.
   */
  abandon(held: HeldJob): Promise<void>;
  /** Ends the attempts that had to wait: for the server, or for the end of their time. */
  goOn(): void;
}

export interface ForcedEndsOptions {
  readonly end: (held: HeldJob, outcome: Outcome) => void;
  /** Whether only so many jobs of a queue may run at once, in all workers. */
  readonly isBounded: (queue: string) => boolean;
  /** Whether outcomes get through to the server, as far as is known. */
  readonly canSettle: () => boolean;
}

/** How long a handler without a time limit may hold up the follow-up of its cancel, in milliseconds from its start. */
const MOST_HELD_UP_MS = 900_000;

/**
 * Whether a cancelled job is to stay with its handler, although that ignores its abort. The follow-up
 * could not undo what the handler is still doing.
 */
const holdsUpFollowUp = (held: HeldJob): boolean =>
  held.definition.whenCancelled !== undefined &&
  held.abortReason?.code === "JOB_CANCELLED" &&
  held.phase === "running" &&
  !held.hasLostLease &&
  monotonicMs() - held.startedAtMs < (held.definition.timeoutMs ?? MOST_HELD_UP_MS);

export function createForcedEnds({ end, isBounded, canSettle }: ForcedEndsOptions): ForcedEnds {
  /** Jobs without a lease: while the server is away nobody else can start them, and each handler that still returns has done its job. */
  const waiting = new Set<HeldJob>();
  /** Jobs whose handlers have lost their slots, and hold up a follow-up. */
  const holdingUp = new Set<HeldJob>();

  /**
   * Whether a job that is told to end is settled only once its handler has returned, or is given up:
   *
   * - A commit under way decides by itself.
   * - A step at work could not be recorded after that, and its call would be repeated.
   * - The follow-up of a cancel must not undo beside a handler that goes on.
   * - The next run is to find free what deferred functions release.
   * - The next job of an ordering key must not start beside a handler that goes on.
   * - Neither must one more job of a queue than its limit allows.
   */
  const waitsForHandler = ({
    phase,
    commit,
    stepsAtWork,
    deferred,
    job,
    definition,
  }: HeldJob): boolean =>
    phase === "running" &&
    (commit !== "none" ||
      stepsAtWork > 0 ||
      deferred !== undefined ||
      definition.whenCancelled !== undefined ||
      job.orderingKey !== null ||
      isBounded(job.queue));

  /**
   * If its commit comes through after all, the server lets one of the two win. A deferred function that hangs changes
   * no outcome. But a job is not done before `around` has ended, which may still have to save the handler's work.
   */
  const endNow = (held: HeldJob): void => {
    const outcome = waitingOutcome(held);
    const isEarly = held.isInAround && outcome?.kind === "done";
    end(held, outcome === undefined || isEarly ? outcomeOf(held.abortReason, held) : outcome);
  };

  const giveUp = (held: HeldJob): void => {
    void giveUpDeferred(held);
    if (holdsUpFollowUp(held)) holdingUp.add(held);
    else if (held.hasLostLease) waiting.add(held);
    else endNow(held);
  };

  return {
    timeOut(held) {
      const { timeoutMs } = held.definition;
      held.abort("ATTEMPT_TIMED_OUT", `it ran longer than its timeout, ${timeoutMs} ms.`);
      if (!waitsForHandler(held)) endNow(held);
    },
    cancel(held) {
      held.abort("JOB_CANCELLED", "it was cancelled.");
      if (!waitsForHandler(held)) end(held, { kind: "cancel" });
    },
    giveUp,
    abandon(held) {
      if (waitingOutcome(held) !== undefined) endNow(held);
      return giveUpDeferred(held);
    },
    goOn() {
      for (const held of holdingUp)
        if (!holdsUpFollowUp(held) && holdingUp.delete(held)) giveUp(held);
      if (waiting.size === 0 || !canSettle()) return;
      waiting.forEach(endNow);
      waiting.clear();
    },
  };
}

/** The list to which the deferred function belongs that is being called. */
const calling = new AsyncLocalStorage<Deferred>();

/** The outcomes that wait for deferred functions, and since when. */
const waiting = new WeakMap<HeldJob, { readonly outcome: Outcome; readonly sinceMs: number }>();

/**
 * Takes a function that is called when the run of these jobs ends, in the present async context.
 *
 * @param jobs The job of a handler, or all of a batch. Events name the first.
 * @throws {QueueError} `INVALID_OPTION` when `cleanUp` is no function.
 */
export function defer(
  jobs: readonly [HeldJob, ...HeldJob[]],
  cleanUp: () => unknown,
  emit: ((event: QueueEvent) => void) | undefined,
): void {
  if (typeof cleanUp !== "function")
    throw invalidOption("defer()", "a function, such as () => lock.release()", cleanUp);
  const [first] = jobs;
  const deferred = first.deferred ?? createDeferred();
  for (const held of jobs) held.deferred = deferred;
  const inContext = captureContext();
  deferred.add(async () => {
    try {
      await inContext(() => calling.run(deferred, async () => await cleanUp()));
    } catch (error) {
      emit?.({ type: "defer.errored", ...eventAttempt(first), error: attemptEventError(error) });
    }
  });
  if (first.hasRunEnded) void deferred.run();
}

/**
 * Calls the deferred functions of a run whose handler has ended or waits.
 *
 * @returns The outcome to write. The first one counts, since a handler that waits may return meanwhile.
 */
export async function runDeferred(held: HeldJob, outcome: Outcome): Promise<Outcome> {
  if (!waiting.has(held)) waiting.set(held, { outcome, sinceMs: monotonicMs() });
  await held.deferred?.run();
  return waitingOutcome(held) ?? outcome;
}

/** Has another outcome written in place of the one that waits for deferred functions. */
export function replaceOutcome(held: HeldJob, outcome: Outcome): void {
  waiting.set(held, { outcome, sinceMs: monotonicMs() });
}

/** The outcome that waits for deferred functions, as it is to be written now: their time is part of a sleep. */
export function waitingOutcome(held: HeldJob): Outcome | undefined {
  const { outcome, sinceMs = 0 } = waiting.get(held) ?? {};
  if (outcome?.kind !== "wait") return outcome;
  return { ...outcome, dueInMs: Math.max(0, outcome.dueInMs - (monotonicMs() - sinceMs)) };
}

/** Nobody waits for the handler of this job any longer. Resolves when the functions that were left have ended. */
function giveUpDeferred(held: HeldJob): Promise<void> {
  held.deferred ??= createDeferred();
  return held.deferred.giveUp();
}

/** @throws {QueueError} `STEP_MISUSED` when it is called inside of a function that this run has deferred. */
export function refuseInDeferred({ deferred }: HeldJob, what: string): void {
  if (deferred !== undefined && calling.getStore() === deferred)
    throw new QueueError(
      "STEP_MISUSED",
      `${what} inside of a deferred function, which runs when the run has ended. Use finally for that.`,
    );
}

function createDeferred(): Deferred {
  const calls: (() => Promise<void>)[] = [];
  /** The calls that have begun. Empty until the run ends. */
  const begun: Promise<void>[] = [];
  let hasEnded = false;
  let rest: Promise<void> | undefined;

  const callAll = async (): Promise<void> => {
    hasEnded = true;
    for (let call = calls.pop(); call !== undefined; call = calls.pop()) await call();
  };

  return {
    add: (call) => void (hasEnded ? begun.push(call()) : calls.push(call)),
    async run() {
      if (!hasEnded) begun.push(callAll());
      // The list may grow meanwhile.
      for (const each of begun) await each;
    },
    giveUp() {
      hasEnded = true;
      if (rest === undefined && calls.length > 0) {
        rest = callAll();
        begun.push(rest);
      }
      return rest ?? Promise.resolve();
    },
  };
}
