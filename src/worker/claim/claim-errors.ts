import { isAnswered, isTooLong } from "../../drizzle/sql-errors.js";
import { mayHaveBeenSent } from "../../postgres/connection.js";

/** The check of a claim's order has errored. Its jobs are given back, as if its answer were lost. */
export class UncheckedClaimError extends Error {}

/** How a claim errored. */
export interface ClaimError {
  readonly nowMs: number;
  /** Whether the server has refused the claim. Otherwise no answer came. */
  readonly isRefused: boolean;
  /** How long the server had worked when it gave the claim up for its length, in milliseconds. 0 for other errors. */
  readonly tookMs: number;
}

/** Whether the server may have carried out the statement that errored. It has not answered that the statement failed. */
export const isAnswerLost = (error: unknown): boolean =>
  error instanceof UncheckedClaimError || (mayHaveBeenSent(error) && !isAnswered(error));

/** Describes the error of a claim that was sent at `sentAtMs`. */
export const claimError = (error: unknown, sentAtMs: number, nowMs: number): ClaimError => ({
  nowMs,
  isRefused: mayHaveBeenSent(error) && isAnswered(error),
  tookMs: gaveUpAfterMs(error, nowMs - sentAtMs),
});

/** How long the server worked on a statement before it gave the statement up for its length. 0 for other errors. */
export const gaveUpAfterMs = (error: unknown, sinceMs: number): number =>
  isTooLong(error) ? sinceMs : 0;
