import { inBackground } from "../../base/time.js";
import type { HandlerJob } from "../../engine/attempt/attempt-end.js";
import { type HeldJob, isLastAttempt } from "../../engine/hold/held-job.js";
import { idOf, type KnownSteps } from "./known-steps.js";
import type { EndedStep } from "./sql.js";
import type { StepErrors } from "./step-errors.js";
import type { Interest, ValueOrder } from "./step-promises.js";
import { stepAtHand } from "./step-rules.js";

/** The waits that a handler is in. Mostly its run ends first, but a wait can also end while steps are at work. */
export interface RunWaits {
  /** Gives the end of a wait that is written, if it is over or ends in this run. Never settles otherwise. */
  until(id: string, interest: Interest): Promise<EndedStep>;
  /** Looks which waits are over, and gives the handler their values. */
  look(position?: number): Promise<void>;
  /** The waits that the handler is in. One that has lost a race does not count. */
  ids(): readonly string[];
  /**
   * Opens the waits again that have lost a race in an earlier run, but not in this one: the code has changed, or a
   * requeue has taken back the winner. Tells whether there were any.
   */
  reopen(): boolean;
  /** For each wait for a message, by its name: whether the handler has got its end by now. */
  received(): Record<string, boolean>;
  /** The run is over: their times are not checked any more. */
  stop(): void;
}

interface Waiter {
  readonly interest: Interest;
  readonly tell: (ended: EndedStep) => void;
  /** Whether its value waits for its turn. */
  isInLine: boolean;
}

/** How often a run checks whether the time of a wait is over, in milliseconds. */
const DUE_CHECK_MS = 100;

const MESSAGE = idOf("message", "");
const isForMessage = (id: string): boolean => id.startsWith(MESSAGE);

/** Creates them for one run. */
export function createRunWaits(
  held: HeldJob,
  steps: KnownSteps,
  work: RunWork,
  order: ValueOrder,
): RunWaits {
  const waiting = new Map<string, Waiter>();
  /** The waits whose ends were handed over. */
  const told = new Map<string, Waiter>();
  /** Those for messages among them that nobody awaited by then. If one loses a later race, it still gives its message back. */
  const unread = new Map<string, Interest>();
  let dueCheck: NodeJS.Timeout | undefined;
  let isStopped = false;

  const tellIfOver = (id: string): void => {
    const ended = steps.ended(id);
    const waiter = waiting.get(id);
    if (ended === undefined || waiter === undefined || waiter.interest.isLost || waiter.isInLine)
      return;
    waiter.isInLine = true;
    void work.add(async () => {
      await order.turn(ended.position);
      waiter.isInLine = false;
      // A value before it may have won a race against it.
      if (waiter.interest.isLost || steps.ended(id) !== ended) return tellIfOver(id);
      waiting.delete(id);
      told.set(id, waiter);
      if (isForMessage(id) && !waiter.interest.isAwaited) unread.set(id, waiter.interest);
      waiter.interest.position = ended.position;
      waiter.tell(ended);
    });
  };

  const look = async (position?: number): Promise<void> => {
    for (const id of await steps.endWaits(position)) tellIfOver(id);
  };

  const stop = (): void => {
    isStopped = true;
    clearInterval(dueCheck);
  };

  /** After an error, the next run looks again. */
  const lookBeside = (): void => {
    if (!isStopped && held.commit === "none") void work.add(() => look().catch(stop));
  };

  /** A sleep or a time-out also ends beside a long step, so that it can win a race against it. */
  const checkDue = (): void => {
    if (held.abortReason !== undefined) stop();
    else if (steps.needsLook) lookBeside();
  };

  const follow = (id: string): void => {
    const interest = waiting.get(id)?.interest ?? unread.get(id);
    if (interest === undefined) return;
    // A message that a loser gives back may be for another wait.
    if (steps.noteRaces(id, interest) && (!interest.isLost || steps.awaitsMessage)) lookBeside();
    tellIfOver(id);
    work.checkIdle();
  };

  const wanted = (): readonly (readonly [string, Waiter])[] =>
    [...waiting].filter(([, { interest }]) => !interest.isLost);

  return {
    until: (id, interest) =>
      new Promise((tell) => {
        waiting.set(id, { interest, tell, isInLine: false });
        if (!isStopped && steps.ended(id) === undefined)
          dueCheck ??= inBackground(setInterval(checkDue, DUE_CHECK_MS));
        interest.onChange = () => follow(id);
        follow(id);
      }),
    look,
    ids: () => wanted().map(([id]) => id),
    reopen() {
      const lost = wanted().filter(([id]) => steps.isLost(id));
      for (const [id, { interest }] of lost) steps.setRaces(id, interest);
      if (lost.length > 0) void work.add(() => look().catch(stop));
      return lost.length > 0;
    },
    received() {
      return Object.fromEntries(
        [...waiting, ...told]
          .filter(([id]) => isForMessage(id))
          .map(([id, { interest }]) => [
            id.slice(MESSAGE.length),
            told.has(id) && interest.isAwaited && !interest.isLost,
          ]),
      );
    },
    stop,
  };
}

