import { describe, expect, test } from "vitest";
import type { Ledger } from "../../tools/crash/ledger/read-ledger.js";
import type { FaultPlan } from "../../tools/crash/plan/fault.js";
import { computeAvailability } from "../../tools/crash/report/availability.js";
import { formatMarkdownReport } from "../../tools/crash/report/markdown.js";
import { listSlowestReclaims, measureRecoveries } from "../../tools/crash/report/recoveries.js";
import { judgeThroughput } from "../../tools/crash/report/throughput.js";

/** A run of one worker, with 20 calm seconds and 10 seconds of faults. */
function createLedger(fleet: readonly object[], audit: readonly object[]): Ledger {
  const level = { workers: 1, calmMs: 20_000, leaseMs: 1_000 };
  const facts = { level, startedAtMs: 0, healedAtMs: 30_000, struck: [], restartedAtMs: [] };
  return { facts, fleet, audit, attempts: [], effects: [], final: {} } as unknown as Ledger;
}

const spawn = (who: string, atMs: number) => ({ what: "spawn", who, atMs });
const kill = (who: string, atMs: number) => ({ what: "exit", signal: "SIGKILL", who, atMs });
const pause = (who: string, fromMs: number, toMs: number) => [
  { what: "signal", signal: "SIGSTOP", who, atMs: fromMs },
  { what: "signal", signal: "SIGCONT", who, atMs: toMs },
];

const NEW = { status: "queued", version: 0, expired: 0, queue: "default", priority: 5 };

/** Jobs are due in the order of their ids. */
function claim(jobId: number, who: string, atMs: number, row: object = {}) {
  const old = { ...NEW, dueMs: jobId, ...row };
  return {
    jobId,
    name: `job${jobId}`,
    who,
    atMs,
    old,
    new: { ...old, status: "running", version: old.version + 1 },
  };
}

describe("availability", () => {
  const restart = [kill("w1.1", 21_000), spawn("w1.2", 22_000)];

  test.for<readonly [string, readonly object[], number]>([
    ["ignores the calm phase", pause("w1.1", 10_000, 25_000), 0.5],
    ["counts a new process from its first claim", restart, 0.6],
    [
      "counts the successor of a process that died while starting",
      [kill("w1.1", 21_000), spawn("w1.3", 22_000), kill("w1.3", 23_000), spawn("w1.2", 24_000)],
      0.6,
    ],
    ["counts a pause during startup once", [...restart, ...pause("w1.2", 23_000, 24_000)], 0.6],
    [
      "does not count a process that never claims",
      [kill("w1.1", 21_000), spawn("w1.3", 22_000)],
      0.1,
    ],
  ])("%s", ([, faults, expected]) => {
    const audit = [claim(1, "w1.1", 500), claim(2, "w1.2", 25_000), claim(3, "w1.2", 28_000)];
    const ledger = createLedger([spawn("w1.1", 0), ...faults], audit);
    expect(computeAvailability(ledger)).toBeCloseTo(expected);
  });
});

describe("recovery", () => {
  const crash = (jobId: number, queue: string, reclaimedAtMs: number) => [
    claim(jobId, "w1.1", 20_000, { queue }),
    claim(jobId, "w1.2", reclaimedAtMs, { queue, status: "running", version: 1, leaseMs: 22_000 }),
  ];
  const fleet = [kill("w1.1", 21_000)];

  test("only newer jobs of the same queue and no higher priority overtake a late reclaim", () => {
    const ledger = createLedger(fleet, [
      ...crash(2, "default", 26_000),
      claim(1, "w1.2", 25_000),
      claim(3, "w1.2", 25_000),
      claim(4, "w1.2", 25_000, { queue: "second" }),
      claim(5, "w1.2", 25_000, { priority: 0 }),
    ]);
    expect(measureRecoveries(ledger).overtakings).toEqual([1]);
  });

  test("the ten slowest reclaims of any queue are listed, slowest first", () => {
    const ids = Array.from({ length: 12 }, (_, index) => index + 1);
    const audit = ids.flatMap((id) =>
      crash(id, id === 12 ? "limited" : "default", 22_000 + id * 100),
    );
    const rows = listSlowestReclaims(createLedger(fleet, audit));
    expect(rows.map(([name]) => name)).toEqual(
      ids
        .slice(2)
        .toReversed()
        .map((id) => `job${id}`),
    );
    expect(rows[0]).toEqual([
      "job12",
      "limited",
      "5",
      "21988 ms before the lease's end",
      "1200 ms after it",
    ]);
  });

  test("jobs of perKey queues have their own row, and count in no other", () => {
    const ledger = createLedger(fleet, [
      ...crash(1, "default", 22_500),
      ...crash(2, "limited", 28_000),
      ...crash(3, "rated", 29_000),
    ]);
    expect(measureRecoveries(ledger)).toMatchObject({
      afterKill: [1_500],
      afterLease: [500],
      overtakings: [],
      afterKillPerKey: [7_000, 8_000],
    });
    const report = formatMarkdownReport(ledger, { faults: [] } as unknown as FaultPlan, []);
    expect(report).toContain("next turn | p50 8000 ms, p99 8000 ms, n = 2 |");
    expect(report).toContain("| fault phase | 10.0 s |");
  });
});

test.each([
  [76, 70, "not judged"],
  [240, 143, "misses"],
  [240, 144, "meets"],
])("the goal for %i jobs a second, and %i under faults: %s", (calm, faulty, verdict) => {
  expect(judgeThroughput({ calm, faulty })).toContain(verdict);
});
