/**
 * What a requeue must know of the definition and the worker of a failed job. The CLI has neither,
 * so the statement that fails the job adds these fields to its last error (ADR 0044).
 */
import { unlessCancelled } from "./transitions.js";

/** Fields of the last entry of `error_history`. */
export interface FailureFacts {
  /** The follow-up that was enqueued with the failure. */
  readonly whenFailed?: { readonly job: string; readonly compensates: boolean };
  /** For a debounced job: how long done jobs stay in the jobs table. */
  readonly doneMs?: number;
  /** For a debounced job: how long done jobs stay in the jobs table or the journal. */
  readonly historyMs?: number;
}

/** SQL for a field of the current row, as jsonb. */
export const failureFact = (field: keyof FailureFacts): string =>
  `error_history -> -1 -> '${field}'`;

/** SQL for `facts` if the new `status` is failed and no cancel preempts it, otherwise for an empty object. */
export const factsIfFailed = (status: string, facts: string): string =>
  `coalesce(case when ${unlessCancelled(status)} = 'failed' then ${facts} end, '{}')`;
