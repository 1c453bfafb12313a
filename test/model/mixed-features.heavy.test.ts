import process from "node:process";
import { describe, expect, test, vi } from "vitest";
import { SEED } from "../support/seed.js";
import { setTiming } from "../support/timing.js";
import * as library from "./library.js";
import { runScenario } from "./scenario.js";

vi.setConfig({ testTimeout: 600_000 });

/** Set `MODEL_SEEDS=100-400` to run other scenarios than CI does. */
const { MODEL_SEEDS = `${SEED * 10}-${SEED * 10 + 1}` } = process.env;
const [from = 1, to = from] = MODEL_SEEDS.split("-").map(Number);
const seeds = Array.from({ length: to - from + 1 }, (_, index) => from + index);

describe.each(["workers", "drains", "kit"] as const)(
  "random mixes of features and admin actions, run by %s",
  (runner) => {
    test.each(seeds)("random scenario %i violates no invariant", async (seed) => {
      // Force per-key claims to use scan cursors, as they do while an old snapshot blocks vacuum.
      if (seed % 2 === 1) setTiming({ slowCursorScanMs: 0 });
      const { violations, log } = await runScenario({ library, runner, seed });
      expect([...violations], log.join("\n")).toEqual([]);
    });
  },
);
