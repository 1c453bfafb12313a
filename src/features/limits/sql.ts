/**
 * The claim of a limited queue (ADR 0024). A queue with `perKey` uses `per-key/claim-sql.ts`.
 *
 * Invariant: a queue never exceeds its concurrency or rate limit, even if workers crash. Each claim
 * locks the queue's row in the limits table, which lists the started jobs and their start times.
 * The jobs' own leases show which are still running, so there is no counter to decrement or repair.
 *
 * 1. Lock the queue's row and compute how many jobs may start.
 *    Produces: queue_row_version, queue_override, queue_state, running_jobs, recent_starts,
 *    queue_capacity
 * 2. Run an ordinary claim or scan for at most that many jobs.
 *    Reads: queue_capacity
 *    Produces: claimed, claim_summary, and recovered in a scan
 * 3. Collect the started jobs.
 *    Reads: claimed, recovered
 *    Produces: started_jobs
 * 4. Write them to the queue's row.
 *    Reads: queue_row_version, running_jobs, recent_starts, started_jobs
 *    Produces: running_after_claim, starts_after_claim
 * 5. Report the state of the limits, from which the worker decides when to claim again.
 *    Reads: queue_override, queue_state, queue_capacity, running_after_claim, starts_after_claim
 *    Produces: limit_summary
 */

import type { ClaimKind, ClaimRequest } from "../../engine/claim/request.js";
import type { ClaimResult } from "../../engine/claim/result.js";
import { RECOVERY_SCAN_CLAIM } from "../../engine/claim/scan-sql.js";
import { PLAIN_CLAIM } from "../../engine/claim/sql.js";
import { type ClaimLimit, limitValues } from "./claim-limit.js";
import { confirmationValues } from "./confirm-sql.js";
import { type UnindexedJobSearch, unindexedSearchValues } from "./per-key/admit-sql.js";
import { type BacklogCursor, INITIAL_CURSORS } from "./per-key/backlog-sql.js";
import { PER_KEY_CLAIM, type PerKeyClaimSummary } from "./per-key/claim-sql.js";
import {
  capAtQueueCapacity,
  limitSummaryCte,
  queueCapacityCtes,
  startedJobsCte,
  updateQueueRowCtes,
} from "./queue-row-sql.js";

const limitedClaim = (inner: ClaimKind): ClaimKind => ({
  ...inner,
  ctes: (shape) =>
    [
      /* 1 */ queueCapacityCtes(shape),
      /* 2 */ inner.ctes(capAtQueueCapacity(shape)),
      /* 3 */ startedJobsCte({ includesRecovered: inner.results.includes("recovered") }),
      /* 4 */ updateQueueRowCtes(),
      /* 5 */ limitSummaryCte(),
    ].join(", "),
  results: [...inner.results, "limit_summary"],
});

/** The state of a queue's limits after a claim. */
export interface LimitResult extends Partial<PerKeyClaimSummary> {
  /** How many jobs the claim was allowed to start. If 0, it did not search for any. */
  readonly capacity: number;
  /**
   * True if the claim must be retried. Either the queue's row in the limits table was missing or in
   * use by another statement, or `setLimit` has changed the limit.
   */
  readonly isBusy: boolean;
  /** True if the queue is at its concurrency limit. */
  readonly isFull: boolean;
  /** Time until the rate limit allows another start. Null if it does now. */
  readonly waitUs: number | null;
  /** The limit set for the queue with `setLimit`, as JSON. */
  readonly override?: string | null;
}

export interface LimitedRequest extends ClaimRequest {
  /** The limits that the claim enforces. Set by {@link withLimit}. */
  readonly limit?: ClaimLimit;
  readonly unindexedSearch?: UnindexedJobSearch | undefined;
  /** Selects the position from which a per-key claim continues (`per-key/rounds-sql.ts`). */
  readonly roundPrefix?: string | undefined;
  readonly backlogCursors?: readonly BacklogCursor[] | undefined;
  /**
   * Whether to check for parked jobs (hidden while their limit key could not start any), so that
   * newer jobs do not overtake them.
   */
  readonly checksParkedJobs?: boolean | undefined;
}

export interface LimitedClaimResult extends ClaimResult {
  readonly limit?: LimitResult | undefined;
}

/** Makes a claim request for a single queue enforce that queue's limits. */
export function withLimit(request: LimitedRequest, limit: ClaimLimit): LimitedRequest {
  const inner = request.scan === undefined ? PLAIN_CLAIM : RECOVERY_SCAN_CLAIM;
  const kind = limit.perKey === undefined ? limitedClaim(inner) : PER_KEY_CLAIM;
  return {
    ...request,
    limit,
    // The next claim must wait, because this one's result says whether the limit is reached.
    blocksNextClaim: true,
    // Settling jobs frees capacity, which a claim in the same statement would not see.
    skipsOutcomeWrites: limit.running !== null,
    kind: {
      ...kind,
      name: `limited_${kind.name}`,
      values: {
        ...limitValues(limit),
        override: limit.override ?? null,
        backlog_cursors: JSON.stringify(request.backlogCursors ?? INITIAL_CURSORS),
        round_prefix: request.roundPrefix ?? "",
        checks_parked: request.checksParkedJobs === true,
        ...confirmationValues([]),
        ...unindexedSearchValues(request.unindexedSearch),
      },
    },
  };
}
