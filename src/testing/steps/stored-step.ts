/** The row type of the in-memory step store, and in-memory equivalents of the step queries. */
import type { Executor } from "../../db/executor.js";
import { type ChildOutcome, MAX_RESULTS_BYTES } from "../../features/steps/sql/children.js";
import {
  type FollowUpStep,
  MAX_STEP_VALUES_BYTES,
} from "../../features/steps/sql/follow-up-steps.js";
import { type FinishedStep, readFinishedSteps } from "../../features/steps/sql/load.js";
import type { NewStep } from "../../features/steps/sql/write.js";

/** A row of the steps table. */
export interface StoredStep {
  readonly id: number;
  readonly kind: NewStep["kind"];
  readonly name: string;
  /**
   * The step's position in completion order. Null while it is pending, or if it lost a `step.race`.
   */
  readonly position: number | null;
  readonly hasLostRace: boolean;
  readonly racesLost: number;
  /** The step's value as JSON text, or null if the value is `undefined`. */
  readonly value: string | null;
  /** When the job started waiting for this step. */
  readonly openedAtMs: number;
  readonly dueAtMs: number | null;
  /** How long the step's function ran. 0 for a wait. */
  readonly tookMs: number;
  readonly message: string | null;
  readonly key: string | null;
  readonly tenant: string | null;
  /** The message that resolved this wait. */
  readonly messageId: number | null;
  /** The ids of the child jobs that this step waits for. */
  readonly jobs: readonly number[] | null;
  /** Identifies the transaction that wrote the step, so that a rollback can remove it. */
  readonly executor: Executor;
}

export const isPending = ({ position, hasLostRace }: StoredStep): boolean =>
  position === null && !hasLostRace;

/** Returns the finished steps in completion order. */
export const finishedSteps = (steps: readonly StoredStep[]): readonly FinishedStep[] =>
  readFinishedSteps(steps.map((step) => ({ ...step })));

/** Omits the results of a step's child jobs if their total size exceeds the limit. */
export function omitOversizedResults(outcomes: readonly ChildOutcome[]): readonly ChildOutcome[] {
  const bytes = outcomes.reduce((sum, { result }) => sum + jsonbBytes(result ?? null), 0);
  if (bytes <= MAX_RESULTS_BYTES) return outcomes;
  return outcomes.map((end) =>
    end.status === "done" ? { id: end.id, status: "done", isTooLarge: true } : end,
  );
}

/** Milliseconds until a wait is due. Null if it has no time limit. */
export const remainingWaitMs = ({ dueAtMs }: StoredStep, nowMs: number): number | null =>
  dueAtMs === null ? null : Math.max(0, dueAtMs - nowMs);

/**
 * Lists a cancelled job's steps in the form that its `whenCancelled` job receives.
 *
 * @param getChildOutcomes Takes a step that waits for child jobs. Returns their outcomes as JSON,
 * or null if some are unfinished.
 */
export function toFollowUpSteps(
  steps: readonly StoredStep[],
  getChildOutcomes: (wait: StoredStep) => string | null,
): readonly FollowUpStep[] {
  const last = Number.MAX_SAFE_INTEGER;
  const read = steps
    .toSorted((a, b) => (a.position ?? last) - (b.position ?? last))
    .flatMap((step): readonly FollowUpStep[] => {
      const { kind, name, jobs } = step;
      if (kind !== "step" && kind !== "jobs") return [];
      const text = step.position === null ? getChildOutcomes(step) : step.value;
      const isDone = kind === "step" || areAllChildrenDone(text);
      const children = isDone ? null : jobs;
      return [{ kind, name, isDone, hasValue: text !== null, text, children }];
    });
  const valueBytes = ({ isDone, text }: FollowUpStep): number =>
    isDone && text !== null ? jsonbBytes(JSON.parse(text)) : 0;
  let bytes = 0;
  const tooLarge = read
    .toSorted((a, b) => valueBytes(a) - valueBytes(b))
    .filter((step) => {
      bytes += valueBytes(step);
      return bytes > MAX_STEP_VALUES_BYTES;
    });
  return read.map((step) => (tooLarge.includes(step) ? { ...step, text: null } : step));
}

const areAllChildrenDone = (outcomes: string | null): boolean =>
  outcomes !== null &&
  (JSON.parse(outcomes) as readonly ChildOutcome[]).every(({ status }) => status === "done");

/** The size of a value as `jsonb` prints it, with a space after each comma and colon. */
export const jsonbBytes = (value: unknown): number =>
  Buffer.byteLength(JSON.stringify(value)) + countJsonSeparators(value);

function countJsonSeparators(value: unknown): number {
  if (typeof value !== "object" || value === null) return 0;
  const parts: readonly unknown[] = Object.values(value);
  const own = Math.max(0, parts.length * (Array.isArray(value) ? 1 : 2) - 1);
  return parts.reduce<number>((sum, part) => sum + countJsonSeparators(part), own);
}
