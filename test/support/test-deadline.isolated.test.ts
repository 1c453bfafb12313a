import { expect, test } from "vitest";
import { timeLeftMs } from "../support/current-test.js";

test("timeLeftMs uses the running test's timeout when Vitest isolates test files", {
  timeout: 600_000,
}, () => {
  expect(timeLeftMs()).toBeGreaterThan(500_000);
});
