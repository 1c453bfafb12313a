import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { sleep } from "../../../src/base/time.js";
import { JOB_START_TIMEOUT_MS } from "../../../src/features/limits/per-key/starts-sql.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const PER_MS = 300;
const payload = z.void();

const createRateLimitedQueue = ({ hasKey = false, perMs = PER_MS }) =>
  createQueue({
    jobs: {
      call: defineJob({ payload, queue: "calls", limitKey: hasKey ? () => "tenant" : undefined }),
      short: defineJob({ payload }),
      slow: defineJob({ payload }),
    },
    limits: { calls: { starts: { count: 1, perMs }, perKey: hasKey ? { running: 5 } : undefined } },
  });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const pendingStarts = async (): Promise<unknown> =>
  (await fixture.rows("select pending_starts from queue_limits where queue <> ''"))[0]?.[
    "pending_starts"
  ];

/**
 * Starts a worker whose only slot is busy and that has prefetched a job from the rate-limited
 * queue.
 */
async function startBusyWorker(
  queue: ReturnType<typeof createRateLimitedQueue>,
  call: () => void,
  isBatch = false,
) {
  const gate = createGate();
  const worker = createWorker({
    queue,
    db: fixture.db,
    concurrency: 1,
    pollInterval: { milliseconds: 20 },
    instrumentation: fixture.spy.listener,
    handlers: {
      call: isBatch ? { batch: { max: 5 }, run: ({ jobs }) => jobs.forEach(call) } : call,
      short: () => undefined,
      slow: () => gate.opened,
    },
  });
  onTestFinished(gate.open);
  // A worker only prefetches after it has seen fast handlers.
  const shorts = Array.from({ length: 100 }, () => ({
    name: "short" as const,
    payload: undefined,
  }));
  await fixture.db.transaction((tx) =>
    queue.enqueueMany(tx, [...shorts, { name: "slow", payload: undefined }]),
  );
  await worker.start();
  await fixture.spy.next("job.started", ({ jobName }) => jobName === "slow", 25_000);
  await queue.enqueueNow(fixture.db, "call", undefined);
  await fixture.spy.next("job.claimed", ({ jobName }) => jobName === "call", 25_000);
  return { freeSlot: gate.open, [Symbol.asyncDispose]: () => worker[Symbol.asyncDispose]() };
}

test.for([
  { what: "a prefetched job" },
  { what: "a batch", isBatch: true },
  { what: "a job with a limit key", hasKey: true },
  { what: "a job of another worker", hasOtherWorker: true },
])(
  "spaces handler calls by the rate limit even if $what had to wait for a slot",
  async (testCase) => {
    const queue = createRateLimitedQueue(testCase);
    const calls: number[] = [];
    const call = (): void => void calls.push(performance.now());
    await using busy = await startBusyWorker(queue, call, testCase.isBatch);
    await using other = createWorker({
      queue,
      db: fixture.db,
      pollInterval: { milliseconds: 20 },
      only: ["call"],
      handlers: { call },
    });
    if (testCase.hasOtherWorker) await other.start();
    await queue.enqueueNow(fixture.db, "call", undefined);
    // Wait out the rate window that began with the claim.
    await sleep(PER_MS);
    busy.freeSlot();
    await waitUntil("both handlers were called", () => calls.length === 2);
    const [first = 0, second = 0] = calls;
    expect(second - first).toBeGreaterThanOrEqual(PER_MS);
  },
);

test("a job that waits too long for a slot is released without counting against the rate limit", async () => {
  // The next claim can return before the release does, on another connection. So record how many
  // claims preceded the handler call instead of relying on event order.
  const claims: number[] = [];
  const call = (): void => {
    claims.push(fixture.spy.all("job.claimed").filter(({ jobName }) => jobName === "call").length);
  };
  await using busy = await startBusyWorker(createRateLimitedQueue({ perMs: 3_600_000 }), call);
  // As if the process had been frozen.
  const now = performance.now.bind(performance);
  const clock = vi
    .spyOn(performance, "now")
    .mockImplementation(() => now() + 2 * JOB_START_TIMEOUT_MS);
  onTestFinished(() => clock.mockRestore());
  busy.freeSlot();
  await fixture.spy.next("job.released", ({ jobName }) => jobName === "call", 25_000);
  await waitUntil("the handler is called within the same rate window", () => claims.length > 0);
  expect(claims).toEqual([2]);
});

test("stop() writes the worker's pending job start times to the queue's rate limit row", async () => {
  const queue = createRateLimitedQueue({ perMs: 3_600_000 });
  await queue.enqueueNow(fixture.db, "call", undefined);
  const gate = createGate();
  const worker = createWorker({
    queue,
    db: fixture.db,
    only: ["call"],
    handlers: { call: gate.open },
  });
  await worker.start();
  await gate.opened;
  await worker.stop();
  expect(await pendingStarts()).toEqual({});
});

test("a busy rate-limited queue sends about one statement per N jobs at concurrency N", async () => {
  const [count, concurrency] = [2_400, 24];
  const queue = createQueue({
    jobs: { call: defineJob({ payload, queue: "calls" }) },
    limits: { calls: { starts: { count: 1_000, perMs: 1 } } },
  });
  const calls = Array.from({ length: count }, () => ({
    name: "call" as const,
    payload: undefined,
  }));
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, calls));
  const query = vi.spyOn(pg.Client.prototype, "query");
  onTestFinished(() => query.mockRestore());
  const gate = createGate();
  let called = 0;
  const call = (): void => {
    called += 1;
    if (called === count) gate.open();
  };
  await using worker = createWorker({ queue, db: fixture.db, concurrency, handlers: { call } });
  await worker.start();
  await gate.opened;
  const names = query.mock.calls.map(([sent]) => String((sent as unknown as pg.QueryConfig).name));
  const sent = names.filter((name) => /complete|limited|confirm/.test(name));
  expect(sent.length).toBeGreaterThanOrEqual(count / concurrency);
  expect(sent.length / count).toBeLessThanOrEqual(0.06);
});
