import fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import {
  type CapacityOf,
  type ClaimRequest,
  NO_CAPACITY,
} from "../../../src/engine/claim/request.js";
import { createClaimStrategies } from "../../../src/engine/claim/strategies.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import { createLimitedStrategies } from "../../../src/features/limits/strategy.js";
import { claimedJob, claimResult } from "../../support/claims.js";
import { capacity } from "./strategy-fixture.js";

const POLL_MS = 1_000;
/** The poll interval plus its maximum jitter. */
const MAX_WAIT_MS = 1_200;
const QUEUES = ["default", "reports", "calls", "tenants"];
const LIMITS = { calls: { running: 5 }, tenants: { perKey: { running: 2 } } };
const limit = { capacity: 5, isBusy: false, isFull: false, waitUs: null };

/**
 * Runs a worker's claim strategies against a simulated table and clock. Statements take no time.
 */
function simulate(ownSlots: readonly string[] = []) {
  const full = new Set<string | undefined>();
  const capacityOf: CapacityOf = (queue) => (full.has(queue) ? NO_CAPACITY : capacity);
  const server = { pollMs: 0, scanMs: 0, isBusy: false };
  const options = {
    workerId: "w",
    concurrency: new PerPool(10, new Map(ownSlots.map((queue) => [queue, 10]))),
    queues: [...new Set([...QUEUES, ...ownSlots])],
    names: ["note"],
    leaseMs: 30_000,
    leaseMsByName: {},
    pollIntervalMs: POLL_MS,
    hasOtherConnection: false,
    needsFastPolling: () => server.isBusy,
    leasedIds: () => [],
    hasPausedQueues: () => false,
  };
  const strategies = createClaimStrategies(options, createLimitedStrategies(options, LIMITS));
  const jobs: { queue: string; dueMs: number; claimedMs?: number }[] = [];
  const polled = new Set<string>();
  let nowMs = 0;

  function execute(request: ClaimRequest) {
    const queues = strategies.getRequestQueues(request);
    const unclaimed = jobs.filter(
      (job) => job.claimedMs === undefined && queues.includes(job.queue),
    );
    const nowUs = nowMs * 1_000;
    if (request.poll) {
      for (const queue of queues) polled.add(queue);
      const horizonMs = nowMs + request.poll.lookaheadMs;
      const soon = unclaimed.filter(({ dueMs }) => dueMs <= horizonMs);
      const nextJobs = soon.map(({ queue, dueMs }) => [queue, dueMs * 1_000] as const);
      return claimResult({ nowUs, nextJobs, tookMs: server.pollMs });
    }
    const due = unclaimed.filter(({ dueMs }) => dueMs <= nowMs);
    for (const job of due) job.claimedMs = nowMs;
    const later = unclaimed.filter((job) => !due.includes(job)).map(({ dueMs }) => dueMs * 1_000);
    return claimResult({
      nowUs,
      limit,
      tookMs: server.scanMs,
      hasScanned: request.scan !== undefined,
      jobs: due.map(({ queue }) => claimedJob({ queue })),
      nextDueUs: later.length > 0 ? Math.min(...later) : null,
    });
  }

  /**
   * Advances the clock, and returns the statements that were sent: "poll", or the queues of a
   * claim.
   */
  function run(forMs: number): string[] {
    const endMs = nowMs + forMs;
    const sent: string[] = [];
    while (strategies.nextMs(capacityOf) <= endMs) {
      const request = next();
      strategies.onResult(request, execute(request), nowMs);
      sent.push(request.poll ? "poll" : strategies.getRequestQueues(request).join());
      if (sent.length > 10_000) throw new Error("The claim strategies never became idle.");
    }
    nowMs = endMs;
    return sent;
  }

  function next(): ClaimRequest {
    nowMs = Math.max(nowMs, Math.ceil(strategies.nextMs(capacityOf)));
    const request = strategies.next(nowMs, capacityOf);
    if (request === undefined) throw new Error("A request was due, but none was sent.");
    return request;
  }

  function insert(queue: string, delayMs = 0) {
    const job: (typeof jobs)[number] = { queue, dueMs: nowMs + delayMs };
    jobs.push(job);
    return job;
  }

  const startup = run(5_000);
  return { strategies, server, full, polled, startup, run, next, insert, now: () => nowMs };
}

const distinctClaims = (sent: string[]) =>
  [...new Set(sent)].filter((s) => s !== "poll").toSorted();

