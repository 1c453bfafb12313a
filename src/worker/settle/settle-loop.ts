import type { Settled } from "../../queries/settle/settle.js";
import type { SettleItem } from "../../queries/settle/settle-jobs.js";
import type { Alarm } from "../../time/alarm.js";
import { monotonicMs } from "../../time/clock.js";
import { createRetryPause } from "../../time/retry-pause.js";
import type { Outcomes } from "./outcomes.js";
import type { SettleBatch } from "./settling.js";

/** Writes how attempts ended, one batch after the other, while the claims go on. */
export interface SettleLoop {
  /** Runs until `finish` has been called and every outcome is written, or until `end` is called. */
  run(): Promise<void>;
  /**
   * A statement is about to leave, and what has gathered leaves with it, by `send`. If a batch is under way,
   * only a full one does: otherwise jobs that end faster than one batch after the other can tell would pile up.
   */
  sendAlong(send: SettleLoopOptions["send"]): void;
  /** The end is near: nothing is put off any more. */
  hurry(): void;
  finish(): void;
  /** Ends the loop once its statement has been answered. */
  end(): void;
}

export interface SettleLoopOptions {
  /** Rings when there may be an outcome to write. */
  readonly alarm: Alarm;
  readonly outcomes: Outcomes;
  readonly send: (items: readonly SettleItem[]) => Promise<Settled>;
  /** A batch was written: some of its jobs may be queued again, and others enqueued for those that have failed. */
  readonly onSettled: (items: readonly SettleItem[], settled: Settled) => void;
  readonly onError: (error: unknown, retryInMs: number) => void;
}

/** Creates the loop that settles. */
export function createSettleLoop(options: SettleLoopOptions): SettleLoop {
  const { alarm, outcomes } = options;
  const pause = createRetryPause();
  /** Whether a batch of the loop's own is under way, and one that left with a claim. */
  let isSending = false;
  let isAlong = false;
  let isFinishing = false;
  let isOver = false;

  const settle = async (batch: SettleBatch, send: SettleLoopOptions["send"]): Promise<void> => {
    const items = batch.map(({ item }) => item);
    try {
      const settled = await send(items);
      pause.succeeded();
      outcomes.answered(batch, settled.unsettled);
      options.onSettled(items, settled);
    } catch (error) {
      if (!outcomes.errored(batch, error)) options.onError(error, pause.errored());
    }
  };

  /** One statement, or a sleep until there is one to send. */
  const step = async (): Promise<void> => {
    if (isAlong && !outcomes.fillsBatch()) return alarm.sleep(Number.POSITIVE_INFINITY);
    const nowMs = monotonicMs();
    if (nowMs < pause.untilMs()) return alarm.sleep(pause.untilMs() - nowMs);
    const batch = outcomes.take(nowMs);
    if (batch === undefined) return alarm.sleep(outcomes.nextMs() - nowMs);
    isSending = true;
    await settle(batch, options.send);
    isSending = false;
  };

  const hurry = (): void => {
    outcomes.hurry();
    alarm.ring();
  };

  return {
    async run() {
      const isDone = (): boolean => isFinishing && outcomes.size() === 0 && !isAlong;
      while (!isOver && !isDone()) await step();
    },
    sendAlong(send) {
      const nowMs = monotonicMs();
      if (isAlong || isSending !== outcomes.fillsBatch() || nowMs < pause.untilMs()) return;
      const batch = outcomes.takeAlong(nowMs);
      if (batch === undefined) return;
      isAlong = true;
      void settle(batch, send).then(() => {
        isAlong = false;
        alarm.ring();
      });
    },
    hurry,
    finish() {
      isFinishing = true;
      hurry();
    },
    end() {
      isOver = true;
      alarm.ring();
    },
  };
}
