import { FailJob, isAttemptError, SnoozeJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { createGate, type Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import {
  type BatchHandlers,
  createBatchWorker,
  enqueue,
  openBatchFixture,
  vectors,
} from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openBatchFixture();
});
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate vectors");
});
afterAll(() => fixture.close());

const createTestWorker = (handlers: BatchHandlers) => createBatchWorker(fixture, handlers);

const waitForDone = (count: number): Promise<unknown> =>
  waitUntil(`${count} jobs are done`, () => fixture.spy.all("job.done").length >= count);

const batchSizes = (calls: readonly (readonly unknown[])[]): number[] =>
  calls.map((jobs) => jobs.length);

describe("batch handlers", () => {
  test("passes the oldest due jobs to the handler, up to batch.max", async () => {
    const calls: number[][] = [];
    await using worker = createTestWorker({
      embed: ({ jobs }) => void calls.push(jobs.map(({ payload }) => payload.n)),
    });
    await enqueue(fixture, "embed", 25);
    await worker.start();
    await waitForDone(25);
    expect(calls[0]).toEqual([0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
    expect(Math.max(...batchSizes(calls))).toBe(10);
    expect(new Set(calls.flat()).size).toBe(25);
  });

  test("runs a partial batch without waiting for more jobs", async () => {
    const calls: (readonly unknown[])[] = [];
    await using worker = createTestWorker({ embed: ({ jobs }) => void calls.push(jobs) });
    await worker.start();
    await enqueue(fixture, "embed", 1);
    await waitForDone(1);
    expect(batchSizes(calls)).toEqual([1]);
  });

  test("does not claim more jobs than it has free slots if their handler takes one job at a time", async () => {
    const gate = createGate();
    await using worker = createTestWorker({ single: () => gate.opened });
    await enqueue(fixture, "single", 20);
    await worker.start();
    await fixture.spy.next("job.started");
    // The claim had capacity for a whole batch, but must not fill it with non-batch jobs.
    expect(fixture.spy.all("job.claimed")).toHaveLength(1);
    gate.open();
    await waitForDone(20);
  });

  test("counts each job of a batch against the queue's running limit", async () => {
    const calls: (readonly unknown[])[] = [];
    await using worker = createTestWorker({ limited: ({ jobs }) => void calls.push(jobs) });
    await enqueue(fixture, "limited", 7);
    await worker.start();
    await waitForDone(7);
    expect(Math.max(...batchSizes(calls))).toBe(3);
  });
});

describe("commit in a batch", () => {
  test("writes the effects and completes the jobs in one transaction", async () => {
    await using worker = createTestWorker({
      keyed: ({ commit }) =>
        commit((tx, leased) => tx.insert(vectors).values(leased.map(({ payload }) => payload))),
    });
    await enqueue(fixture, "keyed", 10);
    await worker.start();
    await waitForDone(10);
    const written = await fixture.rows(
      `select xmin::text, count(*)::int from (
        select xmin from vectors union all select xmin from queue_jobs where status = 'done'
        union all select xmin from queue_processed_keys
      ) as written group by 1`,
    );
    expect(written).toMatchObject([{ count: 30 }]);
  });

  test("passes only the jobs that are still leased to the callback, and completes only those", async () => {
    const commitCalls: number[][] = [];
    await using worker = createTestWorker({
      embed: async ({ jobs, commit }) => {
        const [first, second] = jobs;
        // Simulate another worker taking over the first job, and an operator deleting the second.
        if (jobs.length > 1) {
          await fixture.rows("update queue_jobs set lease_version = 9 where id = $1", [
            first?.job.id,
          ]);
          await fixture.rows("delete from queue_jobs where id = $1", [second?.job.id]);
        }
        await commit(async (tx, leased) => {
          commitCalls.push(leased.map(({ index }) => index));
          await tx.insert(vectors).values(leased.map(({ payload }) => payload));
        });
      },
    });
    const [taken] = await enqueue(fixture, "embed", 5);
    await worker.start();
    await waitForDone(3);
    expect(commitCalls[0]).toEqual([2, 3, 4]);
    expect(await fixture.rows("select n from vectors order by n")).toEqual([
      { n: 2 },
      { n: 3 },
      { n: 4 },
    ]);
    expect(await fixture.job(taken ?? 0)).toMatchObject({ status: "running", leaseVersion: 9 });
  });

  test.for([
    {
      when: "every job was taken over",
      change: "update queue_jobs set lease_version = 9",
      code: "LEASE_LOST",
      calls: 0,
    },
    {
      when: "one key was already processed",
      change: `insert into queue_processed_keys (name, idempotency_key, job_id) values ('keyed', 'k1', 0)`,
      code: "ALREADY_PROCESSED",
      calls: 1,
    },
  ])("throws and writes nothing if $when", async ({ change, code, calls }) => {
    const [errors, sizes]: [unknown[], number[]] = [[], []];
    const gate = createGate();
    await using worker = createTestWorker({
      async keyed({ commit }) {
        await fixture.rows(change);
        await commit((tx, leased) => {
          sizes.push(leased.length);
          return tx.insert(vectors).values({ n: 1 });
        }).catch((error: unknown) => errors.push(error));
        await gate.opened;
      },
    });
    await enqueue(fixture, "keyed", 2);
    await worker.start();
    await waitUntil("the commit has thrown", () => errors.length > 0);
    const written = await fixture.rows(
      "select from vectors union all select from queue_jobs where status = 'done'",
    );
    gate.open();
    expect(errors).toMatchObject([{ code }]);
    expect([written, sizes]).toEqual([[], Array(calls).fill(2)]);
  });

  test("waits for an in-flight lease renewal instead of skipping the locked jobs", async () => {
    const commitCalls: number[] = [];
    await using worker = createTestWorker({
      embed: async ({ commit }) => {
        const client = await fixture.pool.connect();
        await client.query("begin");
        await client.query("update queue_jobs set lease_until = lease_until + interval '1 second'");
        const committing = commit(async (_, leased) => void commitCalls.push(leased.length));
        await waitUntil("the commit waits for the row locks", async () => {
          const waiting = await fixture.rows(
            "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'",
          );
          return waiting.length > 0;
        });
        await client.query("commit");
        client.release();
        await committing;
      },
    });
    await enqueue(fixture, "embed", 5);
    await worker.start();
    await waitForDone(5);
    expect(commitCalls).toEqual([5]);
  });

  test("rolls everything back if the callback throws", async () => {
    await using worker = createTestWorker({
      embed: ({ jobs, commit }) =>
        commit(async (tx, leased) => {
          await tx.insert(vectors).values(leased.map(({ payload }) => payload));
          if (jobs.length > 1) throw new Error("half-way");
        }),
    });
    await enqueue(fixture, "embed", 3);
    await worker.start();
    await waitForDone(3);
    expect(await fixture.rows("select count(*)::int from vectors")).toEqual([{ count: 3 }]);
    // The batch is tried twice, and then split.
    expect(fixture.spy.all("attempt.errored")).toHaveLength(6);
  });

  test("a second commit throws COMMITTED_TWICE without undoing the first", async () => {
    const errors: unknown[] = [];
    await using worker = createTestWorker({
      embed: async ({ commit }) => {
        await commit(() => undefined);
        await commit(() => undefined).catch((error: unknown) => errors.push(error));
      },
    });
    await enqueue(fixture, "embed", 2);
    await worker.start();
    await waitForDone(2);
    expect(errors.map((error) => isAttemptError(error, "COMMITTED_TWICE"))).toEqual([true]);
  });

  test("keeps the commit if the handler throws afterwards, and emits an event for each job", async () => {
    await using worker = createTestWorker({
      embed: async ({ commit }) => {
        await commit(() => undefined);
        throw new Error("too late");
      },
    });
    await enqueue(fixture, "embed", 2);
    await worker.start();
    await waitForDone(2);
    expect(fixture.spy.all("handler.errored_after_commit")).toHaveLength(2);
    expect(fixture.spy.all("attempt.errored")).toEqual([]);
  });

  test("stores a result for each job", async () => {
    await using worker = createTestWorker({
      measure: ({ commit }) =>
        commit((_, leased) => leased.map(({ payload }) => ({ size: payload.n }))),
    });
    const ids = await enqueue(fixture, "measure", 3);
    await worker.start();
    await waitForDone(3);
    const jobs = await Promise.all(ids.map((id) => fixture.job(id)));
    expect(jobs.map((job) => job?.result)).toEqual([{ size: 0 }, { size: 1 }, { size: 2 }]);
  });
});

describe("individual jobs in a batch", () => {
  test("reject() fails, snoozes or retries a single job, depending on the error", async () => {
    const calls: (readonly unknown[])[] = [];
    await using worker = createTestWorker({
      embed: async ({ jobs, commit }) => {
        calls.push(jobs);
        if (jobs.length > 1) {
          jobs[0]?.reject(new FailJob("No text."));
          jobs[1]?.reject(new SnoozeJob({ delay: { minutes: 1 } }));
          jobs[2]?.reject(new Error("busy"));
        }
        await commit((tx, leased) =>
          tx.insert(vectors).values(leased.map(({ payload }) => payload)),
        );
      },
    });
    const ids = await enqueue(fixture, "embed", 5);
    await worker.start();
    await waitForDone(3);
    const jobs = await Promise.all(ids.map((id) => fixture.job(id)));
    expect(jobs.map((job) => [job?.status, job?.attempts])).toEqual([
      ["failed", 1],
      ["queued", 0],
      ["done", 2],
      ["done", 1],
      ["done", 1],
    ]);
    expect(batchSizes(calls)).toEqual([5, 1]);
  });

  test.each([
    ["in their retry", false, [3, 2]],
    ["by a second commit", true, [3, 2]],
  ])(
    "rejecting a job inside commit rolls back the writes, and the other jobs complete %s",
    async (_, commitsAgain, expected) => {
      const sizes: number[] = [];
      const errors: unknown[] = [];
      await using worker = createTestWorker({
        embed({ commit }) {
          const write = () =>
            commit(async (tx, leased) => {
              sizes.push(leased.length);
              await tx.insert(vectors).values(leased.map(({ payload }) => payload));
              leased.find(({ payload }) => payload.n === 0)?.reject(new FailJob("No text."));
            });
          return write().catch((error: unknown) => {
            errors.push(error);
            if (!commitsAgain) throw error;
            return write();
          });
        },
      });
      const ids = await enqueue(fixture, "embed", 3);
      await worker.start();
      await fixture.spy.next("job.failed");
      await waitForDone(2);
      const jobs = await Promise.all(ids.map((id) => fixture.job(id)));
      expect(jobs.map((job) => [job?.status, job?.attempts])).toEqual([
        ["failed", 1],
        ["done", 1],
        ["done", 1],
      ]);
      expect(sizes).toEqual(expected);
      expect(errors).toMatchObject([{ code: "REJECTED_IN_COMMIT" }]);
      expect(await fixture.rows("select n from vectors order by n")).toEqual([{ n: 1 }, { n: 2 }]);
    },
  );

  test("a job whose lease expired before the batch's commit runs again instead of being marked done", async () => {
    const commitCalls: number[][] = [];
    await using worker = createTestWorker({
      embed: async ({ jobs, commit }) => {
        if (jobs.length > 1)
          await fixture.rows(
            "update queue_jobs set lease_until = now() - interval '1 ms' where id = $1",
            [jobs[1]?.job.id],
          );
        await commit(async (tx, leased) => {
          commitCalls.push(leased.map(({ payload }) => payload.n));
          if (jobs.length > 1) leased[0]?.reject(new FailJob("No text."));
          else await tx.insert(vectors).values(leased.map(({ payload }) => payload));
        });
      },
    });
    await enqueue(fixture, "embed", 2);
    await worker.start();
    await waitForDone(1);
    expect(commitCalls).toEqual([[0], [1]]);
    expect(await fixture.rows("select n from vectors")).toEqual([{ n: 1 }]);
  });

  test("an invalid result fails only its own job", async () => {
    await using worker = createTestWorker({
      measure: ({ jobs }) => jobs.map(({ payload }) => ({ size: payload.n === 0 ? 0.5 : 1 })),
    });
    const ids = await enqueue(fixture, "measure", 3);
    await worker.start();
    await fixture.spy.next("job.failed");
    const jobs = await Promise.all(ids.map((id) => fixture.job(id)));
    expect(jobs.map((job) => [job?.status, job?.attempts])).toEqual([
      ["failed", 2],
      ["done", 1],
      ["done", 1],
    ]);
  });

  test("cancelling a job aborts only its own signal, and the other jobs continue", async () => {
    const observations: boolean[][] = [];
    await using worker = createTestWorker({
      embed: async ({ jobs, signal, commit }) => {
        await fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [
          jobs[0]?.job.id,
        ]);
        await waitUntil("the signal is aborted", () => jobs[0]?.signal.aborted);
        observations.push([...jobs.map((job) => job.signal.aborted), signal.aborted]);
        await commit((tx, leased) =>
          tx.insert(vectors).values(leased.map(({ payload }) => payload)),
        );
      },
    });
    const [first] = await enqueue(fixture, "embed", 3);
    await worker.start();
    await waitForDone(2);
    expect(observations).toEqual([[true, false, false, false]]);
    expect(await fixture.rows("select n from vectors order by n")).toEqual([{ n: 1 }, { n: 2 }]);
    // The commit writes only the other jobs. This one's outcome follows in its own statement.
    await expect.poll(() => fixture.job(first ?? 0)).toMatchObject({ status: "cancelled" });
  });
});

describe("failed batches", () => {
  test("reruns the jobs individually, so only the bad job fails and the others lose no attempt", async () => {
    const calls: number[][] = [];
    await using worker = createTestWorker({
      embed: ({ jobs }) => {
        calls.push(jobs.map(({ payload }) => payload.n));
        if (jobs.some(({ payload }) => payload.n === 1)) throw new FailJob("not a text");
      },
    });
    const ids = await enqueue(fixture, "embed", 4);
    await worker.start();
    await waitForDone(3);
    await fixture.spy.next("job.failed");
    expect(calls[0]).toEqual([0, 1, 2, 3]);
    expect(batchSizes(calls.slice(1))).toEqual([1, 1, 1, 1]);
    const jobs = await Promise.all(ids.map((id) => fixture.job(id)));
    expect(jobs.map((job) => [job?.status, job?.attempts])).toEqual([
      ["done", 1],
      ["failed", 1],
      ["done", 1],
      ["done", 1],
    ]);
  });

  test("reruns the jobs individually after a timeout", async () => {
    const sizes: number[] = [];
    await using worker = createTestWorker({
      brief: async ({ jobs, signal }) => {
        sizes.push(jobs.length);
        if (jobs.length > 1)
          await new Promise((_, reject) => {
            signal.addEventListener("abort", () => reject(signal.reason));
          });
      },
    });
    const ids = await enqueue(fixture, "brief", 3);
    await worker.start();
    await waitForDone(3);
    expect(sizes).toEqual([3, 1, 1, 1]);
    expect(await fixture.job(ids[0] ?? 0)).toMatchObject({ status: "done", attempts: 1 });
  });

  test("reruns the jobs as a batch after SnoozeJob", async () => {
    const sizes: number[] = [];
    await using worker = createTestWorker({
      embed: ({ jobs }) => {
        sizes.push(jobs.length);
        if (sizes.length === 1) throw new SnoozeJob({ delay: { milliseconds: 50 } });
      },
    });
    await enqueue(fixture, "embed", 4);
    await worker.start();
    await waitForDone(4);
    expect(sizes[0]).toBe(4);
    expect(Math.max(...sizes.slice(1))).toBeGreaterThan(1);
  });
});

test("a job that is retried after a lease expiry is not batched with other jobs", async () => {
  const sizes: number[] = [];
  const ids = await enqueue(fixture, "embed", 3);
  // Simulate a job left behind by a killed worker.
  await fixture.rows(
    `update queue_jobs set status = 'running', attempts = 1, lease_version = 1, locked_by = 'gone',
       started_at = now(), lease_until = now() - interval '1 second' where id = $1`,
    [ids[1]],
  );
  await using worker = createTestWorker({ embed: ({ jobs }) => void sizes.push(jobs.length) });
  await worker.start();
  await waitForDone(3);
  expect(sizes.toSorted((a, b) => a - b)).toEqual([1, 2]);
});

test("accessing step in a batch handler throws STEP_MISUSED", async () => {
  await using worker = createTestWorker({
    embed: (context) => void (context as unknown as { readonly step: unknown }).step,
  });
  await enqueue(fixture, "embed", 1);
  await worker.start();
  expect(await fixture.spy.next("job.failed")).toMatchObject({
    error: { code: "STEP_MISUSED", message: expect.stringContaining('"embed"') },
  });
});

test("spreading a batch handler's context preserves its signal", async () => {
  const observations: boolean[] = [];
  await using worker = createTestWorker({
    embed(context) {
      const copy = { ...context };
      observations.push(copy.signal === context.signal);
    },
  });
  await enqueue(fixture, "embed", 1);
  await worker.start();
  await waitForDone(1);
  expect(observations).toEqual([true]);
});
