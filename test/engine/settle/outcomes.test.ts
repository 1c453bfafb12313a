import type { QueueEvent } from "drizzle-queue";
import { describe, expect, test } from "vitest";
import { buildOutcomeEvent, OUTCOME_MAPPINGS } from "../../../src/engine/settle/outcome-mapping.js";
import { createOutcomeBuffer } from "../../../src/engine/settle/outcomes.js";
import type { UnsettledReason } from "../../../src/engine/settle/sql.js";
import { createUnsettledJob as leasedJob } from "../../support/outcomes.js";

function createTestOutcomes(retention: "keep" | 0 = "keep", hasJobs = false) {
  const settled: number[] = [];
  const lost: number[] = [];
  const events: QueueEvent[] = [];
  const outcomes = createOutcomeBuffer({
    retention: () => retention,
    hasJobs: () => hasJobs,
    hasFreeSlot: () => true,
    onSettled(job, outcome) {
      if (OUTCOME_MAPPINGS[outcome.kind].countsAs === "done") job.markDone();
      events.push(buildOutcomeEvent(job, outcome));
      settled.push(job.job.id);
    },
    onDiscarded: (job) => lost.push(job.job.id),
    emit: (event) => events.push(event),
  });
  return { outcomes, settled, lost, events };
}

const doneOutcome = { kind: "done", result: null, by: "handler" } as const;
const allSettled = new Map<number, UnsettledReason>();
const serverError = (code: string) => Object.assign(new Error("refused"), { code });

test("batches outcomes for two milliseconds while handlers are running", () => {
  const { outcomes } = createTestOutcomes("keep", true);
  outcomes.add(leasedJob(1), doneOutcome);
  const untilMs = outcomes.nextMs();
  outcomes.add(leasedJob(2), doneOutcome);
  expect(outcomes.take(untilMs - 0.1)).toBeUndefined();
  expect(outcomes.take(untilMs)).toHaveLength(2);
  expect(outcomes.size()).toBe(0);
});

test("emits job.done once the write of the job's outcome returns without reporting a problem", () => {
  const { outcomes, settled, events } = createTestOutcomes();
  outcomes.add(leasedJob(1), doneOutcome);
  outcomes.onResult(outcomes.take(0) ?? [], allSettled);
  expect(settled).toEqual([1]);
  expect(events).toMatchObject([{ type: "job.done", jobId: 1, by: "handler" }]);
});

test("retries the outcome after a delay if the job's row is locked", () => {
  const { outcomes, settled, lost } = createTestOutcomes();
  outcomes.add(leasedJob(1), doneOutcome);
  const respondedMs = performance.now();
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "busy"]]));
  expect([settled, lost]).toEqual([[], []]);
  expect(outcomes.nextMs()).toBeGreaterThanOrEqual(respondedMs + 25);
  expect(outcomes.take(performance.now() + 1_000)).toHaveLength(1);
});

test("discards the outcome if another attempt owns the job", () => {
  const { outcomes, settled, lost } = createTestOutcomes();
  outcomes.add(leasedJob(1), doneOutcome);
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "lost"]]));
  expect([settled, lost]).toEqual([[], [1]]);
  expect(outcomes.size()).toBe(0);
});

test("emits job.cancelled with the handler's error if a retried write of the failure finds the job cancelled", () => {
  const { outcomes, settled, events } = createTestOutcomes();
  outcomes.add(leasedJob(1), { kind: "fail", error: new Error("no luck") });
  const batch = outcomes.take(0) ?? [];
  outcomes.onError(batch, new Error("Connection terminated"));
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "was_cancelled"]]));
  expect(settled).toEqual([1]);
  expect(events).toMatchObject([{ type: "job.cancelled", error: { message: "no luck" } }]);
});

test("discards a job's outcome if its row was already set to cancelled", () => {
  const { outcomes, settled, lost } = createTestOutcomes();
  outcomes.add(leasedJob(1), { kind: "fail", error: new Error("no luck") });
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "was_cancelled"]]));
  expect([settled, lost]).toEqual([[], [1]]);
});

