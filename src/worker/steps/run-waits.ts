import type { EndedStep } from "../../queries/steps/load-steps.js";
import { inBackground } from "../../time/clock.js";
import type { HeldJob } from "../hold/held-job.js";
import { idOf, type KnownSteps } from "./known-steps.js";
import type { RunWork } from "./run-work.js";
import type { Interest } from "./step-promises.js";
import type { ValueOrder } from "./value-order.js";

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
