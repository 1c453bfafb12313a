/**
 * Maps an attempt's outcome to its settlement (the change to the job's row) and to the event
 * emitted afterwards. `outcomes.ts` writes the settlement with the statement in `sql.ts`, and
 * `lease/lifecycle.ts` then notifies listeners and features.
 */

import { type EventError, eventErrorWithStack } from "../../base/event-error.js";
import type { AttemptEndEvent, EventAttempt, QueueEvent } from "../../base/events.js";
import { sanitizeError } from "../../base/sanitize-error.js";
import { errorKind } from "../../errors.js";
import type { FailureMetadata } from "../../row/failure-metadata.js";
import type { NewJob } from "../../row/insert.js";
import type { ProgressUpdate } from "../../row/progress.js";
import type { BatchRetry } from "../../row/types.js";
import { formatErrorSummary, type Outcome } from "../attempt/outcome.js";
import { attemptEventFields, type LeasedJob } from "../lease/leased-job.js";
import type { SerializedError, SettleItem, Settlement, StatusChange } from "./sql.js";

/** Whether a completed job's row is kept until it is pruned, or deleted immediately (0). */
export type DoneRetention = "keep" | 0;

/** The worker settings and feature hooks that affect how outcomes are written. */
export interface OutcomeWriteOptions {
  readonly retention: (name: string) => DoneRetention;
  /** This worker's id. Set only if it records deleted jobs in the journal table. */
  readonly journalWorkerId?: string | undefined;
  /**
   * How long this worker keeps completed jobs. A debounced job stores this when it fails. A later
   * requeue can then tell whether a newer job with the same key may already have been deleted.
   */
  readonly retentionMetadata?: ((name: string) => FailureMetadata) | undefined;
  /** Builds the job to enqueue if this job fails, as configured by its `whenFailed` option. */
  readonly buildWhenFailedJob?:
    | ((leased: LeasedJob, error: unknown) => NewJob | undefined)
    | undefined;
  /**
   * Whether, in this queue, the statement that completes a job may also claim the next job with the
   * same ordering key.
   */
  readonly canClaimNextOfKey?: ((queue: string) => boolean) | undefined;
}

/** How one kind of outcome is written, emitted and counted. */
type OutcomeMapping<O extends Outcome> = {
  readonly [Type in AttemptEndEvent["type"]]: {
    /** What the settle statement writes. Undefined if there is nothing left to write. */
    settlement(leased: LeasedJob, outcome: O, retention: DoneRetention): Settlement | undefined;
    /** The type of the event that is emitted once the outcome is written. */
    readonly event: Type;
    eventFields(leased: LeasedJob, outcome: O): Omit<EndEvent<Type>, "type" | keyof EventAttempt>;
    /**
     * The counter to increment in the activity table and in a drain's result. Unset for outcomes
     * that only requeue the job or that an operator caused.
     */
    readonly countsAs?: OutcomeCounter;
  };
}[AttemptEndEvent["type"]];

type EndEvent<Type> = Extract<AttemptEndEvent, { readonly type: Type }>;
type NextJobStatus = StatusChange["status"];
type OutcomeCounter = "done" | "failed" | "retried";

/**
 * Builds the row change that fails, cancels or requeues a job, with defaults for omitted fields.
 */
function buildStatusChange(status: NextJobStatus, fields: Partial<StatusChange>): StatusChange {
  const defaults = { delayMs: null, isUncounted: false, error: null, errorLine: null };
  return { kind: "end", status, ...defaults, ...fields };
}

/** Returns the job to its queue as if it had never been claimed. */
export const RELEASE_SETTLEMENT: Settlement = buildStatusChange("queued", { isUncounted: true });
const DELETE_DONE_JOB: Settlement = { kind: "remove" };
const MARK_JOB_DONE: Settlement = { kind: "complete" };