test("treats a resent outcome as written if the first send has already finished the job", () => {
  const { outcomes, settled, lost } = createTestOutcomes();
  outcomes.add(leasedJob(1), doneOutcome);
  const batch = outcomes.take(0) ?? [];
  expect(outcomes.onError(batch, new Error("Connection terminated"))).toBe(false);
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "settled"]]));
  expect([settled, lost]).toEqual([[1], []]);
});

test("emits job.done only once if the delete of a committed job's row is sent twice", () => {
  const { outcomes, settled, lost, events } = createTestOutcomes(0);
  const job = leasedJob(1);
  job.recordCommit("committed");
  outcomes.add(job, { kind: "committed" });
  outcomes.onError(outcomes.take(0) ?? [], new Error("Connection terminated"));
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "gone"]]));
  expect([settled, lost]).toEqual([[1], []]);
  expect(events).toMatchObject([{ type: "job.done", jobId: 1 }]);
  expect(outcomes.size()).toBe(0);
});

test("treats the lease as lost if the first write of a job's outcome finds the job already finished", () => {
  const { outcomes, settled, lost } = createTestOutcomes();
  outcomes.add(leasedJob(1), doneOutcome);
  outcomes.onResult(outcomes.take(0) ?? [], new Map([[1, "settled"]]));
  expect([settled, lost]).toEqual([[], [1]]);
});

test("splits a batch of job outcomes that the database rejects until the offending job is isolated", () => {
  const { outcomes, settled } = createTestOutcomes(0);
  for (let id = 1; id <= 100; id += 1) outcomes.add(leasedJob(id), doneOutcome);
  const sizes: number[] = [];
  const skipsBackoff: boolean[] = [];
  let batch = outcomes.take(0);
  while (batch !== undefined) {
    sizes.push(batch.length);
    const bad = batch.find(({ item }) => item.id === 6 && item.settlement.kind === "remove");
    if (bad === undefined) outcomes.onResult(batch, allSettled);
    else skipsBackoff.push(outcomes.onError(batch, serverError("23503")));
    batch = outcomes.take(0);
  }
  expect(settled.toSorted((a, b) => a - b)).toEqual(
    Array.from({ length: 100 }, (_, index) => index + 1),
  );
  // The batch splits into tens, threes and single rows. The offending job is then completed without
  // being deleted.
  expect(sizes).toEqual([100, ...Array<number>(10).fill(10), 3, 3, 3, 1, 1, 1, 1, 1]);
  expect(skipsBackoff).toEqual([true, true, true, true]);
});

test("keeps a completed job's row if deleting it causes a statement timeout", () => {
  const { outcomes, settled } = createTestOutcomes(0);
  for (let id = 1; id <= 100; id += 1) outcomes.add(leasedJob(id), doneOutcome);
  const sizes: number[] = [];
  const skipsBackoff: boolean[] = [];
  let batch = outcomes.take(0);
  while (batch !== undefined && sizes.length < 30) {
    sizes.push(batch.length);
    const isLong = batch.some(({ item }) => item.id === 6 && item.settlement.kind === "remove");
    if (!isLong && batch.length <= 10) outcomes.onResult(batch, allSettled);
    else skipsBackoff.push(outcomes.onError(batch, serverError("57014")));
    batch = outcomes.take(0);
  }
  expect(settled).toHaveLength(100);
  // Each timeout is reported and followed by a backoff.
  expect(skipsBackoff).toEqual([false, false, false, false]);
  expect(sizes).toEqual([100, ...Array<number>(10).fill(10), 3, 3, 3, 1, 1, 1, 1, 1]);
});

test("fails the job if its result cannot be stored", () => {
  const { outcomes } = createTestOutcomes();
  outcomes.add(leasedJob(1), { ...doneOutcome, result: '"x"' });
  outcomes.onError(outcomes.take(0) ?? [], serverError("22P05"));
  const [reduced] = outcomes.take(0) ?? [];
  expect(reduced?.item.settlement).toMatchObject({ kind: "end", status: "failed" });
});

