/**
 * What a row of the steps table stands for:
 *
 * - `step`: a function that has run.
 * - `sleep`, `message` and `jobs`: a wait.
 * - `retry`: the wait between two tries of a step with options.
 * - `error`: an error of a step that the function has gone past.
 * - `start`: the moment since when a job's steps count, after a requeue that began anew.
 */
export type StepKind = "step" | "sleep" | "message" | "jobs" | "retry" | "error" | "start";

/** The jobs that a step has enqueued and waits for. */
export interface StepChildren {
  /** The name of all of them. */
  readonly name: string;
  readonly count: number;
  /** In their order, as an array literal such as `{7,8,9}`. PostgreSQL stores one text much faster than 10,000 numbers. */
  readonly ids: string;
  /** Their idempotency keys, if any has one. A job that was there before may be gone, and its key tells that it was done. */
  readonly keys?: readonly (string | null)[];
  /** Their first and last id, if the step has inserted all of them, in this order. */
  readonly range?: readonly [first: number, last: number];
}
