import type { DueDuty } from "../../queries/operate/find-next-due.js";
import { deliverMessages } from "../../queries/steps/deliver-messages.js";
import { stepsInUse } from "../../queries/steps/steps-in-use.js";
import { wakeForgotten, wakeParents, wakeWatched } from "../../queries/steps/wake-parents.js";
import { jittered, monotonicMs } from "../../time/clock.js";
import { createRetryPause } from "../../time/retry-pause.js";
import type { WorkerContext } from "../context.js";
import type { HeldJob } from "../hold/held-job.js";
import { createWatchedSteps } from "./watched-steps.js";

/**
 * Wakes jobs that wait in a step: when the last of their children has ended, and when a message has come. What
 * nobody has woken is found once a minute, whatever was lost.
 *
 * Until the worker knows that anybody uses steps, it only asks that: at its start, and then once in 60 polls or once a
 * minute. If the app declares messages, it asks with each poll, so that no message waits for the answer.
 */
export interface WaitingJobs {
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
  /** Somebody has cancelled a job that a step may wait for: a search is to follow, as soon as it may. */
  searchSoon(): void;
}

const NEVER = Number.POSITIVE_INFINITY;
const MINUTE_MS = 60_000;
const POLLS_PER_ASK = 60;
/** A search that somebody asks for rests for so many times as long as the last one took. */
const REST = 9;

const declaresMessages = ({ messages }: WorkerContext): boolean => Object.keys(messages).length > 0;

const waitingStatements = (context: WorkerContext) => ({
  inUse: stepsInUse(context.tables, declaresMessages(context)),
  wakeParents: wakeParents(context.tables),
  wakeWatched: wakeWatched(context.tables),
  deliver: deliverMessages(context.tables),
  search: wakeForgotten(context.tables),
});

/** Adds the duty for one worker. */
export function createWaitingJobs(
  context: WorkerContext,
  statements = waitingStatements(context),
): WaitingJobs {
  const { over } = context;
  const { pollIntervalMs } = context.settings;
  /** How often to look for messages: not every worker hears notifications. */
  const messagePollMs = declaresMessages(context) ? pollIntervalMs : NEVER;
  const askEveryMs = Math.min(messagePollMs, POLLS_PER_ASK * pollIntervalMs, MINUTE_MS);
  const lockedPause = createRetryPause();
  const watched = createWatchedSteps(pollIntervalMs, (ids) =>
    statements.wakeWatched(over("aside"), ids),
  );
  let ended = new Set<number>();
  let nextAskMs = 0;
  let isInUse = false;
  let hasMessages = false;
  let nextPollMs = 0;
  let nextSearchMs = 0;
  let restedAtMs = 0;
  let isStopped = false;
  /** Whether there is work for the next run, and whether this run has work. Jobs that somebody has locked do not count. */
  let hasNews = false;
  let isAtNews = false;

  const use = (): void => {
    if (isInUse) return;
    isInUse = true;
    ring();
  };

  const wakeEnded = async (): Promise<void> => {
    if (ended.size === 0) return;
    // A step cannot be over while this worker holds one of its open jobs, whose end is told too.
    const inHand = new Set([...context.held.all()].filter(isOpen).map(({ job }) => job.parentId));
    let ids: readonly number[] = [...ended].filter((id) => !inHand.has(id));
    ended = new Set();
    try {
      if (ids.length > 0) ids = await statements.wakeParents(over("aside"), ids);
    } finally {
      for (const id of ids) ended.add(id);
    }
  };

  const deliver = async (): Promise<void> => {
    if (!hasMessages && monotonicMs() < nextPollMs) return;
    hasMessages = false;
    nextPollMs = monotonicMs() + jittered(messagePollMs);
    for (let after: number | null = 0; after !== null && !isStopped; ) {
      const { last, hasLeftOut } = await statements.deliver(over("aside"), after);
      after = last;
      hasMessages ||= hasLeftOut;
    }
  };

  const search = async (): Promise<void> => {
    const beganMs = monotonicMs();
    if (beganMs < nextSearchMs) return;
    nextSearchMs = beganMs + jittered(MINUTE_MS);
    for (let after: number | null = 0; after !== null && !isStopped; )
      after = await statements.search(over("aside"), after);
    restedAtMs = monotonicMs() + (monotonicMs() - beganMs) * REST;
  };

  const ask = async (): Promise<void> => {
    if (isInUse || monotonicMs() < nextAskMs) return;
    if (await statements.inUse(over("aside"))) use();
    nextAskMs = monotonicMs() + jittered(askEveryMs);
  };

  const run = async (): Promise<number> => {
    isAtNews = hasNews;
    hasNews = false;
    await wakeEnded();
    if (monotonicMs() >= watched.dueMs()) await watched.look();
    await ask();
    if (isInUse) {
      await deliver();
      await search();
    }
    isAtNews = false;
    if (hasNews) return 0;
    // Somebody has locked a job that is to be woken.
    if (ended.size > 0 || hasMessages) return lockedPause.errored();
    lockedPause.succeeded();
    const dueMs = isInUse ? Math.min(nextPollMs, nextSearchMs, watched.dueMs()) : nextAskMs;
    return dueMs - monotonicMs();
  };

  const ring = context.duties.add({
    name: "wake waiting jobs" satisfies DueDuty,
    run,
    hasWork: () => hasNews || isAtNews,
    hurry() {
      hasNews = true;
      nextAskMs = nextPollMs = nextSearchMs = 0;
    },
    stop() {
      isStopped = true;
    },
    async flush() {
      await wakeEnded();
      await watched.look();
    },
  });

  const tell = (): void => {
    use();
    hasNews = true;
    ring();
  };

  return {
    isInUse: () => isInUse,
    use,
    childEnded(stepId) {
      ended.add(stepId);
      tell();
    },
    watch(stepId) {
      watched.add(stepId);
      ring();
    },
    messageSent() {
      hasMessages = true;
      tell();
    },
    searchSoon() {
      nextSearchMs = Math.min(nextSearchMs, restedAtMs);
      use();
      ring();
    },
  };
}

/** After a commit or an abort, a job may have ended while its handler goes on. */
const isOpen = ({ commit, abortReason }: HeldJob): boolean =>
  commit === "none" && abortReason === undefined;
