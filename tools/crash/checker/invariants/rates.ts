import type { RateLimitedClaim } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { QUEUE_RATE, TENANT_LIMIT, TENANT_WINDOW_MS } from "../../plan/rates.js";
import { groupBy } from "../history.js";
import { type InvariantCheck, type InvariantResult, startInvariantCheck } from "../verdict.js";

/** A handler call and its claim. `atMs` is on the machine's monotonic clock. */
interface HandlerCall extends RateLimitedClaim {
  readonly atMs: number;
}

/**
 * Invariant K2: neither the queue's nor any limit key's rate limit is exceeded, even when workers
 * crash.
 *
 * Limits change during a run. Each window is checked against the limit visible to its latest claim,
 * because that claim had to count the earlier starts.
 */
export function checkRateLimits({ attempts, ratedClaims }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "K2",
    "handler starts never exceed the current rate limit of their queue or limit key",
  );
  const claims = new Map(ratedClaims.map((claim) => [`${claim.jobId} ${claim.version}`, claim]));
  const calls = attempts
    .flatMap((entry) => {
      if (entry.what !== "start") return [];
      const claim = claims.get(`${entry.jobId} ${entry.version}`);
      return claim === undefined ? [] : [{ ...claim, atMs: entry.atMs }];
    })
    .toSorted((a, b) => a.atMs - b.atMs);
  checkRateWindows(check, calls, QUEUE_RATE.per.milliseconds, () => QUEUE_RATE.count);
  for (const keyCalls of groupBy(calls, ({ limitKey }) => limitKey).values())
    checkRateWindows(
      check,
      keyCalls,
      TENANT_WINDOW_MS,
      ({ limit }) => (limit ?? TENANT_LIMIT).starts.count,
    );
  return check.verdict();
}

/** Checks the sliding window that ends at each handler call. */
function checkRateWindows(
  check: InvariantCheck,
  calls: readonly HandlerCall[],
  perMs: number,
  getMaxStarts: (claim: RateLimitedClaim) => number,
): void {
  for (const [index, last] of calls.entries()) {
    const first = calls.findIndex(({ atMs }) => atMs > last.atMs - perMs);
    const inWindow = calls.slice(first, index + 1);
    const count = getMaxStarts(inWindow.reduce((a, b) => (a.seq > b.seq ? a : b)));
    check.record(
      inWindow.length > count &&
        `${inWindow.length} handlers were called in ${perMs} ms (limit ${count}), up to job ${last.jobId} of ${last.limitKey}`,
    );
  }
}

/**
 * Invariant K3: after a snooze throttles a limit key or queue, none of its jobs is claimed until
 * the throttle expires.
 */
export function checkThrottles({ ratedClaims }: Ledger): InvariantResult {
  const check = startInvariantCheck(
    "K3",
    "no job is claimed while a committed snooze throttles its limit key or queue",
  );
  for (const { jobId, limitKey, statementMs, heldUntilMs } of ratedClaims)
    if (heldUntilMs !== null)
      check.record(
        statementMs < heldUntilMs &&
          `job ${jobId} of ${limitKey} was claimed ${Math.ceil(heldUntilMs - statementMs)} ms before its throttle expired`,
      );
  return check.verdict();
}
