import { metrics } from "@opentelemetry/api";
import { observeBacklogs, observeSchedules } from "drizzle-queue/otel";
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { registerDeltaTelemetry, registerTelemetry, type Telemetry } from "./telemetry.js";

let telemetry: Telemetry;
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "performance", "Date"] });
  telemetry = registerTelemetry();
});
afterEach(() => {
  telemetry.unregister();
  vi.useRealTimers();
});

/** Reads how many seconds something is late. */
type Read = () => Promise<number>;

const hang: Read = () => new Promise(() => {});
const refuse: Read = () => Promise.reject(new Error("connection refused"));
const passSeconds = (seconds: number) => vi.advanceTimersByTimeAsync(seconds * 1_000);

/** Collects a metric, and fails unless the collection ends within `waitSeconds` of the fake clock. */
async function collect(metric: string, waitSeconds = 0, timeoutMs?: number): Promise<unknown[]> {
  const points = telemetry.points(metric, timeoutMs);
  await passSeconds(waitSeconds);
  const collected = await Promise.race([points, new Promise<void>((end) => setImmediate(end))]);
  if (collected === undefined) throw new Error("The collection still waits for a read.");
  return collected.map(({ value }) => value);
}

describe.each([
  {
    name: "observeBacklogs",
    late: "messaging.drizzle_queue.backlog.ready_age",
    staleness: "messaging.drizzle_queue.backlog.staleness",
    start: (read: Read) =>
      observeBacklogs(async () => [
        { queue: "default", jobs: 1, bytes: 1, oldestAgeMs: 0, readyAgeMs: (await read()) * 1_000 },
      ]),
  },
  {
    name: "observeSchedules",
    late: "messaging.drizzle_queue.schedule.overdue",
    staleness: "messaging.drizzle_queue.schedule.staleness",
    start: (read: Read) =>
      observeSchedules(async () => {
        const lateMs = (await read()) * 1_000;
        return [{ nextDueAt: new Date(Date.now() - lateMs) }];
      }),
  },
])("$name", ({ late, staleness, start }) => {
  function observe(first: Read) {
    const read = vi.fn<Read>(first);
    const stop = start(read);
    onTestFinished(stop);
    return { read, stop };
  }

  test("is not stale while reads succeed, however rarely it is collected", async () => {
    observe(async () => 7);
    expect(await collect(late)).toEqual([7]);
    await passSeconds(600);
    expect(await collect(staleness)).toEqual([0]);
  });

  test("is stale from the first read that fails until one succeeds", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    await passSeconds(600);
    read.mockImplementation(refuse);
    await collect(late);
    await passSeconds(60);
    expect(await collect(staleness)).toEqual([60]);
    await passSeconds(60);
    expect(await collect(staleness)).toEqual([120]);
    read.mockResolvedValue(9);
    expect(await collect(staleness)).toEqual([0]);
    expect(await collect(late)).toEqual([9]);
  });

  test.each([
    { readSeconds: 5, waits: [2, 5, 5], stale: [2, 0, 0] },
    { readSeconds: 12, waits: [2, 8, 8], stale: [2, 8, 8] },
  ])(
    "is stale in each collection that ends before its read of $readSeconds s",
    async ({ readSeconds, waits, stale }) => {
      const { read } = observe(async () => 7);
      await collect(late);
      read.mockImplementation(() => new Promise((end) => setTimeout(end, readSeconds * 1_000, 9)));
      const reported = [];
      for (const seconds of waits) {
        reported.push(...(await collect(staleness, seconds)));
        await passSeconds(60);
      }
      expect(reported).toEqual(stale);
    },
  );

  test("is stale even if an earlier read ends during the collection", async () => {
    observe(() => new Promise((resolve) => setTimeout(resolve, 20_000, 7)));
    await collect(late, 20);
    for (const seconds of [8, 17, 8, 17]) expect(await collect(staleness, 15)).toEqual([seconds]);
  });

  test("is not stale if it is stopped during a collection", async () => {
    const { stop } = observe(() => new Promise((resolve) => setTimeout(resolve, 100, 7)));
    setTimeout(stop, 50);
    expect(await collect(staleness, 1)).toEqual([0]);
  });

  test("is stale while reads hang, keeps two of them open, and recovers when they end", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    let unlock: (seconds: number) => void = () => {};
    const locked = new Promise<number>((resolve) => (unlock = resolve));
    read.mockClear().mockReturnValue(locked);
    expect(await collect(late, 2)).toEqual([7]);
    await passSeconds(58);
    for (const seconds of [62, 120, 180, 240]) {
      expect(await collect(staleness, 60)).toEqual([seconds]);
    }
    expect(read).toHaveBeenCalledTimes(2);
    unlock(9);
    await passSeconds(0);
    expect(await collect(staleness)).toEqual([0]);
    expect(await collect(late)).toEqual([9]);
  });

  test("opens two reads for twenty simultaneous collections", async () => {
    const { read } = observe(hang);
    const collections = Array.from({ length: 20 }, () => telemetry.points(late));
    await passSeconds(25);
    await Promise.all(collections);
    expect(read).toHaveBeenCalledTimes(2);
  });

  test("gets past one read that never ends", async () => {
    const { read } = observe(hang);
    expect(await collect(late, 25)).toEqual([]);
    await passSeconds(60);
    read.mockResolvedValue(9);
    await collect(late, 1);
    expect(await collect(late)).toEqual([9]);
    expect(await collect(staleness)).toEqual([0]);
  });

  test("gets past a second such read, once another has succeeded in between", async () => {
    const { read } = observe(async () => 6);
    await collect(late);
    for (const seconds of [7, 8]) {
      read.mockImplementation(hang);
      await collect(late, 2);
      read.mockResolvedValue(seconds);
      await collect(late, 1);
      expect(await collect(late)).toEqual([seconds]);
    }
  });

  test("holds up two collections for two seconds when reads hang, and then no more", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    read.mockImplementation(hang);
    metrics.getMeter("app").createCounter("requests").add(5);
    expect(await collect("requests", 2)).toEqual([5]);
    await passSeconds(15);
    expect(await collect("requests", 2)).toEqual([5]);
    expect(await collect("requests")).toEqual([5]);
  });

  test("reports a slow first read at once, since a script may flush only once", async () => {
    observe(() => new Promise((resolve) => setTimeout(resolve, 20_000, 7)));
    expect(await collect(late, 20)).toEqual([7]);
  });

  test("holds up only one collection for long when the first read hangs", async () => {
    observe(hang);
    metrics.getMeter("app").createCounter("requests").add(5);
    expect(await collect("requests", 25)).toEqual([5]);
    expect(await collect("requests", 2)).toEqual([5]);
    expect(await collect("requests")).toEqual([5]);
  });

  test("once reads have become slow, waits for them again from the second collection", async () => {
    let reads = 1;
    const { read } = observe(async () => reads);
    await collect(late);
    read.mockImplementation(() => new Promise((resolve) => setTimeout(resolve, 5_000, ++reads)));
    expect(await collect(late, 2)).toEqual([1]);
    for (const expected of [3, 4]) {
      await passSeconds(13);
      expect(await collect(late, 5)).toEqual([expected]);
    }
    expect(await collect(staleness, 5)).toEqual([0]);
  });

  test("answers within a scrape's ten seconds, however slow the last read was", async () => {
    let reads = 0;
    observe(() => new Promise((resolve) => setTimeout(resolve, 12_000, ++reads)));
    expect(await collect(late, 12)).toEqual([1]);
    expect(await collect(late, 8)).toEqual([1]);
  });

  test("waits for a slow first read in each of two collections at once", async () => {
    observe(() => new Promise((resolve) => setTimeout(resolve, 14_000, 7)));
    const first = telemetry.points(late);
    const second = telemetry.points(late);
    const onCollected = vi.fn<() => void>();
    void second.then(onCollected);
    await passSeconds(13);
    expect(onCollected).not.toHaveBeenCalled();
    await passSeconds(1);
    expect(await Promise.all([first, second])).toMatchObject([[{ value: 7 }], [{ value: 7 }]]);
  });

  test("answers every scrape but the first in time, even if no read has succeeded", async () => {
    observe(() => new Promise((_, reject) => setTimeout(reject, 12_000, new Error("timeout"))));
    await collect(late, 12);
    expect(await collect(staleness, 8)).toEqual([20]);
  });

  test("reports a current value after a read was left open by a frozen process", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    read.mockImplementation(hang);
    await collect(late, 2);
    await passSeconds(60);
    read.mockImplementation(() => new Promise((resolve) => setTimeout(resolve, 100, 9)));
    expect(await collect(late, 0.1)).toEqual([9]);
  });

  test.each([
    [100, 900],
    [900, 100],
  ])("is not stale if two observers read for %i and %i ms", async (...times) => {
    for (const ms of times) observe(() => new Promise((resolve) => setTimeout(resolve, ms, 7)));
    expect(await collect(staleness, 1)).toEqual([0]);
  });

  test("stays stale if another observer's wait outlasts its late read", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    read.mockImplementation(() => new Promise((resolve) => setTimeout(resolve, 3_000, 9)));
    observe(() => new Promise((resolve) => setTimeout(resolve, 5_000, 7)));
    expect(await collect(staleness, 5)).toEqual([2]);
  });

  test("reports the previous result and its age if reads outlast the SDK's timeout", async () => {
    let reads = 0;
    const { read } = observe(() => new Promise((resolve) => setTimeout(resolve, 6_000, ++reads)));
    expect(await collect(late, 10, 5_000)).toEqual([]);
    expect(await collect(late, 10, 5_000)).toEqual([1]);
    expect(await collect(late, 10, 5_000)).toEqual([2]);
    expect(await collect(staleness, 10, 5_000)).toEqual([10]);
    read.mockResolvedValue(9);
    expect(await collect(staleness, 0, 5_000)).toEqual([0]);
  });

  test("reports no staleness of 0 if the first read outlasts the SDK's timeout", async () => {
    observe(hang);
    expect(await collect(staleness, 1, 1_000)).toEqual([]);
    expect(await collect(staleness, 1, 1_000)).toEqual([1]);
  });

  test("stays stale under a short timeout if a late read succeeds and the next fails", async () => {
    const { read } = observe(async () => 7);
    await collect(late);
    read.mockImplementation(() => new Promise((resolve) => setTimeout(resolve, 1_500, 9)));
    await collect(late, 1, 500);
    read.mockImplementation(() => new Promise((_, fail) => setTimeout(fail, 800, new Error("no"))));
    await collect(late, 1, 500);
    expect(await collect(staleness, 1, 500)).toEqual([2]);
  });

  test("with delta temporality, leaves a gap while reads fail, but not while they are slow", async () => {
    telemetry.unregister();
    telemetry = registerDeltaTelemetry();
    const { read } = observe(async () => 7);
    await collect(late);
    read.mockImplementation(refuse);
    await collect(late);
    expect(await collect(late)).toEqual([]);
    read.mockImplementation(hang);
    expect(await collect(late, 2)).toEqual([7]);
  });

  test.each(["before", "after"])(
    "stays stale beside a healthy observer that started %s it, until it is stopped",
    async (order) => {
      if (order === "before") observe(async () => 0);
      const { stop } = observe(refuse);
      if (order === "after") observe(async () => 0);
      await collect(late);
      await passSeconds(60);
      expect(await collect(staleness)).toEqual([60]);
      stop();
      expect(await collect(staleness)).toEqual([0]);
    },
  );
});
