import type { Delivery } from "../../queries/steps/deliver-messages.js";
import type { Alarm } from "../../time/alarm.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import { createRetryPause } from "../../time/retry-pause.js";
import { createWatchedSteps, type WatchedStepsOptions } from "./watched-steps.js";

/**
 * Wakes jobs that wait in a step: when the last of their children has ended, and when a message has come. What
 * nobody has woken is found once a minute, whatever was lost.
 *
 * If nobody uses steps, this asks once at its start and sends nothing else: a scan tells when that changes. If the app
 * declares messages, it asks once a minute, since these have to be pruned.
 */
export interface WaitingJobs {
  run(): Promise<void>;
  /** Whether there are steps, as far as is known. */
  isInUse(): boolean;
  /** A handler takes steps, here or on another worker: there is something to see to from now on. */
  use(): void;
  /** A job has ended that this step waits for. */
  childEnded(stepId: number): void;
  /** This step waits for a job that it has not enqueued itself. */
  watch(stepId: number): void;
  /** Somebody has sent a message. */
  messageSent(): void;
  /** Whether it is waking jobs whose own jobs have ended here. Those that somebody has locked do not count. */
  isBusy(): boolean;
  /** Whether it has looked once for all that nobody has woken, or that has errored. */
  hasLooked(): boolean;
  /** Whether no job is to be woken, as far as is known, not even one that somebody has locked. */
  isAtRest(): boolean;
  /** Wakes those that are left, and ends the run. */
  finish(): void;
}

export interface WaitingJobsOptions extends WatchedStepsOptions {
  readonly alarm: Alarm;
  /** Whether there are any steps or messages. */
  readonly inUse: () => Promise<boolean>;
  /** Answers the steps whose jobs are locked, and have to be woken later. */
  readonly wakeParents: (stepIds: readonly number[]) => Promise<readonly number[]>;
  /** The steps of which this worker holds an open job. They cannot be over yet, and the end of that job is told too. */
  readonly stepsInHand: () => ReadonlySet<number | null>;
  readonly deliver: (after: number) => Promise<Delivery>;
  /** How often to look for messages, in milliseconds: not every worker hears notifications. Infinity where the app declares none. */
  readonly messagePollMs: number;
  /** What is done once a minute, part by part: each tells where it goes on, or null at its end. */
  readonly rounds: readonly ((after: number) => Promise<number | null>)[];
  /** Called once, when `isInUse` becomes true. */
  readonly onInUse: () => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

const NEVER = Number.POSITIVE_INFINITY;
const MINUTE_MS = 60_000;

/** Creates it for one worker. */
export function createWaitingJobs(options: WaitingJobsOptions): WaitingJobs {
  const { alarm, messagePollMs } = options;
  const pause = createRetryPause();
  const watched = createWatchedSteps(options);
  let ended = new Set<number>();
  let nextAskMs = 0;
  let isInUse = false;
  let hasMessages = false;
  let nextPollMs = 0;
  let nextRoundMs = 0;
  let isFinishing = false;
  let isWaking = false;
  let hasLooked = false;
  /** Somebody has locked a job that is to be woken. */
  let isHeldUp = false;

  const use = (): void => {
    if (isInUse) return;
    isInUse = true;
    options.onInUse();
    alarm.ring();
  };

  const wakeParents = async (): Promise<void> => {
    if (ended.size === 0) return;
    const inHand = options.stepsInHand();
    const ids = [...ended].filter((id) => !inHand.has(id));
    ended = new Set();
    if (ids.length === 0) return;
    isWaking = true;
    let left: readonly number[] = ids;
    try {
      left = await options.wakeParents(ids);
    } finally {
      isWaking = false;
      for (const id of left) ended.add(id);
    }
    isHeldUp ||= left.length > 0;
  };

  const deliver = async (): Promise<void> => {
    if (!hasMessages && monotonicMs() < nextPollMs) return;
    hasMessages = false;
    nextPollMs = monotonicMs() + jittered(messagePollMs);
    for (let after: number | null = 0; after !== null && !isFinishing; ) {
      const { last, hasLeftOut } = await options.deliver(after);
      after = last;
      hasMessages ||= hasLeftOut;
      isHeldUp ||= hasLeftOut;
    }
  };

  const doRounds = async (): Promise<void> => {
    if (monotonicMs() < nextRoundMs) return;
    nextRoundMs = monotonicMs() + jittered(MINUTE_MS);
    for (const round of options.rounds)
      for (let after: number | null = 0; after !== null && !isFinishing; )
        after = await round(after);
  };

  const ask = async (): Promise<void> => {
    if (isInUse || monotonicMs() < nextAskMs) return;
    if (await options.inUse()) use();
    nextAskMs = messagePollMs < NEVER ? monotonicMs() + jittered(MINUTE_MS) : NEVER;
  };

  const look = async (): Promise<void> => {
    await wakeParents();
    if (isFinishing || monotonicMs() >= watched.dueMs()) await watched.look();
    if (isFinishing) return;
    await ask();
    if (!isInUse) return;
    await deliver();
    await doRounds();
  };

  const pauseMs = (): number => {
    if (ended.size > 0 || hasMessages) return 0;
    return (
      (isInUse ? Math.min(nextPollMs, nextRoundMs, watched.dueMs()) : nextAskMs) - monotonicMs()
    );
  };

  return {
    async run() {
      for (let isLast = false; !isLast || ended.size > 0; ) {
        isLast = isFinishing;
        try {
          isHeldUp = false;
          await look();
          hasLooked = true;
          if (!isHeldUp) pause.succeeded();
          // The next minute's round of another worker finds what is left.
          else if (isLast) return;
          if (!isFinishing) await alarm.sleep(isHeldUp ? pause.errored() : pauseMs());
        } catch (error) {
          hasLooked = true;
          const retryInMs = pause.errored();
          options.onError(error, retryInMs);
          if (isFinishing) return;
          await alarm.sleep(retryInMs);
        }
      }
    },
    isInUse: () => isInUse,
    isBusy: () => isWaking || (ended.size > 0 && !isHeldUp),
    hasLooked: () => hasLooked,
    use,
    childEnded(stepId) {
      use();
      ended.add(stepId);
      alarm.ring();
    },
    watch(stepId) {
      watched.add(stepId);
      alarm.ring();
    },
    messageSent() {
      use();
      hasMessages = true;
      alarm.ring();
    },
    isAtRest: () => ended.size === 0 && !hasMessages,
    finish() {
      isFinishing = true;
      alarm.ring();
    },
  };
}
