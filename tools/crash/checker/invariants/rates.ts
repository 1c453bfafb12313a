import type { RatedClaim } from "../../ledger/entries.js";
import type { Ledger } from "../../ledger/read-ledger.js";
import { QUEUE_RATE, TENANT_LIMIT, TENANT_PER_MS } from "../../plan/rates.js";
import { groupBy } from "../history.js";
import { type Inquiry, inquire, type Verdict } from "../verdict.js";

/** A call of a handler, on the machine's clock, with its claim. */
interface Call extends RatedClaim {
  readonly atMs: number;
}

/**
 * K2: the rates of the queue and of each limit key hold at once, whatever their workers die of.
 *
 * The calls of a window are judged by the limit that the latest of their claims has seen. The earlier ones were rightly
 * claimed under another limit, but that claim had to count them.
 */
export function ratesAreKept({ attempts, ratedClaims }: Ledger): Verdict {
  const inquiry = inquire(
    "K2",
    "in no window are more handlers of a queue or limit key called than its rate allows, as changed by then",
  );
  const claims = new Map(ratedClaims.map((claim) => [`${claim.jobId} ${claim.version}`, claim]));
  const calls = attempts
    .flatMap((entry) => {
      if (entry.what !== "start") return [];
      const claim = claims.get(`${entry.jobId} ${entry.version}`);
      return claim === undefined ? [] : [{ ...claim, atMs: entry.atMs }];
    })
    .toSorted((a, b) => a.atMs - b.atMs);
  lookAtWindows(inquiry, calls, QUEUE_RATE.perMs, () => QUEUE_RATE.count);
  for (const ofKey of groupBy(calls, ({ limitKey }) => limitKey).values())
    lookAtWindows(
      inquiry,
      ofKey,
      TENANT_PER_MS,
      ({ limit }) => (limit ?? TENANT_LIMIT).starts.count,
    );
  return inquiry.verdict();
}

/** Looks at the window that ends with each call. */
function lookAtWindows(
  inquiry: Inquiry,
  calls: readonly Call[],
  perMs: number,
  countOf: (claim: RatedClaim) => number,
): void {
  for (const [index, last] of calls.entries()) {
    const first = calls.findIndex(({ atMs }) => atMs > last.atMs - perMs);
    const inWindow = calls.slice(first, index + 1);
    const count = countOf(inWindow.reduce((a, b) => (a.seq > b.seq ? a : b)));
    inquiry.look(
      inWindow.length > count &&
        `${inWindow.length} handlers were called in ${perMs} ms, where ${count} may, up to job ${last.jobId} of ${last.limitKey}`,
    );
  }
}

/** K3: once a snooze with a hold is committed, no claim takes a job of its limit key or queue before its end. */
export function holdsAreKept({ ratedClaims }: Ledger): Verdict {
  const inquiry = inquire(
    "K3",
    "no claim that has seen a snooze with a hold takes a job of its limit key or queue before its end",
  );
  for (const { jobId, limitKey, statementMs, heldUntilMs } of ratedClaims)
    if (heldUntilMs !== null)
      inquiry.look(
        statementMs < heldUntilMs &&
          `job ${jobId} of ${limitKey} was taken ${Math.ceil(heldUntilMs - statementMs)} ms before the end of a hold`,
      );
  return inquiry.verdict();
}
