import { afterEach, expect, test, vi } from "vitest";
import { expirePlans, recordPlanRun } from "../../../src/db/drivers/plan-expiry.js";

afterEach(() => void vi.restoreAllMocks());

const DURATIONS_MS: Record<string, number> = { ".": 10, o: 13, X: 13.5 };
let backends = 0;

/** A backend whose statement has had these runs at time 0, one for each character. */
function createBackend(runs: string, recent = new Map()): number {
  vi.spyOn(performance, "now").mockReturnValue(0);
  backends += 1;
  expect(expirePlans(backends)).toBeUndefined();
  for (const run of runs) recordPlanRun(recent, backends, "select", Number(DURATIONS_MS[run]));
  return backends;
}

function expireAt(ms: number, backend: number): boolean | undefined {
  vi.spyOn(performance, "now").mockReturnValue(ms);
  return expirePlans(backend);
}

test.each([
  ["four slow runs of eight", "......X.X.X..X", true],
  ["four slow runs of nine", "......X.X.X...X", false],
  ["slow runs while the server still plans", ".XXXXXXXX", false],
  ["runs that are only 3 ms slower", "......oooooooo", false],
  ["a slowdown since a later run", "XXXXXX.XXXX", true],
  ["99 runs", ".".repeat(99), false],
  ["100 runs", ".".repeat(100), true],
])("after %s, plans expire at most once, and not within three seconds", (_, runs, expires) => {
  const backend = createBackend(runs);
  const results = [2_999, 3_000, 3_600_000].map((ms) => expireAt(ms, backend));
  expect(results).toEqual([false, expires, false]);
});

test("a slowdown expires the plans that its pool has at that time, and no others", () => {
  const pool = new Map();
  const all = [
    createBackend("......XX"),
    createBackend("......XX", pool),
    createBackend("......XX.", pool),
    createBackend("......X", pool),
  ];
  expect(all.map((backend) => expireAt(3_000, backend))).toEqual([false, true, true, false]);
});
