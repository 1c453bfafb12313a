import { attemptEventError, type EventError } from "../../instrumentation/event-error.js";
import type { QueueEvent } from "../../instrumentation/instrumentation.js";
import type { NewJob } from "../../queries/enqueue/enqueue-parts.js";
import type { SettleItem, Settlement } from "../../queries/settle/settle-jobs.js";
import { monotonicMs } from "../../time/clock.js";
import type { HandOver, Outcome } from "../attempt/outcome.js";
import { errorLine, storedError } from "../attempt/stored-error.js";
import { eventAttempt, type HeldJob } from "../hold/held-job.js";
import { stepsOfError } from "../steps/step-errors.js";

/** What becomes of the row of a job when it is done: it stays for now, or goes at once. */
export type DoneRetention = "keep" | 0;

/** What settling goes by. */
export interface SettleRules {
  readonly retention: DoneRetention;
  /** The id of this worker, if it keeps a journal. */
  readonly journalWorker?: string | undefined;
  /** Makes the job that is to be enqueued if this one fails. */
  readonly followUpOf?: ((held: HeldJob, error: unknown) => NewJob | undefined) | undefined;
}

/** Says in SQL's terms how an attempt ended; nothing for what is written already. */
export function settleItemOf(
  held: HeldJob,
  outcome: Outcome,
  { retention, journalWorker, followUpOf }: SettleRules,
): SettleItem | undefined {
  // A step waits for its result.
  const isChild = held.job.parentId !== null;
  const settlement = settlementOf(held, outcome, isChild ? "keep" : retention);
  if (settlement === undefined) return undefined;
  const item = {
    id: held.job.id,
    leaseVersion: held.job.leaseVersion,
    claimedUs: held.job.claimedUs,
    settlement,
    journalWorker,
    progress: held.progress,
    recordsKey:
      outcome.kind === "done" && outcome.by === "handler" && held.job.idempotencyKey !== null,
  };
  if (held.definition.whenFailed === undefined || !mayFail(outcome)) return item;
  return { ...item, followUp: followUpOf?.(held, outcome.error) };
}

/** What is left to other workers fails too, once that has lasted for long. */
const mayFail = (outcome: Outcome): outcome is Extract<Outcome, { kind: "fail" | "release" }> =>
  outcome.kind === "fail" || (outcome.kind === "release" && outcome.error !== undefined);

// oxlint-disable-next-line complexity -- One case for each kind.
function settlementOf(
  held: HeldJob,
  outcome: Outcome,
  retention: DoneRetention,
): Settlement | undefined {
  switch (outcome.kind) {
    case "done":
      return doneSettlement(held, outcome.result, retention);
    case "committed":
      return discardSettlement(retention);
    case "fail":
      return failSettlement(held, outcome);
    case "cancel":
      return ended("cancelled", {});
    case "retry":
      return retrySettlement(held, outcome);
    case "snooze":
      return ended("queued", { delayMs: outcome.delayMs, isUncounted: true });
    case "wait":
      return { way: "wait", dueInMs: outcome.dueInMs };
    case "restart":
      return { way: "restart", payload: outcome.payload, received: outcome.received };
    case "release":
      return releaseSettlement(held, outcome.error);
    case "lost":
      return ended("queued", { isUncounted: true, hasLostLease: true });
  }
}

const retrySettlement = (
  held: HeldJob,
  { error, delayMs, isUncounted }: Extract<Outcome, { kind: "retry" }>,
): Settlement =>
  ended("queued", { ...written(held, error), delayMs, isUncounted: isUncounted === true });

const discardSettlement = (retention: DoneRetention): Settlement | undefined =>
  retention === 0 ? { way: "discard" } : undefined;

const failSettlement = (
  held: HeldJob,
  { error, isWritten }: Extract<Outcome, { kind: "fail" }>,
): Settlement => ended("failed", isWritten ? {} : written(held, error));

/** Left to workers of another version, where there is an error. */
const releaseSettlement = (held: HeldJob, error: unknown): Settlement =>
  error === undefined ? GIVEN_BACK : { way: "leave", ...written(held, error) };

const REMOVE: Settlement = { way: "remove" };
const COMPLETE: Settlement = { way: "complete" };

