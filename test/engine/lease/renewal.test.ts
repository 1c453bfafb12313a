import { describe, expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../../src/base/time.js";
import { withResolvers } from "../../../src/base/with-resolvers.js";
import type { WorkerContext } from "../../../src/engine/context.js";
import { isRetryingRenewal } from "../../../src/engine/lease/renewal.js";
import type { RenewalResult } from "../../../src/engine/lease/renewal-sql.js";
import { PerPool } from "../../../src/engine/slot-pools.js";
import { sendWithRetry } from "../../../src/features/steps/step-rules.js";
import { stubConnection } from "../../support/worker-context.js";
import { advance, hang, manyJobs, simulateWorker } from "./fixture.js";

const resultOf = (result?: RenewalResult): ReadonlyMap<number, RenewalResult> =>
  new Map(result && [[1, result]]);

/** Moves the monotonic clock, and then fires the overdue renewal timer. */
function blockEventLoop(ms: number): void {
  const now = performance.now.bind(performance);
  const spy = vi.spyOn(performance, "now").mockImplementation(() => now() + ms);
  onTestFinished(() => spy.mockRestore());
  vi.advanceTimersByTime(50);
}

test("renews after a third of a lease, together with those past a sixth, oldest first", async () => {
  const { claim, renew, eventsOf } = simulateWorker({ settings: { concurrency: new PerPool(4) } });
  for (const [id, ageMs] of [1_500, 2_000, 3_000, 1_499].entries())
    claim({ id }).renewLease(performance.now() + 100 - ageMs);
  renew.mockResolvedValue(
    new Map([
      [0, "cancelled"],
      [1, "busy"],
    ]),
  );
  await advance(99);
  expect(renew).not.toHaveBeenCalled();
  await advance(1);
  expect(renew.mock.lastCall?.[2]).toMatchObject([2, 1, 0].map((id) => ({ id, leaseMs: 9_000 })));
  expect(eventsOf("leases.renewed")).toMatchObject([{ count: 2, busy: 1 }]);
});

test.for([
  [undefined, "none", true, undefined],
  ["cancelled", "none", true, "JOB_CANCELLED"],
  ["lost", "none", false, "LEASE_LOST"],
  ["lost", "committing", false, undefined],
  ["busy", "none", false, undefined],
  ["busy", "strict", true, undefined],
] as const)(
  "the result %s with the commit %s extends the lease: %s, and aborts with %s",
  async ([result, commit, isExtended, code]) => {
    const { context, claim, renew } = simulateWorker({ emit: undefined });
    const leased = claim();
    if (commit === "strict") leased.recordStrictCommit(true);
    else leased.recordCommit(commit);
    renew.mockResolvedValue(resultOf(result));
    await advance(3_000);
    expect(performance.now() - leased.leasedAtMs).toBe(isExtended ? 0 : 3_000);
    expect(leased.abortReason?.code).toBe(code);
    expect(isRetryingRenewal(leased)).toBe(result === "busy" && !isExtended);
    await advance(60);
    expect(renew).toHaveBeenCalledTimes(isExtended || code ? 1 : 2);
    expect(context.errors).toEqual([]);
  },
);

test("ignores a result that arrives after the job is settled", async () => {
  const { claim, renew, finish, settle } = simulateWorker();
  const leased = claim();
  renew.mockImplementation(() => sleep(10).then(() => resultOf("cancelled")));
  await advance(3_000);
  await finish(leased);
  settle();
  await advance(10);
  expect(leased.abortReason).toBeUndefined();
});

test("retries failed renewals with backoff, and gives up when the lease expires", async () => {
  const reportError = vi.fn<WorkerContext["reportError"]>();
  const { claim, renew, eventsOf } = simulateWorker({ reportError });
  const error = new Error("remaining connection slots are reserved");
  renew
    .mockRejectedValue(error)
    .mockRejectedValueOnce(error)
    .mockResolvedValueOnce(resultOf("busy"));
  claim();
  await advance(8_999);
  expect(eventsOf("lease.lost")).toEqual([]);
  await advance(1);
  expect(eventsOf("lease.lost")).toMatchObject([{ noticedBy: "deadline" }]);
  expect(reportError).toHaveBeenCalledWith("renew", error, expect.any(Number));
  const delays = reportError.mock.calls.map(([, , retryInMs = 0]) => retryInMs);
  expect(delays.slice(0, 4).map((ms) => Math.floor(ms / 100))).toEqual([1, 1, 2, 4]);
  expect(delays.length).toBeGreaterThan(5);
  expect(delays.length).toBeLessThan(14);
  expect(Math.max(...delays)).toBeLessThanOrEqual(1_200);
});

test("renews the lease of an unwritten outcome, but not once it has expired", async () => {
  const { claim, renew, finish } = simulateWorker();
  renew.mockResolvedValue(resultOf("busy"));
  await finish(claim());
  await advance(10_000);
  expect(renew).toHaveBeenCalledTimes((9_000 - 3_000) / 50);
});

test("counts a renewed lease from the request, however late the response arrives", async () => {
  const { claim, renew } = simulateWorker();
  renew.mockImplementation(hang).mockImplementationOnce(() => sleep(2_000).then(resultOf));
  const leased = claim();
  await advance(3_000 + 8_999);
  expect(leased.hasLostLease).toBe(false);
  // From this moment, the server may give the job to another worker.
  await advance(1);
  expect(leased.hasLostLease).toBe(true);
  expect(renew).toHaveBeenCalledTimes(2);
});

test.for([
  ["until the renewal succeeds", async () => resultOf(), 50],
  ["but not for long if it hangs", hang, 200],
] as const)(
  "steps pause their writes so that a blocked lease renewal can lock the row, %s",
  async ([, second, pauseMs]) => {
    const { claim, renew } = simulateWorker();
    renew.mockImplementation(second).mockResolvedValueOnce(resultOf("busy"));
    const leased = claim();
    await advance(3_000);
    const write = vi.fn<() => Promise<unknown>>(async () => 1);
    void sendWithRetry(leased, write);
    await advance(pauseMs - 1);
    expect(write).not.toHaveBeenCalled();
    await advance(21);
    expect(write).toHaveBeenCalledOnce();
  },
);

test("runs one timer, and only while a job is leased and the worker has not stopped", async () => {
  const { renewer, claim, finish, settle } = simulateWorker();
  const countTimers = (): Promise<number> => advance(50).then(vi.getTimerCount);
  await finish(claim());
  settle();
  expect(await countTimers()).toBe(0);
  for (const job of manyJobs(2)) claim(job);
  expect(await countTimers()).toBe(1);
  renewer.stop();
  renewer.watch();
  expect(vi.getTimerCount()).toBe(0);
});

describe("a blocked event loop", () => {
  test.for([
    [1_000, []],
    [1_001, [{ blockedMs: 1_001 }]],
  ] as const)("of %i ms is reported as %j", ([ms, events]) => {
    const { claim, eventsOf } = simulateWorker();
    claim();
    blockEventLoop(ms);
    expect(eventsOf("event_loop.blocked")).toMatchObject(events);
  });

  test.for([
    ["the renewal's response has arrived", false],
    ["the worker has stopped", false],
    ["the renewal hangs", true],
  ] as const)("loses the lease if %s: %s", async ([when, isLost]) => {
    const { renewer, claim, renew } = simulateWorker({ emit: undefined });
    const response = withResolvers<undefined>();
    renew.mockReturnValue(response.promise.then(resultOf));
    const leased = claim();
    await advance(3_000);
    blockEventLoop(7_000);
    // A socket is read after timers, but before the immediates that they schedule.
    if (when === "the renewal's response has arrived") response.resolve(undefined);
    if (when === "the worker has stopped") renewer.stop();
    await advance(1);
    expect(leased.hasLostLease).toBe(isLost);
  });
});

test("neither renews nor expires the lease of a committed job whose handler is still running", async () => {
  const { claim, renew } = simulateWorker();
  const leased = claim();
  leased.recordCommit("committed");
  await advance(10_000);
  expect([renew.mock.calls, leased.abortReason]).toEqual([[], undefined]);
});

test.for([
  [0, [1_000, 1_000, 500]],
  [1, [1_000, 1_000, 502]],
  [1_000, [1_000]],
] as const)(
  "with %i rows locked, renews 2,500 leases back to back as %j",
  async ([busy, sizes]) => {
    const { claimAll, renew } = simulateWorker({ definition: { leaseMs: 150 } });
    claimAll(manyJobs(2_500));
    renew.mockResolvedValue(
      new Map(Array.from({ length: busy }, (_, index) => [index + 1, "busy"])),
    );
    await advance(60);
    expect(renew.mock.calls.map(([, , leases]) => leases.length)).toEqual(sizes);
  },
);

test.for([
  ["lost", [{ jobId: 1, noticedBy: "renewal" }]],
  [undefined, []],
] as const)(
  "after a wall clock jump, as after system suspend, reconnects and verifies running leases (%s)",
  async ([result, lost]) => {
    const disconnectIfIdle = vi.fn<() => void>();
    const { claim, renew, finish, eventsOf } = simulateWorker({
      connections: { renewal: { ...stubConnection, disconnectIfIdle } },
    });
    renew.mockResolvedValue(resultOf(result));
    claim();
    await finish(claim({ id: 2 }));
    await advance(100);
    vi.setSystemTime(Date.now() + 90_000);
    await advance(200);
    expect(renew.mock.calls.map(([, , leases]) => leases)).toMatchObject([[{ id: 1 }]]);
    expect(eventsOf("lease.lost")).toMatchObject(lost);
    expect(disconnectIfIdle).toHaveBeenCalledOnce();
  },
);