test("sends outcomes of two attempts of one job in separate batches, since results are keyed by job id", () => {
  const { outcomes } = createTestOutcomes();
  for (const job of [leasedJob(1), leasedJob(1), leasedJob(2)]) outcomes.add(job, doneOutcome);
  expect(outcomes.take(0)?.map(({ leased: { job } }) => job.id)).toEqual([1, 2]);
  expect(outcomes.take(0)?.map(({ leased: { job } }) => job.id)).toEqual([1]);
});

test("does not send a pending outcome after its lease is lost", () => {
  const { outcomes } = createTestOutcomes();
  const job = leasedJob(1);
  outcomes.add(job, doneOutcome);
  job.markFinished();
  expect(outcomes.take(0)).toBeUndefined();
  expect(outcomes.size()).toBe(0);
});

test("does not resend half of a rejected batch of outcomes if the worker no longer leases any job in it", () => {
  const { outcomes } = createTestOutcomes();
  const jobs = [1, 2, 3, 4].map((id) => leasedJob(id));
  for (const job of jobs) outcomes.add(job, doneOutcome);
  outcomes.onError(outcomes.take(0) ?? [], serverError("22P05"));
  for (const job of jobs.slice(0, 2)) job.markFinished();
  const rest = outcomes.take(0) ?? [];
  expect(rest.map(({ leased: { job } }) => job.id)).toEqual([3, 4]);
  outcomes.onError(rest, serverError("22P05"));
  for (const job of jobs) job.markFinished();
  expect(outcomes.take(0)).toBeUndefined();
});

describe("outcomes that hit a lock timeout", () => {
  /**
   * Sends every batch due at `nowMs`. A batch that contains a job in `locked` fails with a lock
   * timeout.
   */
  function send(
    outcomes: ReturnType<typeof createTestOutcomes>["outcomes"],
    locked: readonly number[],
    nowMs: number,
  ) {
    const sent: number[][] = [];
    for (let batch = outcomes.take(nowMs); batch !== undefined; batch = outcomes.take(nowMs)) {
      sent.push(batch.map(({ item: { id } }) => id));
      if (batch.some(({ item: { id } }) => locked.includes(id)))
        outcomes.onError(batch, serverError("55P03"));
      else outcomes.onResult(batch, allSettled);
    }
    return sent;
  }

  test("isolates the blocked outcome so that it delays no others", () => {
    const { outcomes, settled, lost } = createTestOutcomes();
    for (let id = 1; id <= 9; id += 1) outcomes.add(leasedJob(id), doneOutcome);
    expect(send(outcomes, [5], performance.now())).toEqual([
      [1, 2, 3, 4, 5, 6, 7, 8, 9],
      [1, 2, 3],
      [4, 5, 6],
      [7, 8, 9],
      [4],
      [5],
      [6],
    ]);
    expect(settled).toHaveLength(8);
    expect(lost).toEqual([]);
    expect(outcomes.size()).toBe(1);
    outcomes.add(leasedJob(10), doneOutcome);
    expect(send(outcomes, [5], performance.now())).toEqual([[10]]);
  });

  test("retries blocked outcomes one at a time after five seconds", () => {
    const { outcomes, settled } = createTestOutcomes();
    for (const id of [1, 2]) outcomes.add(leasedJob(id), doneOutcome);
    send(outcomes, [1, 2], performance.now());
    const laterMs = performance.now() + 6_000;
    expect(outcomes.nextMs()).toBeLessThan(laterMs);
    expect(outcomes.nextMs()).toBeGreaterThan(performance.now() + 4_000);
    expect(send(outcomes, [], laterMs)).toEqual([[1], [2]]);
    expect(settled).toEqual([1, 2]);
    expect(outcomes.nextMs()).toBe(Number.POSITIVE_INFINITY);
  });

  test("retries a blocked outcome immediately at shutdown", () => {
    const { outcomes } = createTestOutcomes();
    outcomes.add(leasedJob(1), doneOutcome);
    send(outcomes, [1], performance.now());
    expect(outcomes.take(performance.now())).toBeUndefined();
    outcomes.retryNow();
    expect(outcomes.take(performance.now())).toHaveLength(1);
  });

  test("drops a blocked outcome once its lease is lost", () => {
    const { outcomes } = createTestOutcomes();
    const job = leasedJob(1);
    outcomes.add(job, doneOutcome);
    send(outcomes, [1], performance.now());
    job.markFinished();
    expect(send(outcomes, [], performance.now() + 6_000)).toEqual([]);
    expect(outcomes.size()).toBe(0);
  });
});