test("an idle worker checks its empty limited queues with one query per poll interval, and sends no claims", () => {
  const { startup, run } = simulate();
  expect(distinctClaims(startup)).toEqual(["default,reports"]);
  const sent = run(60_000);
  expect(distinctClaims(sent)).toEqual([]);
  expect(sent.length).toBeGreaterThanOrEqual(50);
  expect(sent.length).toBeLessThanOrEqual(60);
});

test("claims only from the queue in which the periodic check found a due job, and stops once it is empty", () => {
  const { run, insert } = simulate();
  insert("calls");
  expect(distinctClaims(run(5_000))).toEqual(["calls"]);
  expect(distinctClaims(run(5_000))).toEqual([]);
});

test("omits a queue from the combined check for due jobs as long as its claims keep finding jobs", () => {
  const { polled, run, insert } = simulate();
  const runWithJobs = () => {
    for (let step = 0; step < 20; step += 1) {
      insert("calls");
      run(200);
    }
  };
  runWithJobs();
  polled.clear();
  runWithJobs();
  expect([...polled]).toEqual(["default", "reports", "tenants"]);
});

test("a notification without a queue name checks all queues that have limits in one query", () => {
  const { strategies, run, insert } = simulate();
  insert("tenants");
  strategies.wake();
  expect(run(0)).toEqual(["default,reports", "poll", "tenants"]);
});

test.each(["calls", undefined])("a wake-up for %s during a poll is not lost", (queue) => {
  const { strategies, run, next, insert, now } = simulate();
  const poll = next();
  const job = insert("calls");
  strategies.wake(queue);
  strategies.onResult(poll, claimResult({ nextJobs: [] }), now());
  run(0);
  expect(job.claimedMs).toBe(job.dueMs);
});

test("sends a regular claim only if claiming a notified job by its id failed to get it", () => {
  const { strategies, run, now } = simulate();
  const claimsAfter = (needsAnotherClaim: boolean) => {
    const request = strategies.nextClaimById([{ id: 1, queue: "default" }], now(), () => capacity);
    if (request === undefined) throw new Error("No claim by id was sent.");
    strategies.onResult(request, claimResult({ needsAnotherClaim }), now());
    return distinctClaims(run(5_000));
  };
  expect(claimsAfter(false)).toEqual([]);
  expect(claimsAfter(true)).toEqual(["default,reports"]);
});

test("a busy worker checks all its empty queues that have limits in one query, about ten times a second", () => {
  const { strategies, server, run } = simulate();
  server.isBusy = true;
  strategies.claimNow();
  const sent = run(1_200);
  expect(distinctClaims(sent)).toEqual(["default,reports"]);
  expect(sent.filter((statement) => statement === "poll").length).toBeGreaterThanOrEqual(10);
});

test("claims from each queue separately while the query that polls all queues is slow", () => {
  const { server, run } = simulate();
  server.pollMs = 100;
  run(MAX_WAIT_MS);
  expect(new Set(run(5_000))).toEqual(new Set(["calls", "default,reports", "tenants"]));
  server.scanMs = 100;
  expect(run(60_000)).not.toContain("poll");
  server.pollMs = server.scanMs = 0;
  run(10_000);
  expect(distinctClaims(run(5_000))).toEqual([]);
});

test("keeps polling after an occasional slow poll, but not if every poll is slow", () => {
  const { server, run } = simulate();
  for (const pollMs of [30, 0, 30, 0, 30, 0, 30, 0]) {
    server.pollMs = pollMs;
    expect(distinctClaims(run(MAX_WAIT_MS))).toEqual([]);
  }
  server.pollMs = 30;
  expect(run(5 * MAX_WAIT_MS)).toContain("calls");
});

test("falls back to claiming from every queue if the combined check for due jobs fails", () => {
  const { strategies, run, next, now } = simulate();
  strategies.onError(next(), { nowMs: now(), isFromServer: false, tookMs: 0 });
  expect(run(0).toSorted()).toEqual(["calls", "default,reports", "tenants"]);
});

test("a worker without capacity does not poll", () => {
  expect(simulate().strategies.nextMs(() => ({ ...capacity, free: 0, prefetch: 0 }))).toBe(
    Infinity,
  );
});

