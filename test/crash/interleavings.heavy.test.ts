import { expect, test, vi } from "vitest";
import { runAllInterleavings } from "../../tools/crash/interleavings/run-all.js";

vi.setConfig({ testTimeout: 600_000 });

test("every invariant holds in all interleavings of two sessions and in random interleavings of three", async () => {
  const { orders, violations } = await runAllInterleavings();
  expect(violations.slice(0, 5)).toEqual([]);
  expect(orders).toBeGreaterThan(600);
});