describe("a broken application trigger", () => {
  const fault = Object.assign(serverError("42P01"), { where: "PL/pgSQL function alert() line 1" });

  test("retries failed outcomes one at a time, then all together once one succeeds", () => {
    const { outcomes, settled, events } = createTestOutcomes();
    for (const id of [1, 2, 3]) {
      outcomes.add(leasedJob(id), doneOutcome);
      outcomes.onError(outcomes.take(0) ?? [], fault);
    }
    const idsAt = (ms: number) =>
      outcomes.take(performance.now() + ms)?.map(({ item: { id } }) => id);
    expect(idsAt(0)).toBeUndefined();
    outcomes.add(leasedJob(4), doneOutcome);
    expect(idsAt(0)).toEqual([4]);
    const first = outcomes.take(performance.now() + 6_000) ?? [];
    expect(first.map(({ item: { id } }) => id)).toEqual([1]);
    outcomes.onResult(first, allSettled);
    expect(idsAt(0)).toEqual([2, 3]);
    expect(settled).toEqual([1]);
    expect(events.filter(({ type }) => type === "statement.errored")).toHaveLength(3);
  });

  test("stops splitting failed batches to isolate a bad job once 20 single-job writes have failed", () => {
    const { outcomes } = createTestOutcomes();
    for (let id = 1; id <= 20; id += 1) {
      outcomes.add(leasedJob(id), doneOutcome);
      expect(outcomes.onError(outcomes.take(0) ?? [], fault)).toBe(true);
    }
    for (const id of [21, 22]) outcomes.add(leasedJob(id), doneOutcome);
    expect(outcomes.onError(outcomes.take(0) ?? [], fault)).toBe(false);
    expect(outcomes.take(0)).toHaveLength(2);
    expect(outcomes.size()).toBe(20);
  });
});

test.each(["keep", 0] as const)(
  "starts a new batch of outcomes once job results exceed four million characters (retention: %j)",
  (retention) => {
    const { outcomes } = createTestOutcomes(retention);
    const keyed = (id: number) => leasedJob(id, { idempotencyKey: `key ${id}` });
    const result = "x".repeat(3_000_000);
    for (let id = 1; id <= 3; id += 1) outcomes.add(keyed(id), { ...doneOutcome, result });
    outcomes.add(keyed(4), { ...doneOutcome, result: "x".repeat(9_000_000) });
    outcomes.add(keyed(5), doneOutcome);
    const sizes = [1, 2, 3].map(() => outcomes.take(0)?.length);
    expect(sizes).toEqual([2, 2, 1]);
  },
);

test.each([
  ["payloads", 1_000_000, null],
  ["results", 2, "1".repeat(1_000_000)],
])("stops claims while unwritten outcomes retain 32 MB of %s", (_, length, result) => {
  const { outcomes } = createTestOutcomes();
  for (let id = 1; id <= 32; id += 1) {
    expect(outcomes.isFull()).toBe(false);
    outcomes.add(leasedJob(id, { length }), { ...doneOutcome, result });
  }
  expect(outcomes.isFull()).toBe(true);
  outcomes.onError(outcomes.take(0) ?? [], new Error("connection lost"));
  expect(outcomes.isFull()).toBe(true);
  outcomes.onResult(outcomes.take(0) ?? [], allSettled);
  expect(outcomes.isFull()).toBe(false);
});
