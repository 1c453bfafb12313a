import { test } from "vitest";
import { ALL_CASES, describeCase } from "./cases.js";
import { runUnderStandingBacklog } from "./standing-backlog.js";

for (const testCase of ALL_CASES)
  test.concurrent(`a job gets its turn: ${describeCase(testCase)}`, async ({ expect }) => {
    const { hasRun, overtakers, maxOvertakers } = await runUnderStandingBacklog(testCase);
    expect(overtakers).toBeLessThanOrEqual(maxOvertakers);
    expect(hasRun).toBe(true);
  });
