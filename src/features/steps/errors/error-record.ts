/** What a run knows about one step error, and the row that stores it. */
import { monotonicMs } from "../../../base/time.js";
import { toUnicodeEscapes } from "../../../base/unicode-escapes.js";
import type { FailedTryJson } from "../sql/details.js";
import type { NewStepError } from "../sql/write.js";
import type { StepCallState } from "../step-promises.js";
import { toStepId } from "../step-rules.js";
import type { SerializedError } from "./serialize.js";

/** A step's failure as stored in the steps table, in the `value` of an `error` or `retry` row. */
export interface StoredFailure {
  readonly error: SerializedError;
  /** The error as ASCII JSON, if the database's encoding rejected it. `error` then has no response. */
  readonly escaped?: string;
  /**
   * How many times a step with retry options has been tried. If set on a row of kind `error`, the
   * step has failed permanently.
   */
  readonly attempts?: number | undefined;
  /** The most recent failed tries. */
  readonly tries?: readonly FailedTryJson[] | undefined;
  /** The id of the step that the handler called after this error. */
  readonly next?: string | undefined;
  /** Set if the step threw in the job's last attempt. */
  readonly isOfLastAttempt?: true | undefined;
  /**
   * Set if the run that had the original went on to a wait, so `error` has each field that the
   * handler reads before that wait. Never set by 0.13.0 and earlier.
   */
  readonly hasReadFields?: true | undefined;
}

/** A step error that was thrown or replayed in this run. */
export interface ErrorRecord {
  readonly step: string;
  readonly callState: StepCallState;
  /**
   * The name of the error's row. It includes a counter, because a loop can call the same step
   * repeatedly.
   */
  readonly row: string;
  readonly position: number;
  /** The error thrown to the handler. */
  error: unknown;
  /** The stored form, from which later runs reconstruct the error. */
  readonly copy: SerializedError;
  readonly attempts: number | undefined;
  readonly tries?: StoredFailure["tries"];
  /** How many step errors the handler had received when it called this step. */
  readonly priorErrorCount: number;
  /**
   * When the step's callback started and threw, on the monotonic clock. Undefined for a replayed
   * error.
   */
  readonly ranMs?: readonly [from: number, until: number];
  /** The size of `copy` when it was thrown or last written. See {@link countAdditions}. */
  size?: { readonly bytes: number; readonly additions: number };
  hasReadFields?: StoredFailure["hasReadFields"];
  /** An unlisted class that the handler has matched with the original error. */
  matchedClass?: string;
  /** Some code has matched the original with an unlisted class. It may not have been the handler. */
  mayHaveMatched?: boolean;
  /** The handler has waited since it received the error, so from now on every run has the copy. */
  isAfterWait?: boolean;
  /** True if the handler received this error during the job's last allowed attempt. */
  isFromLastAttempt?: boolean | undefined;
  next?: string | undefined;
  isStored: boolean;
}

/**
 * The maximum number of step errors stored per job. Without it, a loop that keeps calling a failing
 * step would add rows forever.
 */
export const MAX_STORED_ERRORS = 10_000;
/** Every run loads all errors of its job. Beyond this total, further bodies are kept short. */
export const MAX_TOTAL_ERROR_BYTES = 4_000_000;
export const SHORT_BODY_BYTES = 2_000;

export const isFinal = ({ attempts }: ErrorRecord): boolean => attempts !== undefined;

/**
 * Whether to store this error even if the handler calls no further step. True if the step failed
 * permanently or lost a `step.race`, because it must not run again.
 */
export const mustStoreError = (thrown: ErrorRecord): boolean =>
  isFinal(thrown) || thrown.callState.hasLostRace;

/** A stored error, and all errors within it. */
const flatten = (copy: SerializedError): readonly SerializedError[] => [
  copy,
  ...[copy.cause ?? [], copy.errors ?? [], Object.values(copy.nested ?? {})]
    .flat()
    .flatMap(flatten),
];

export const hasLostFields = (copy: SerializedError): boolean =>
  flatten(copy).some(({ lostFields }) => lostFields !== undefined);

/** Counts what an error's row gains as the handler reads fields, tests classes and waits. */
export const countAdditions = ({ copy, hasReadFields }: ErrorRecord): number =>
  flatten(copy).reduce(
    (sum, { parts = {}, namesakes = [] }) => sum + Object.keys(parts).length + namesakes.length,
    hasReadFields ? 1 : 0,
  );

export const isOutdated = (thrown: ErrorRecord): boolean =>
  thrown.isStored && thrown.size?.additions !== countAdditions(thrown);

/** Whether the handler called a different step after the error. */
export const calledAnotherStep = ({ step, next }: ErrorRecord): boolean =>
  next !== undefined && next !== toStepId("step", step);

function escapeError(error: SerializedError): Pick<StoredFailure, "error" | "escaped"> {
  const escaped = JSON.stringify(error).replaceAll(/[^ -~]/g, toUnicodeEscapes);
  return {
    error: JSON.parse(escaped, (key, value) => (key === "parts" ? undefined : value)),
    escaped,
  };
}

export function toErrorRow(thrown: ErrorRecord, mustEscape: boolean): NewStepError {
  const { row: name, position, copy: error, attempts, tries, next } = thrown;
  const [from, until] = thrown.ranMs ?? [0, 0];
  const isOfLastAttempt = thrown.isFromLastAttempt || undefined;
  const value: StoredFailure = {
    error,
    attempts,
    tries,
    next,
    isOfLastAttempt,
    hasReadFields: thrown.hasReadFields,
    ...(mustEscape && escapeError(error)),
  };
  const nowMs = monotonicMs();
  const times = { startedAgoMs: nowMs - from, endedAgoMs: nowMs - until };
  const { hasLostRace } = thrown.callState;
  return { name, position, value, isFinal: isFinal(thrown) && !hasLostRace, ...times };
}