function doneSettlement(
  { job }: HeldJob,
  result: string | null,
  retention: DoneRetention,
): Settlement {
  if (retention === 0)
    return result === null || job.idempotencyKey === null ? REMOVE : { way: "remove", result };
  return result === null ? COMPLETE : { way: "complete", result };
}

type End = Extract<Settlement, { way: "end" }>;

/** An end about which only `said` is to be written. */
function ended(status: End["status"], said: Partial<End>): End {
  const nothing = { delayMs: null, isUncounted: false, error: null, errorLine: null };
  return { way: "end", status, ...nothing, ...said };
}

/** Queued again as if it had never been claimed. */
export const GIVEN_BACK: Settlement = ended("queued", { isUncounted: true });

function written(
  held: HeldJob,
  thrown: unknown,
): { readonly error: string; readonly errorLine: string } {
  const stored = { ...storedError(thrown), ...stepsOfError(held, thrown) };
  // "at" is filled in by the server's clock; the key is there so that it comes second.
  return {
    error: JSON.stringify({ attempt: held.job.attempts, at: null, ...stored }),
    errorLine: errorLine(stored, stored.step),
  };
}

/** The event that tells how an attempt ended, once it is settled. */
// oxlint-disable-next-line complexity -- One case for each kind.
export function settledEvent(held: HeldJob, outcome: Outcome): QueueEvent {
  const attempt = eventAttempt(held);
  switch (outcome.kind) {
    case "done":
    case "committed":
      return { type: "job.done", ...attempt, durationMs: durationOf(held), by: doneBy(outcome) };
    case "fail":
      return { type: "job.failed", ...attempt, error: eventErrorOf(held, outcome.error) };
    case "cancel":
      return { type: "job.cancelled", ...attempt, ...lastError(held, outcome.error) };
    case "retry":
      return {
        type: "attempt.errored",
        ...attempt,
        error: eventErrorOf(held, outcome.error),
        retryInMs: Math.round(outcome.delayMs),
      };
    case "snooze":
      return { type: "job.snoozed", ...attempt, delayMs: outcome.delayMs };
    case "wait":
      return { type: "job.waits", ...attempt, dueInMs: roundedOrNull(outcome.dueInMs) };
    case "restart":
      return { type: "job.restarted", ...attempt };
    case "release":
    case "lost":
      return { type: "job.released", ...attempt, ...handOverOf(outcome) };
  }
}

const doneBy = (outcome: Extract<Outcome, { kind: "done" | "committed" }>) =>
  outcome.kind === "done" ? outcome.by : "handler";

const handOverOf = (outcome: Outcome): { readonly handOver?: HandOver } =>
  outcome.kind === "release" && outcome.handOver !== undefined
    ? { handOver: outcome.handOver }
    : {};

const roundedOrNull = (ms: number): number | null => (Number.isFinite(ms) ? Math.round(ms) : null);

const durationOf = ({ startedAtMs }: HeldJob): number =>
  startedAtMs === 0 ? 0 : Math.round(monotonicMs() - startedAtMs);

const lastError = (held: HeldJob, error: unknown) =>
  error === undefined ? {} : { error: eventErrorOf(held, error) };

function eventErrorOf(held: HeldJob, thrown: unknown): EventError {
  const { step } = stepsOfError(held, thrown);
  return { ...attemptEventError(thrown), ...(step !== undefined && { step }) };
}

/** Whether a job is given back that is due at once: it was claimed, so that its position lies above it. */
export const isGivenBack = (settlement: Settlement): boolean =>
  settlement.way === "end" && settlement.isUncounted && settlement.delayMs === null;

/** How long until the first of these jobs is due again, in milliseconds. */
export const dueAgainInMs = (settlements: readonly Settlement[]): number =>
  Math.min(
    ...settlements.map((settlement) => {
      if (settlement.way === "wait") return settlement.dueInMs;
      if (settlement.way === "restart") return 0;
      if (settlement.way !== "end" || settlement.status !== "queued") return NEVER;
      return settlement.delayMs ?? NEVER;
    }),
  );

const NEVER = Number.POSITIVE_INFINITY;