export const OUTCOME_MAPPINGS: { readonly [O in Outcome as O["kind"]]: OutcomeMapping<O> } = {
  done: {
    settlement: ({ job }, { result }, retention) => {
      if (retention !== 0) return result === null ? MARK_JOB_DONE : { kind: "complete", result };
      const keepsResult = result !== null && job.idempotencyKey !== null;
      return keepsResult ? { kind: "remove", result } : DELETE_DONE_JOB;
    },
    event: "job.done",
    eventFields: (leased, { by }) => ({ durationMs: roundedDurationMs(leased), by }),
    countsAs: "done",
  },
  committed: {
    settlement: (_, __, retention) => (retention === 0 ? { kind: "discard" } : undefined),
    event: "job.done",
    eventFields: (leased) => ({ durationMs: roundedDurationMs(leased), by: "handler" }),
    countsAs: "done",
  },
  retry: {
    settlement: (leased, { error, delayMs, isUncounted = false, batch }) =>
      buildStatusChange("queued", {
        ...serializeError(leased, error, { batch }),
        delayMs,
        isUncounted,
      }),
    event: "attempt.errored",
    eventFields: (leased, { error, delayMs }) => ({
      error: toEventError(leased, error),
      retryInMs: Math.round(delayMs),
    }),
    countsAs: "retried",
  },
  fail: {
    settlement: (leased, { error, isWritten, batch }) =>
      buildStatusChange(
        "failed",
        isWritten ? {} : serializeError(leased, error, { batch, isFinal: true }),
      ),
    event: "job.failed",
    eventFields: (leased, { error }) => ({ error: toEventError(leased, error) }),
    countsAs: "failed",
  },
  cancel: {
    settlement: () => buildStatusChange("cancelled", {}),
    event: "job.cancelled",
    eventFields: (leased, { error }) =>
      error === undefined ? {} : { error: toEventError(leased, error) },
  },
  snooze: {
    settlement: (_, { delayMs, throttle }) =>
      buildStatusChange("queued", { delayMs, isUncounted: true, ...(throttle && { throttle }) }),
    event: "job.snoozed",
    eventFields: (_, { delayMs, throttle }) => ({ delayMs, ...(throttle && { holds: throttle }) }),
  },
  wait: {
    settlement: (_, { dueInMs }) => ({ kind: "wait", dueInMs }),
    event: "job.waits",
    eventFields: (_, { dueInMs }) => ({
      dueInMs: Number.isFinite(dueInMs) ? Math.round(dueInMs) : null,
    }),
  },
  restart: {
    settlement: (_, { payload, tags, received }) => ({ kind: "restart", payload, tags, received }),
    event: "job.restarted",
    eventFields: () => ({}),
  },
  release: {
    // `error` is set if this worker could not parse the payload. The job then returns to its queue,
    // in case a worker on another version of the app can.
    settlement: (leased, { error, batchError }) => {
      if (error !== undefined) return { kind: "leave", ...serializeError(leased, error) };
      if (batchError === undefined) return RELEASE_SETTLEMENT;
      return buildStatusChange("queued", {
        ...serializeError(leased, batchError),
        isUncounted: true,
      });
    },
    event: "job.released",
    eventFields: (_, { handOver }) => (handOver === undefined ? {} : { handOver }),
  },
  lost: {
    settlement: () => buildStatusChange("queued", { isUncounted: true, hasLostLease: true }),
    event: "job.released",
    eventFields: () => ({}),
  },
};

const getOutcomeMapping = ({ kind }: Outcome): OutcomeMapping<Outcome> => OUTCOME_MAPPINGS[kind];

/** Builds the event to emit once an attempt's outcome is written. */
export function buildOutcomeEvent(leased: LeasedJob, outcome: Outcome): QueueEvent {
  const { event: type, eventFields } = getOutcomeMapping(outcome);
  return { type, ...attemptEventFields(leased), ...eventFields(leased, outcome) } as QueueEvent;
}

/**
 * The event types that end an attempt, with their counters. `lease.lost` is the last event if
 * another worker took the job over.
 */
const ATTEMPT_END_EVENTS: ReadonlyMap<string, OutcomeCounter | undefined> = new Map([
  ...Object.values(OUTCOME_MAPPINGS).map(({ event, countsAs }) => [event, countsAs] as const),
  ["lease.lost", undefined],
]);

export const isAttemptEnd = (event: QueueEvent): event is AttemptEndEvent =>
  ATTEMPT_END_EVENTS.has(event.type);

/** The counter that an attempt's final event increments, if any. */
export const getOutcomeCounter = ({ type }: AttemptEndEvent): OutcomeCounter | undefined =>
  ATTEMPT_END_EVENTS.get(type);

/**
 * Converts an outcome to input for the settle statement. Undefined if `commit` left nothing to
 * write.
 */
export function toSettleItem(
  leased: LeasedJob,
  outcome: Outcome,
  options: OutcomeWriteOptions,
): SettleItem | undefined {
  const { retention, journalWorkerId, canClaimNextOfKey } = options;
  // The row of a child is kept, since a step of its parent waits for the result.
  const isChild = leased.job.parentId !== null;
  const settlement = getOutcomeMapping(outcome).settlement(
    leased,
    outcome,
    isChild ? "keep" : retention(leased.job.name),
  );
  if (settlement === undefined) return undefined;
  const item = {
    id: leased.job.id,
    leaseVersion: leased.job.leaseVersion,
    claimedUs: leased.job.claimedUs,
    settlement,
    journalWorkerId,
    progress: toProgressUpdate(leased, settlement),
    recordsIdempotencyKey:
      outcome.kind === "done" && outcome.by === "handler" && leased.job.idempotencyKey !== null,
  };
  if (outcome.kind === "done") return withFreedOrderingKey(item, leased, canClaimNextOfKey);
  if (!mayFail(outcome)) return item;
  return withFailureDetails(item, leased, outcome.error, options);
}