test("claims a notified job when due, and any other job within one poll interval", () => {
  const event = fc.record({
    afterMs: fc.nat(3_000),
    queue: fc.constantFrom(...QUEUES),
    delayMs: fc.oneof(fc.constant(0), fc.nat(6_000)),
    signal: fc.constantFrom("none", "queue", "all", "due time"),
    pollMs: fc.constantFrom(0, 0, 0, 30, 100),
  });
  fc.assert(
    fc.property(
      fc.array(event, { minLength: 1, maxLength: 20 }),
      fc.subarray(QUEUES),
      (events, ownSlots) => {
        const { strategies, server, run, insert, now } = simulate(ownSlots);
        const inserted = events.map(({ afterMs, queue, delayMs, signal, pollMs }) => {
          run(afterMs);
          server.pollMs = pollMs;
          const job = insert(queue, delayMs);
          if (signal === "queue") strategies.wake(queue);
          if (signal === "all") strategies.wake();
          if (signal === "due time") strategies.claimAt(job.dueMs);
          return {
            job,
            deadlineMs: Math.max(job.dueMs, signal === "none" ? now() + MAX_WAIT_MS : 0),
          };
        });
        run(10_000);
        for (const { job, deadlineMs } of inserted)
          expect(job.claimedMs).toBeLessThanOrEqual(deadlineMs);
      },
    ),
  );
});

describe("27 queues with their own slots", () => {
  const all = [...QUEUES, ...Array.from({ length: 23 }, (_, index) => `q${index}`)];

  test("share one poll while they are empty or full", () => {
    const { strategies, startup, full, run, insert } = simulate(all);
    full.add("q1");
    insert("q1");
    strategies.wake("q1");
    const sent = run(60_000);
    expect(distinctClaims([...startup, ...sent])).toEqual([]);
    expect(sent.length).toBeLessThanOrEqual(60);
    full.clear();
    expect(run(0)).toEqual(["q1"]);
  });

  test("share one rapid poll while notifications are off", () => {
    const { strategies, server, run, insert } = simulate(all);
    server.isBusy = true;
    strategies.claimNow();
    run(100);
    for (const queue of ["q1", "q1", "q2", "q1"]) {
      const job = insert(queue);
      expect(run(60).filter((sent) => sent !== "poll")).toEqual([queue]);
      expect(job.claimedMs).toBeLessThanOrEqual(job.dueMs + 25);
    }
  });

  test("poll every 25 ms at the maximum jitter while notifications are off", () => {
    using _ = vi.spyOn(Math, "random").mockReturnValue(0.999);
    const { strategies, server, run } = simulate(all);
    server.isBusy = true;
    strategies.claimNow();
    run(0);
    expect(run(1_000)).toHaveLength(40);
  });

  test("keep claiming if notifications are off and the poll is slow", () => {
    const { strategies, server, run, insert } = simulate(all);
    Object.assign(server, { isBusy: true, pollMs: 100 });
    strategies.claimNow();
    run(300);
    const job = insert("q1");
    run(121);
    expect(job.claimedMs).toBeDefined();
  });

  test("claim by id only within one queue, and only if it has a free slot", () => {
    const { strategies, run, now } = simulate(all);
    strategies.wake("q1");
    run(5_000);
    const claimIds = (queues: string[], available = capacity) =>
      strategies.nextClaimById(
        queues.map((queue, id) => ({ id, queue })),
        now(),
        (queue) => (queue === "q1" ? available : capacity),
      )?.ids;
    expect(claimIds(["q1", "q1"])).toEqual([0, 1]);
    expect(claimIds(["q1", "q2"])).toBeUndefined();
    expect(claimIds(["q1"], NO_CAPACITY)).toBeUndefined();
  });

  test("reserve a slot for a starving job only in its own queue", () => {
    const { strategies, next, now } = simulate(all);
    strategies.wake("q1");
    const passedOver = { priority: 3, needsScan: false, position: { atUs: 0, id: 1 } };
    strategies.onResult(next(), claimResult({ passedOver }), now());
    expect(["q1", "q2", undefined].map(strategies.starvedPriority)).toEqual([
      3,
      undefined,
      undefined,
    ]);
  });

  test("all postpone lease recovery after a long outage", () => {
    const { strategies, next, now } = simulate(all);
    for (const agoMs of [30_000, 0])
      strategies.onError(next(), { nowMs: now() - agoMs, isFromServer: false, tookMs: 0 });
    expect(next()).toMatchObject({ free: capacity.free, scan: undefined });
  });
});
