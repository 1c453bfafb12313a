import { expect, test } from "vitest";
import { renderPlot } from "../../tools/bench/soak/plot.js";

test("the long run's plot starts at zero, and leaves a gap where no job started", () => {
  const samples = [100, 200, Number.NaN, 400, 0].map((startP50Ms, minute) => ({
    minute,
    startP50Ms,
    startP99Ms: Number.NaN,
    enqueued: 0,
    heapsMiB: [],
    tables: [],
    connections: 0,
  }));
  const svg = renderPlot({ title: "A run", minutes: 4, samples, deployMinutes: [] });
  expect(svg).toContain('d="M0.0 90.0L92.5 60.0M277.5 0.0L370.0 120.0"');
  expect(svg).not.toMatch(/NaN|Infinity|undefined/);
});
