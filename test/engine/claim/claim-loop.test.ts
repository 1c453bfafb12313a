import { describe, expect, test } from "vitest";
import type { ClaimRequest } from "../../../src/engine/claim/request.js";
import type { ClaimResult } from "../../../src/engine/claim/result.js";
import { claimResult } from "../../support/claims.js";
import { createLoop, type LoopOptions, request, stubStrategy } from "../../support/loops.js";
import { waitUntil } from "../../support/wait-until.js";
import { autoStartingTasks } from "../../support/worker-context.js";
import { notifiedJob } from "./strategy-fixture.js";

const nextTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
const slowScan = { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1, isExpectedSlow: true };

/** Creates a claim strategy that issues `requests` in order, and then stays idle. */
const createScriptedStrategy = (
  requests: readonly ClaimRequest[],
  overrides: Partial<LoopOptions["strategy"]> = {},
): LoopOptions["strategy"] => {
  const remaining = [...requests];
  return stubStrategy(request, { next: () => remaining.shift(), ...overrides });
};

/** Creates a fake `send` whose claims stay in flight until the test resolves or rejects them. */
function createFakeServer() {
  const claims: {
    readonly request: ClaimRequest;
    readonly respond: (overrides?: Partial<ClaimResult>) => void;
    readonly fail: (error: Error) => void;
  }[] = [];
  const send: LoopOptions["send"] = (sentRequest) =>
    new Promise((resolve, reject) => {
      claims.push({
        request: sentRequest,
        respond: (overrides) => resolve(() => claimResult(overrides)),
        fail: reject,
      });
    });
  return { claims, send };
}

describe("capacity reservation", () => {
  test("reserves capacity for a claim's jobs until its result arrives", async () => {
    const { claims, send } = createFakeServer();
    const { loop, reserved } = createLoop({
      send,
      strategy: createScriptedStrategy([{ ...request, free: 3, prefetch: 4 }]),
      onClaimed: () => expect(reserved()).toBe(0),
    });
    const ended = loop.run();
    await nextTick();
    expect(reserved()).toBe(7);
    loop.finish();
    claims[0]?.respond();
    await ended;
    expect(reserved()).toBe(0);
    expect.assertions(3);
  });

  test("releases the reserved capacity if the claim fails", async () => {
    const { claims, send } = createFakeServer();
    const { loop, reserved } = createLoop({ send, strategy: createScriptedStrategy([request]) });
    const ended = loop.run();
    await nextTick();
    expect(reserved()).toBe(1);
    claims[0]?.fail(Object.assign(new Error("refused"), { code: "22023" }));
    await nextTick();
    expect(reserved()).toBe(0);
    loop.end();
    await ended;
  });
});

describe("claim pipelining while many jobs are waiting", () => {
  const bulkRequest = { ...request, free: 0, prefetch: 800, hasBacklog: true };

  /** Runs the claims, and returns the order in which they were sent and their results were read. */
  async function recordClaimOrder(requests: readonly ClaimRequest[]): Promise<readonly string[]> {
    const events: string[] = [];
    let sent = 0;
    const { loop } = createLoop({
      strategy: createScriptedStrategy(requests),
      async send() {
        sent += 1;
        const number = sent;
        events.push(`${number} sent`);
        await new Promise((resolve) => setTimeout(resolve, 5));
        if (number === requests.length) loop.finish();
        return () => claimResult({ nowUs: number });
      },
      onClaimed: ({ nowUs }) => void events.push(`${nowUs} read`),
    });
    await loop.run();
    return events;
  }

  test("sends the next claim before reading the previous result", async () => {
    expect(await recordClaimOrder([bulkRequest, bulkRequest, bulkRequest])).toEqual([
      "1 sent",
      "2 sent",
      "1 read",
      "3 sent",
      "2 read",
      "3 read",
    ]);
  });

  test("reads the previous claim's result before sending a claim that recovers expired leases", async () => {
    const { isExpectedSlow: _, ...scan } = slowScan;
    expect(await recordClaimOrder([bulkRequest, { ...bulkRequest, scan }, bulkRequest])).toEqual([
      "1 sent",
      "1 read",
      "2 sent",
      "2 read",
      "3 sent",
      "3 read",
    ]);
  });
});

test("keeps claiming during a slow scan, and awaits the scan at shutdown", async () => {
  const { claims, send } = createFakeServer();
  const completedRequests: ClaimRequest[] = [];
  const { loop } = createLoop({
    send,
    strategy: createScriptedStrategy([{ ...request, scan: slowScan }, request, request]),
    onClaimed: (_result, _sentAtMs, sentRequest) => void completedRequests.push(sentRequest),
  });
  let isOver = false;
  const ended = loop.run().then(() => {
    isOver = true;
  });
  await waitUntil("the second claim is sent", () => claims.length === 2);
  claims[1]?.respond();
  await waitUntil("the third claim is sent", () => claims.length === 3);
  loop.finish();
  claims[2]?.respond();
  await nextTick();
  await nextTick();
  expect(isOver).toBe(false);
  claims[0]?.respond();
  await ended;
  expect(completedRequests.map(({ scan }) => scan?.isExpectedSlow)).toEqual([
    undefined,
    undefined,
    true,
  ]);
});

