import type { Executor } from "../drizzle/executor.js";
import { type ChildEnd, MAX_RESULTS_BYTES } from "../queries/steps/child-ends.js";
import type { NewStep } from "../queries/steps/write-step.js";
import { jsonbBytes } from "./jsonb-text.js";

/** A row of the steps table. */
export interface StoredStep {
  readonly id: number;
  readonly kind: NewStep["kind"];
  readonly name: string;
  /** Null: the job waits for it, or it has lost a race. */
  readonly position: number | null;
  readonly isLost: boolean;
  readonly racesLost: number;
  /** JSON text; null for undefined. */
  readonly value: string | null;
  /** When the job began to wait for it. */
  readonly openedAtMs: number;
  readonly dueAtMs: number | null;
  /** How long its function took, in milliseconds; 0 for a wait. */
  readonly tookMs: number;
  readonly message: string | null;
  readonly key: string | null;
  /** The message that ended it. */
  readonly messageId: number | null;
  /** The ids of the jobs that it waits for. */
  readonly jobs: readonly number[] | null;
  /** Where it was written to: a transaction that is rolled back takes it away again. */
  readonly executor: Executor;
}

export const isOpen = ({ position, isLost }: StoredStep): boolean => position === null && !isLost;

/** The steps that have ended, in the order of their ends. */
export const ended = (steps: readonly StoredStep[]) =>
  steps
    .flatMap(({ kind, name, position, value }) =>
      position === null
        ? []
        : [
            {
              kind,
              name,
              position,
              ...(value !== null && { value: JSON.parse(value) as unknown }),
            },
          ],
    )
    .sort((a, b) => a.position - b.position);

/** Leaves out the results of a step's jobs if they are too large in all. */
export function withinLimit(ends: readonly ChildEnd[]): readonly ChildEnd[] {
  const bytes = ends.reduce((sum, { result }) => sum + jsonbBytes(result ?? null), 0);
  if (bytes <= MAX_RESULTS_BYTES) return ends;
  return ends.map((end) =>
    end.status === "done" ? { id: end.id, status: "done", isTooLarge: true } : end,
  );
}

/** How long a wait lasts at most from this time on, in milliseconds; null: for ever. */
export const leftMsOf = ({ dueAtMs }: StoredStep, nowMs: number): number | null =>
  dueAtMs === null ? null : Math.max(0, dueAtMs - nowMs);
