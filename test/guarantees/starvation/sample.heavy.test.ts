import { test } from "vitest";
import { createRandom } from "../../../tools/crash/plan/random.js";
import { SEED } from "../../support/seed.js";
import { type Case, describeCase, sampleCases } from "./cases.js";
import { runUnderStandingBacklog } from "./standing-backlog.js";

/** Every sample includes these, because each has exposed a bug. */
const KNOWN_CASES: readonly Case[] = [
  { watched: "a retry", backlog: "of growing keys", runner: "ten slots", pace: "quick" },
  { watched: "crashed twice", backlog: "in another queue", runner: "one slot", pace: "slow" },
];

for (const testCase of [...KNOWN_CASES, ...sampleCases(createRandom(SEED))])
  test.concurrent(`a job gets its turn: ${describeCase(testCase)}`, async ({ expect }) => {
    const { hasRun, overtakers, maxOvertakers } = await runUnderStandingBacklog(testCase);
    expect(overtakers).toBeLessThanOrEqual(maxOvertakers);
    expect(hasRun).toBe(true);
  });