function withFailureDetails(
  item: SettleItem,
  leased: LeasedJob,
  error: unknown,
  { retentionMetadata, buildWhenFailedJob }: OutcomeWriteOptions,
): SettleItem {
  const { whenFailed: job, compensatedBy, debounce } = leased.definition;
  const history = debounce && retentionMetadata?.(leased.job.name);
  if (job === undefined) return { ...item, facts: history };
  const facts = { ...history, whenFailed: { job, compensates: compensatedBy === job } };
  return { ...item, facts, followUp: buildWhenFailedJob?.(leased, error) };
}

/**
 * Adds a completed job's ordering key to `item`. A claim in the same statement can then start the
 * next job with that key.
 */
function withFreedOrderingKey(
  item: SettleItem,
  { job: { queue, orderingKey: key } }: LeasedJob,
  canClaimNextOfKey: OutcomeWriteOptions["canClaimNextOfKey"],
): SettleItem {
  if (key === null || !canClaimNextOfKey?.(queue)) return item;
  return { ...item, freedOrderingKey: { queue, key } };
}

/**
 * Whether this outcome can fail the job. Even `release`, which normally returns the job to its
 * queue, fails it once no worker has been able to parse its payload for a day.
 */
export const mayFail = (
  outcome: Outcome,
): outcome is Extract<Outcome, { kind: "fail" | "release" }> =>
  outcome.kind === "fail" || (outcome.kind === "release" && outcome.error !== undefined);

/** A cancel, a release or a snooze stores no error that could name its steps (ADR 0060). */
function toProgressUpdate(leased: LeasedJob, settlement: Settlement): ProgressUpdate | undefined {
  const { progress, steps, escaper, job } = leased;
  if (settlement.kind !== "end" || settlement.error !== null || !steps?.isDurable) return progress;
  const named = steps
    .listUnfinished()
    .map(({ name, ranMs: [forMs] }) => ({ name: escaper.text(name), forMs }));
  const isNews = named.length > 0 || leased.abortReason?.code === "JOB_CANCELLED";
  return isNews ? { ...progress, steps: { run: job.leaseVersion, named } } : progress;
}

/** `isFinal` marks the error that failed the job, so that its timeline can show a requeue. */
function serializeError(
  leased: LeasedJob,
  thrown: unknown,
  marks?: { readonly batch: BatchRetry | undefined; readonly isFinal?: true },
): SerializedError {
  const unfinished = leased.steps?.listUnfinished(leased.findErrorStep(thrown).step) ?? [];
  // After an interruption, an empty list tells that it struck between steps.
  const isNews = unfinished.length > 0 || errorKind(thrown) === "AttemptError";
  const stored = {
    ...sanitizeError(thrown),
    ...leased.findErrorStep(thrown),
    ...(isNews && { unfinishedSteps: unfinished }),
    ...marks,
  };
  // The server fills in "at". The null placeholder only fixes the order of the keys.
  return {
    error: leased.escaper.json(
      JSON.stringify({ attempt: leased.job.attempts, at: null, ...stored }),
    ),
    errorLine: leased.escaper.text(formatErrorSummary(stored, stored.step)),
  };
}

const roundedDurationMs = (leased: LeasedJob): number => Math.round(leased.elapsedMs());

function toEventError(leased: LeasedJob, thrown: unknown): EventError {
  const step = leased.findErrorStep(thrown).step;
  return { ...eventErrorWithStack(thrown), ...(step !== undefined && { step }) };
}

/** Whether the job returns to its queue with its due time unchanged and no attempt used up. */
export const isRelease = (settlement: Settlement): boolean =>
  settlement.kind === "end" && settlement.isUncounted && settlement.delayMs === null;

/** How long until the first of these jobs is due again, in milliseconds. */
export const minRequeueDelayMs = (settlements: readonly Settlement[]): number =>
  Math.min(...settlements.map(requeueDelayMs));

function requeueDelayMs(settlement: Settlement): number {
  if (settlement.kind === "wait") return settlement.dueInMs;
  if (settlement.kind === "restart") return 0;
  if (settlement.kind !== "end" || settlement.status !== "queued") return Infinity;
  return settlement.delayMs ?? Infinity;
}
