import { AsyncLocalStorage } from "node:async_hooks";
import { captureContext } from "../../context/capture-context.js";
import { QueueError } from "../../errors.js";
import { attemptEventError } from "../../instrumentation/event-error.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import { invalidOption } from "../../options/option-checks.js";
import { monotonicMs } from "../../time/clock.js";
import type { Outcome } from "../attempt/outcome.js";
import { type Deferred, eventAttempt, type HeldJob } from "./held-job.js";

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

/** The outcome that waits for deferred functions, as it is to be written now: their time is part of a sleep. */
export function waitingOutcome(held: HeldJob): Outcome | undefined {
  const { outcome, sinceMs = 0 } = waiting.get(held) ?? {};
  if (outcome?.kind !== "wait") return outcome;
  return { ...outcome, dueInMs: Math.max(0, outcome.dueInMs - (monotonicMs() - sinceMs)) };
}

/** Nobody waits for the handler of this job any longer. Resolves when the functions that were left have ended. */
export function giveUpDeferred(held: HeldJob): Promise<void> {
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
  /** What was begun. Empty until the run ends. */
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
      if (rest === undefined) {
        rest = callAll();
        begun.push(rest);
      }
      return rest;
    },
  };
}
