import type { Executor } from "../../drizzle/executor.js";
import type { Connection } from "../../postgres/connection.js";
import { LOOK_HOLDS_MS } from "../../queries/enqueue/enqueue-parts.js";
import { CONTROLS_CHANGED } from "../../queries/operate/queue-controls.js";
import type { Registered, WorkerRegistration } from "../../queries/server/register-worker.js";
import { CANCELLED } from "../../queries/settle/cancel-follow-ups.js";
import { MESSAGE_SENT } from "../../queries/steps/send-message.js";
import { CHILD_CANCELLED } from "../../queries/steps/wake-parents.js";
import { after, monotonicMs } from "../../time/clock.js";
import { withDeadline } from "../../time/deadline.js";
import { createRetryPause } from "../../time/retry-pause.js";
import { timing } from "../../time/timing.js";

/** A new job that a notification names. */
export interface NamedJob {
  readonly id: number;
  readonly queue: string;
}

/** Being woken by an enqueue, as far as that is worth it; polling goes on behind it. */
export interface WakeUp {
  start(): void;
  /** Ends listening and takes the worker's row away. */
  stop(timeoutMs: number): Promise<void>;
  /** Whether polls are to follow each other closely: nobody notifies, or some may not have seen that they should. */
  pollsClosely(): boolean;
  /** Whether a rest may be announced: enqueues notify this worker, or nobody can, as behind a pooler. */
  mayAnnounceRest(): boolean;
  /**
   * Has enqueues notify this worker for so long, though it does not refresh its row.
   *
   * @returns Since when they do; Infinity: they do not; undefined: nobody can.
   */
  announceRest(forMs: number): Promise<number | undefined>;
  /** Sees at once to connection and row. */
  look(): void;
}

