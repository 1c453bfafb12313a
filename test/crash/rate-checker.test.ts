import { expect, test } from "vitest";
import { checkRateLimits, checkThrottles } from "../../tools/crash/checker/invariants/rates.js";
import type { RateLimitedClaim } from "../../tools/crash/ledger/entries.js";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";
import { QUEUE_RATE, TENANT_LIMIT, TENANT_WINDOW_MS } from "../../tools/crash/plan/rates.js";

/** Builds a ledger of consecutive claims whose handlers start immediately. */
function buildLedger(claims: readonly Partial<RateLimitedClaim>[]): Ledger {
  const usual = { version: 1, limitKey: "a", statementMs: 0, limit: null, heldUntilMs: null };
  const ratedClaims = claims.map((claim, seq) => ({ ...usual, seq, jobId: seq, ...claim }));
  const attempts = ratedClaims.map((claim) => ({
    ...claim,
    what: "start",
    atMs: claim.statementMs,
  }));
  return { ratedClaims, attempts } as unknown as Ledger;
}

const countViolations = (claims: readonly Partial<RateLimitedClaim>[]): number =>
  checkRateLimits(buildLedger(claims)).violations.length;
const buildLimit = (count: number) => ({
  running: 1,
  starts: { count, per: { milliseconds: TENANT_WINDOW_MS } },
});
const fullWindow = Array.from({ length: TENANT_LIMIT.starts.count }, () => ({}));

test("the invariant checker flags a run that starts just one job more than the rate limit allows", () => {
  expect(
    countViolations([...fullWindow, { statementMs: TENANT_WINDOW_MS }, { limitKey: "b" }]),
  ).toBe(0);
  expect(countViolations([...fullWindow, { statementMs: TENANT_WINDOW_MS - 1 }])).toBe(1);
  const keys = Array.from({ length: QUEUE_RATE.count + 1 }, (_, key) => ({ limitKey: `${key}` }));
  expect(countViolations(keys)).toBe(1);
});

test("the invariant checker compares each claim with the rate limit in force at that time", () => {
  expect(countViolations([...fullWindow, { limit: buildLimit(4) }])).toBe(0);
  expect(countViolations([{}, { limit: buildLimit(1) }])).toBe(1);
});

test("the invariant checker flags a job claimed while its limit key was throttled", () => {
  const claims = [99, 100].map((statementMs) => ({ statementMs, heldUntilMs: 100 }));
  expect(checkThrottles(buildLedger([...claims, {}]))).toMatchObject({
    checked: 2,
    violations: [expect.stringContaining("job 0")],
  });
});