/** What one run of a handler has at work. The run does not end in the middle of it. */
export interface RunWork {
  /** @param counts Whether an error of this work is one that `ended` throws. */
  add<T>(work: () => Promise<T>, counts?: (error: unknown) => boolean): Promise<T>;
  /**
   * Waits until nothing is at work.
   *
   * @throws the first error meanwhile, after all the other work has ended.
   */
  ended(): Promise<void>;
  isIdle(): boolean;
  /** Calls `onIdle` if nothing is at work for the next two turns of the event loop. Each end of work does that too. */
  checkIdle(): void;
}

/** Creates it for one run. */
export function createRunWork(onIdle: () => void): RunWork {
  const atWork = new Set<Promise<unknown>>();
  const errors: unknown[] = [];
  let checks = 0;

  const checkIdle = (): void => {
    checks += 1;
    const check = checks;
    const tell = (): void => {
      if (checks === check && atWork.size === 0) onIdle();
    };
    if (atWork.size === 0) setImmediate(() => setImmediate(tell));
  };

  return {
    async add(work, counts) {
      const running = work();
      atWork.add(running);
      try {
        return await running;
      } catch (error) {
        if (counts?.(error) !== false) errors.push(error);
        throw error;
      } finally {
        atWork.delete(running);
        checkIdle();
      }
    },
    async ended() {
      const earlier = errors.length;
      while (atWork.size > 0) {
        await Promise.allSettled(atWork);
        // First the handler acts on what has just come: it may throw.
        await new Promise(setImmediate);
      }
      if (errors.length > earlier) throw errors[earlier];
    },
    isIdle: () => atWork.size === 0,
    checkIdle,
  };
}

/** Node shows getters as `[Getter]`, unless an object has this function. */
const INSPECT = Symbol.for("nodejs.util.inspect.custom");

/**
 * What `job.attempt` and `job.isLastAttempt` tell a durable function, in which each new step gives the attempts back.
 *
 * Invariant: a function that was told of its last attempt gets no retry for an error of that attempt. Otherwise
 * `catch (error) { if (job.isLastAttempt) await step("refund", …); throw error }` would refund, and then ship.
 * A function that never asks has not given up, and keeps the attempts that its steps bring.
 */
export class RunAttempts {
  readonly #held: HeldJob;
  readonly #errors: StepErrors;
  readonly #isGivenBack: () => boolean;
  #wasToldOfLast = false;
  /** For each step with options: whether its present try is the last. */
  readonly #tries = new Map<string | undefined, boolean>();

  /** @param isGivenBack Whether a later run goes on from here, whatever the handler throws. */
  constructor(held: HeldJob, errors: StepErrors, isGivenBack: () => boolean) {
    this.#held = held;
    this.#errors = errors;
    this.#isGivenBack = isGivenBack;
  }

  /** Turns the two fields into getters, which copies and JSON read too. A job that the app has frozen stays as it is. */
  showOn(job: HandlerJob): void {
    Reflect.defineProperty(job, "attempt", { get: () => this.#attempt() });
    Reflect.defineProperty(job, "isLastAttempt", { get: () => this.#isLast() });
    Reflect.defineProperty(job, INSPECT, { value: () => ({ ...job }) });
  }

  /** Inside of a step with options, `isLastAttempt` is about the step's own tries. */
  noteTry(step: string, isLast: boolean): void {
    this.#tries.set(step, isLast);
  }

  /** Whether the job fails if the attempt ends with this error, though steps may have given the attempts back. */
  isLastFor(error: unknown): boolean {
    return this.#wasToldOfLast && this.#errors.isOfLastAttempt(error);
  }

  #attempt(): number {
    const { attempts, maxAttempts } = this.#held.job;
    if (!this.#handlesLastError()) return attempts;
    this.#wasToldOfLast = true;
    return Math.max(attempts, maxAttempts);
  }

  #isLast(): boolean {
    const isLastTry = this.#tries.get(stepAtHand(this.#held));
    if (isLastTry !== undefined) return isLastTry;
    const isLast =
      !this.#isGivenBack() && (isLastAttempt(this.#held.job) || this.#handlesLastError());
    this.#wasToldOfLast ||= isLast;
    return isLast;
  }

  /** The function of a step does not count: its own error is judged by the attempts that the job has by then. */
  #handlesLastError(): boolean {
    return this.#errors.isOfLastAttempt() && stepAtHand(this.#held) === undefined;
  }
}