export interface WakeUpOptions {
  readonly connection: Connection;
  readonly channel: string;
  readonly registration: Omit<WorkerRegistration, "isWaiting" | "queues">;
  /** The queues of which a new job is worth a notification. */
  readonly openQueues: () => readonly string[];
  /** Hears now and then which queues are paused. */
  readonly onPaused: (queues: readonly string[], sentAtMs: number) => void;
  readonly register: (executor: Executor, registration: WorkerRegistration) => Promise<Registered>;
  readonly unregister: (executor: Executor, workerId: string) => Promise<void>;
  /** Tells whether the worker is notified while it rests for so long. */
  readonly announceRest: (executor: Executor, workerId: string, forMs: number) => Promise<boolean>;
  /** Whether the worker rests: then nothing is sent, and a connection that is lost stays so. */
  readonly isResting: () => boolean;
  /** Whether a notification would be of use: arrivals are rare and a slot is free. */
  readonly wantsNotifications: () => boolean;
  /** Whether jobs arrive so often that polling closely replaces notifications. */
  readonly arrivalsAreFrequent: () => boolean;
  /** A job was enqueued, or several, of which nothing is known here. */
  readonly onWake: (job?: NamedJob) => void;
  /** A message was sent to jobs that wait. */
  readonly onMessage: () => void;
  /** An operator has cancelled a job that a step may wait for. */
  readonly onChildCancelled: () => void;
  /** An operator has cancelled a job, which may have a follow-up. */
  readonly onCancelled: () => void;
  /** Jobs may be there that nobody tells of. */
  readonly onPoll: () => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** The flag changes at most this often: each change is a row version for every enqueue to step over. */
const SECOND_MS = 1_000;
/** How long after the flag went on a transaction that did not see it may still commit, in milliseconds: its enqueue may have relied on an earlier search. */
const COMMIT_LAG_MS = 1_000 + 2 * LOOK_HOLDS_MS;
/** Who was not seen for longer is about to be taken for dead, and not woken, in milliseconds. */
const FORGOTTEN_MS = 20_000;
const PAUSE = { firstMs: 500, maxMs: 2_000 };

/** Creates the wake-up of one worker. */
export function createWakeUp(options: WakeUpOptions): WakeUp {
  const { connection, registration } = options;
  let isStopped = false;
  let isListening = false;
  let isWaiting = false;
  let queues: readonly string[] = [];
  /** What is said about queues has changed since the row was written. */
  let isOutdated = false;
  let waitingSinceMs = Number.NEGATIVE_INFINITY;
  /** Calls off the poll that ends the close polling. */
  let callOffLatePoll = (): void => {};
  let lastPingMs = Number.NEGATIVE_INFINITY;
  /** Until when the row says that this worker was seen. */
  let seenUntilMs = Number.NEGATIVE_INFINITY;
  /** Whether a pooler keeps notifications away. */
  let isDeaf = false;
  const pause = createRetryPause(PAUSE);
  let isUpdating = false;
  let callOff: (() => void) | undefined;
  /** With what a notification begins that tells this worker of a job: its id and queue follow. */
  const toUs = `${registration.workerId} `;

  const listen = async (): Promise<void> => {
    isListening = await connection.listen(options.channel, (payload) => {
      if (payload === registration.workerId) return options.onWake();
      if (payload.startsWith(toUs)) {
        const end = payload.indexOf(" ", toUs.length);
        const id = Number(payload.slice(toUs.length, end));
        return options.onWake({ id, queue: payload.slice(end + 1) });
      }
      if (payload === MESSAGE_SENT) return options.onMessage();
      if (payload === CHILD_CANCELLED) return options.onChildCancelled();
      if (payload === CANCELLED) return options.onCancelled();
      if (payload !== CONTROLS_CHANGED) return;
      isOutdated = true;
      options.onPoll();
    });
    isDeaf = !isListening;
  };

  /** Writes the row, and tells whether enqueues may not have seen until now that this worker waits. */
  const write = async (waits: boolean): Promise<boolean> => {
    // The row is being taken away: one written now would stay.
    if (isStopped) return false;
    const told = options.openQueues();
    const sentAtMs = monotonicMs();
    isOutdated = false;
    const { isListening: stillListens, paused } = await options.register(connection, {
      ...registration,
      queues: told,
      isWaiting: waits,
    });
    const isMore = told.some((queue) => !queues.includes(queue));
    queues = told;
    options.onPaused(paused, sentAtMs);
    if (!stillListens) {
      isListening = false;
      throw new Error("The session no longer listens.");
    }
    const nowMs = monotonicMs();
    const wasForgotten = nowMs - seenUntilMs >= FORGOTTEN_MS;
    const isNews = !isStopped && waits && (isMore || !isWaiting || wasForgotten);
    if (isNews) {
      waitingSinceMs = nowMs;
      callOffLatePoll();
      callOffLatePoll = after(COMMIT_LAG_MS, options.onPoll);
    }
    lastPingMs = nowMs;
    seenUntilMs = nowMs;
    isWaiting = waits;
    return isNews;
  };

  /** Whether the row tells anything else than what is to be told. */
  const isOther = (waits: boolean): boolean =>
    waits !== isWaiting || isOutdated || !isAlike(options.openQueues(), queues);

  /** Brings connection, channel and row to what they should be; the next second tries again what failed. */
  const update = async (): Promise<void> => {
    // The claims use this connection too, and may have made it anew.
    const isNew = !isListening || !connection.isListening();
    if (isNew) await listen();
    // Behind a pooler nobody would hear: without a row no enqueue notifies in vain.
    if (!isListening) {
      isWaiting = false;
      return;
    }
    const waits = options.wantsNotifications();
    const isTurned = isNew || isOther(waits);
    const isDue = isTurned || monotonicMs() - lastPingMs >= timing.checkEveryMs;
    const isNews = isDue && (await write(waits));
    // What was sent while nobody listened, or committed while no notification was asked for, is not told
    // again; and who is not notified any more is to poll closely from now on.
    if (isTurned || isNews) options.onPoll();
    pause.succeeded();
  };

  const everySecond = (): void => {
    callOff = after(SECOND_MS, everySecond);
    if (isUpdating || options.isResting() || monotonicMs() < pause.untilMs()) return;
    isUpdating = true;
    update()
      .catch((error: unknown) => {
        isListening = false;
        isWaiting = false;
        const retryInMs = pause.errored();
        if (!isStopped) options.onError(error, retryInMs);
      })
      .finally(() => {
        isUpdating = false;
      });
  };

  const pollsClosely = (): boolean =>
    options.arrivalsAreFrequent() || (isWaiting && monotonicMs() - waitingSinceMs < COMMIT_LAG_MS);

  return {
    start: everySecond,
    async stop(timeoutMs) {
      isStopped = true;
      callOff?.();
      callOffLatePoll();
      if (connection.isConnected()) {
        const unregistered = options.unregister(connection, registration.workerId);
        await withDeadline(timeoutMs, "unregister", unregistered).catch((error: unknown) =>
          options.onError(error, 0),
        );
      }
      await connection.close(timeoutMs);
    },
    pollsClosely,
    mayAnnounceRest: () =>
      !isUpdating && (isDeaf || (isWaiting && connection.isListening() && !pollsClosely())),
    async announceRest(forMs) {
      if (isDeaf) return undefined;
      const isNotified = await options.announceRest(connection, registration.workerId, forMs);
      if (isNotified) seenUntilMs = monotonicMs() + forMs;
      // The row is gone, say: the next second writes it anew.
      else isWaiting = false;
      return isNotified ? waitingSinceMs : Number.POSITIVE_INFINITY;
    },
    look() {
      // Without a session that listens, other workers may have taken the row away.
      if (!connection.isListening()) isWaiting = false;
      callOff?.();
      everySecond();
    },
  };
}

const isAlike = (a: readonly string[], b: readonly string[]): boolean =>
  a.length === b.length && a.every((queue, index) => queue === b[index]);
