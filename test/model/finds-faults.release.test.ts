import { expect, test } from "vitest";
import type { Invariant } from "./ledger.js";
import { release020 } from "./releases.js";
import { runScenario } from "./scenario.js";

/** The invariants that known bugs in 0.2.0 violate. */
const KNOWN_VIOLATIONS: readonly Invariant[] = [
  // A child runs twice: after `--from-start` has taken its key, or after it was requeued alone and
  // pruned.
  "an effect happens at most once",
  // A drain returns although an ordering key's next job or a waiting parent could be unblocked.
  "no work is left behind",
  // Each failure gets a separate follow-up job, although the follow-up is debounced.
  "follow-ups are debounced",
  // `waitForJob` throws `JOB_DELETED` although the journal or a processed key records the outcome.
  "outcomes are reported correctly",
  // A handler inherits the async context of the request that called the drain.
  "handlers inherit no async context",
];

test("random scenarios detect the known bugs of version 0.2.0", async () => {
  const undetected = new Set(KNOWN_VIOLATIONS);
  // The first three seeds are enough to expose all five bugs.
  for (let seed = 10; seed < 40 && undetected.size > 0; seed++) {
    const { violations } = await runScenario({ release: release020, runner: "drains", seed });
    for (const rule of violations.keys()) undetected.delete(rule);
  }
  expect([...undetected]).toEqual([]);
});
