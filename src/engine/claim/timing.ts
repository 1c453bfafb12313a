/** Measures claim statements for the listeners that have a `claimTimed` method. */
import type { ClaimTiming, EmitClaimTiming } from "../../base/instrumentation.js";
import { monotonicMs } from "../../base/time.js";
import type { ClaimRequest } from "./request.js";

/** Reports how long a statement that was just sent takes. Returns the same promise. */
export function timeClaim<T>(
  emit: EmitClaimTiming,
  statement: ClaimTiming["statement"],
  response: Promise<T>,
): Promise<T> {
  if (emit === undefined) return response;
  const sentAtMs = monotonicMs();
  const report = (hasErrored: boolean): void =>
    emit({ statement, durationMs: monotonicMs() - sentAtMs, hasErrored });
  response.then(
    () => report(false),
    () => report(true),
  );
  return response;
}

export function getClaimStatement({ poll, ids, scan }: ClaimRequest): ClaimTiming["statement"] {
  if (poll !== undefined) return "poll";
  if (ids.length > 0) return "claim_by_id";
  return scan === undefined ? "claim" : "scan";
}