test("prefetches no jobs while a slow claim is in flight, so that slots stay free for that claim's jobs", async () => {
  const { claims, send } = createFakeServer();
  const prefetchSizes: number[] = [];
  const remaining = [{ ...request, free: 3, scan: slowScan }, request];
  const { loop } = createLoop({
    send,
    capacity: () => ({ free: 5, prefetch: 100, skipsPoisonJobs: false }),
    strategy: stubStrategy(request, {
      next(_, capacity) {
        prefetchSizes.push(capacity("default").prefetch);
        return remaining.shift();
      },
      nextMs(capacity) {
        prefetchSizes.push(capacity("default").prefetch);
        return Number.POSITIVE_INFINITY;
      },
    }),
  });
  const ended = loop.run();
  await waitUntil("the second claim is sent", () => claims.length === 2);
  claims[1]?.respond();
  await waitUntil("the loop sleeps", () => prefetchSizes.length >= 4);
  expect(prefetchSizes.slice(0, 4)).toEqual([100, 0, 0, 0]);
  claims[0]?.respond();
  await waitUntil("prefetch is enabled again", () => prefetchSizes.at(-1) === 100);
  loop.end();
  await ended;
});

test("keeps claiming after a lost claim response, and releases that claim's jobs before shutdown", async () => {
  const { claims, send } = createFakeServer();
  let find = (_found: readonly { id: number; leaseVersion: number; claimedUs: number }[]): void =>
    undefined;
  const released: unknown[] = [];
  const { loop } = createLoop({
    send,
    strategy: createScriptedStrategy([request, request]),
    orphanedLeases: {
      tasks: autoStartingTasks(),
      find: () =>
        new Promise((resolve) => {
          find = resolve;
        }),
      isKnownToWorker: () => false,
      release: async (attempts) => void released.push(attempts),
    },
  });
  const ended = loop.run();
  await nextTick();
  claims[0]?.fail(new Error("Connection terminated"));
  await waitUntil("the next claim is sent", () => claims.length === 2);
  claims[1]?.respond();
  loop.finish();
  const unanswered = { id: 7, leaseVersion: 1, claimedUs: 0 };
  find([unanswered]);
  await ended;
  expect(released).toEqual([[unanswered]]);
});

test("caps the server-reported claim duration at the elapsed time if the server's clock jumps", async () => {
  let reportedMs = Number.NaN;
  const { loop } = createLoop({
    strategy: createScriptedStrategy([request], {
      onResult(_, { tookMs }) {
        reportedMs = tookMs;
        loop.finish();
      },
    }),
    send: async () => () => claimResult({ tookMs: 3_600_000 }),
  });
  await loop.run();
  expect(reportedMs).toBeLessThan(10_000);
});

describe("notifications with job ids", () => {
  /**
   * Creates an idle claim loop that claims up to `maxIds` notified jobs by id, and records which
   * queues are woken for a regular claim.
   */
  function createIdleLoop(maxIds = 2) {
    const { claims, send } = createFakeServer();
    const woken: (string | undefined)[] = [];
    const { loop } = createLoop({
      send,
      strategy: createScriptedStrategy([], {
        nextClaimById: (jobs) =>
          jobs.length > maxIds ? undefined : { ...request, ids: jobs.map(({ id }) => id) },
        wake: (queue) => void woken.push(queue),
      }),
    });
    return { loop, claims, woken, ids: () => claims.map(({ request: { ids } }) => ids) };
  }

  test("claims jobs notified together in one statement, within the same event loop tick", async () => {
    const { loop, ids, woken } = createIdleLoop();
    loop.wake(notifiedJob(7));
    loop.wake(notifiedJob(8));
    await Promise.resolve();
    expect(ids()).toEqual([[7, 8]]);
    expect(woken).toEqual([]);
  });

  test("wakes the queue for an ordinary claim when claiming the notified jobs by id is not allowed", async () => {
    const { loop, ids, woken } = createIdleLoop(1);
    loop.wake(notifiedJob(7));
    loop.wake(notifiedJob(8));
    await Promise.resolve();
    expect(ids()).toEqual([]);
    expect(woken).toEqual(["default", "default"]);
  });

  test("claims in queue order instead of by id while another claim is in flight", async () => {
    const { loop, ids, woken } = createIdleLoop();
    loop.wake(notifiedJob(7));
    await Promise.resolve();
    loop.wake(notifiedJob(8));
    await Promise.resolve();
    expect(ids()).toEqual([[7]]);
    expect(woken).toEqual(["default"]);
  });
});
