import type { QueueEvent } from "../base/events.js";
import { type AttemptEndEvent, dispatchByType, type EventAttempt } from "../base/events.js";
import { monotonicMs } from "../base/time.js";
import { getOutcomeCounter, isAttemptEnd } from "../engine/settle/outcome-mapping.js";
import { type AbortedAttempt, isTooLong } from "./cut-off.js";
import { RunTimes } from "./run-times.js";

interface OutcomeCounts {
  readonly done: number;
  readonly failed: number;
  readonly retrying: number;
  readonly cutOff: number;
}

/** The work that was interrupted by stopping the drain's worker. */
export interface InterruptedWork {
  /** The aborted attempts that no call has enough time for. */
  readonly tooLong: readonly AbortedAttempt[];
  /** Whether a job stopped by itself because its next step would not fit before the deadline. */
  readonly stoppedBetweenSteps: boolean;
}

/** Counts and times a drain's jobs by listening to worker events. */
export type DrainStats = ReturnType<typeof createDrainStats>;

interface RunningAttempt {
  readonly attempt: EventAttempt;
  readonly startedAtMs: number;
  /** Set once a step is done. A durable function needs time for only one step in each call. */
  longestStepMs?: number;
  /** Shared by the jobs of a batch, which is timed as one run. */
  batch?: { readonly jobIds: readonly number[]; hasDoneJob: boolean };
}

/**
 * Creates a listener that counts job outcomes. It calls `onIdle` when no attempt is left running.
 */
export function createDrainStats(onIdle: () => void) {
  const running = new Map<number, RunningAttempt>();
  const runTimes = new RunTimes();
  let released: [run: RunningAttempt, atMs: number][] = [];
  /** The longest that a job could have run. Known only while the worker stops. */
  let longestMs = Infinity;
  let starts = 0;
  let stoppedBetweenSteps = false;
  let occurrences = 0;
  const counts = { done: 0, failed: 0, retrying: 0, cutOff: 0 };

  const outlastsAnyCall = (job: AbortedAttempt): boolean => isTooLong(job, longestMs);
  const countOccurrence = (): void => {
    occurrences += 1;
  };

  const onAttemptEnd = (event: AttemptEndEvent): void => {
    const counter = getOutcomeCounter(event);
    if (counter !== undefined) counts[counter === "retried" ? "retrying" : counter] += 1;
    const run = running.get(event.jobId);
    if (run === undefined) return;
    if (event.type === "job.released") {
      if (event.handOver === undefined) released.push([run, monotonicMs()]);
      else stoppedBetweenSteps = true;
    }
    if (counter === "done" && run.batch) run.batch.hasDoneJob = true;
    running.delete(event.jobId);
    if (running.size === 0) onIdle();
  };
  const onOtherEvent = dispatchByType({
    "schedule.enqueued": countOccurrence,
    "schedule.skipped": countOccurrence,
    "job.started"(attempt) {
      starts += 1;
      running.set(attempt.jobId, { attempt, startedAtMs: monotonicMs() });
    },
    "step.done"({ jobId, durationMs }) {
      const run = running.get(jobId);
      if (run !== undefined) run.longestStepMs = Math.max(run.longestStepMs ?? 0, durationMs);
    },
  });

  return {
    event(event: QueueEvent): void {
      if (isAttemptEnd(event)) onAttemptEnd(event);
      else onOtherEvent(event);
    },
    counts: (): OutcomeCounts => ({ ...counts }),
    /** How many scheduled runs the scheduler has enqueued or skipped. */
    occurrences: (): number => occurrences,
    starts: (): number => starts,
    runTimes,
    onRunEnded(jobId: number): void {
      const run = running.get(jobId);
      if (run === undefined || (run.batch && run.batch.jobIds[0] !== jobId)) return;
      runTimes.record(run.attempt.jobName, run.longestStepMs ?? monotonicMs() - run.startedAtMs);
    },
    watchBatch(jobIds: readonly number[]): () => boolean {
      const batch = { jobIds, hasDoneJob: false };
      const runs = jobIds.flatMap((id) => running.get(id) ?? []);
      for (const run of runs) run.batch = batch;
      return () => runs.some((run) => outlastsAnyCall(toAborted(run, monotonicMs())));
    },
    /**
     * Call before stopping the worker. Jobs released from then on count as aborted by the deadline.
     *
     * @param availableMs The longest that a job could have run in this drain.
     */
    beginStop(availableMs: number): void {
      longestMs = availableMs;
      stoppedBetweenSteps = false;
      released = [];
    },
    /** Call after stopping the worker. Counts the attempts that the stop aborted. */
    endStop(): InterruptedWork {
      const all = [
        ...released.map(([run, atMs]) => toAborted(run, atMs)),
        ...[...running.values()].map((run) => toAborted(run)),
      ];
      const tooLong = all.filter(outlastsAnyCall);
      counts.cutOff += all.length;
      longestMs = Infinity;
      released = [];
      running.clear();
      return { tooLong, stoppedBetweenSteps };
    },
  };
}

const toAborted = (run: RunningAttempt, endedAtMs?: number): AbortedAttempt => ({
  attempt: run.attempt,
  ranMs: Math.round((endedAtMs ?? monotonicMs()) - run.startedAtMs),
  hasProgressed: run.longestStepMs !== undefined || run.batch?.hasDoneJob === true,
  batchSize: run.batch?.jobIds.length,
  ignoredAbort: endedAtMs === undefined,
});
