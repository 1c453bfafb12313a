import { createQueue, defineJob, defineJobs, type EnqueueOptions } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ product: z.string().nullable(), version: z.int() });
const orderingKey = ({ product }: z.output<typeof payload>) => product;
const jobs = defineJobs({
  index: defineJob({
    payload,
    orderingKey,
    debounce: { delay: { seconds: 20 }, maxDelay: { minutes: 1 } },
    backoff: () => 60_000,
  }),
  soon: defineJob({
    payload,
    orderingKey,
    debounce: { delay: { milliseconds: 5 }, maxDelay: { milliseconds: 20 } },
  }),
  atMostEvery: defineJob({
    payload,
    orderingKey,
    debounce: { delay: { seconds: 20 }, maxDelay: { seconds: 20 } },
  }),
  remove: defineJob({ payload, orderingKey }),
  note: defineJob({ payload, idempotencyKey: ({ product }) => product }),
});
const queue = createQueue({ jobs });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueueIndex = (
  version: number,
  options: EnqueueOptions = {},
  product: string | null = "a",
) => fixture.db.transaction((tx) => queue.enqueue(tx, "index", { product, version }, options));

/** Returns each job's payload version in id order, with blocked jobs in parentheses. */
const storedVersions = async (): Promise<readonly string[]> =>
  (
    await fixture.rows<{ version: string }>(
      `select case blockers when 0 then payload->>'version' else '(' || (payload->>'version') || ')' end as version
       from queue_jobs order by id`,
    )
  ).map(({ version }) => version);

/** Returns the seconds until each job is due. */
const secondsUntilDue = async (): Promise<readonly number[]> =>
  (
    await fixture.rows<{ due: number }>(
      "select round(extract(epoch from available_at - now()))::int as due from queue_jobs order by id",
    )
  ).map(({ due }) => due);

describe("enqueueing a debounced job", () => {
  test("replaces the payload and options of the queued job", async () => {
    const first = await enqueueIndex(1);
    const second = await enqueueIndex(2, { priority: 1, maxAttempts: 3, delay: { seconds: 40 } });
    expect(first).toMatchObject({ created: true, status: "queued" });
    expect(second).toEqual({ ...first, created: false });
    expect(await fixture.rows("select payload, priority, max_attempts from queue_jobs")).toEqual([
      { payload: { product: "a", version: 2 }, priority: 1, max_attempts: 3 },
    ]);
    expect(await secondsUntilDue()).toEqual([40]);
  });

  test("does not replace jobs with another key or no key", async () => {
    for (const product of ["a", "b", null, null]) await enqueueIndex(1, {}, product);
    await enqueueIndex(2, {}, "b");
    expect(await storedVersions()).toEqual(["1", "2", "1", "1"]);
  });

  test("stores the trace context of the latest enqueue", async () => {
    let trace = 0;
    const traced = createQueue({
      jobs,
      instrumentation: {
        event: () => undefined,
        around: (work) => {
          trace += 1;
          if (work.type === "enqueue") void work.run({ traceparent: `trace ${trace}` });
        },
      },
    });
    for (const version of [1, 2])
      await traced.enqueueNow(fixture.db, "index", { product: "a", version });
    expect(await fixture.rows("select payload, trace_context from queue_jobs")).toEqual([
      { payload: { product: "a", version: 2 }, trace_context: { traceparent: "trace 2" } },
    ]);
  });

  test("a rolled-back enqueue leaves the queued job unchanged", async () => {
    await enqueueIndex(1);
    const failing = fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "index", { product: "a", version: 2 });
      throw new Error("no");
    });
    await expect(failing).rejects.toThrow("no");
    expect(await storedVersions()).toEqual(["1"]);
  });

  test("replaces a job enqueued in the same transaction", async () => {
    await fixture.db.transaction(async (tx) => {
      for (const version of [1, 2, 3]) await queue.enqueue(tx, "index", { product: "a", version });
    });
    expect(await storedVersions()).toEqual(["3"]);
  });

  test("adds a new job instead of waiting if another transaction has locked the queued job", async () => {
    await enqueueIndex(1);
    await fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "index", { product: "a", version: 2 });
      expect(await enqueueIndex(3)).toMatchObject({ created: true });
    });
    expect(await storedVersions()).toEqual(["2", "(3)"]);
    await enqueueIndex(4);
    expect(await storedVersions()).toEqual(["2", "(4)"]);
  });

  test.each([
    ["was tried", "attempts = 1, lease_version = 1"],
    ["was prefetched and released", "lease_version = 1"],
    [
      "is running",
      "status = 'running', attempts = 1, lease_version = 1, lease_until = now() + interval '1 minute'",
    ],
  ])("does not replace a job that %s", async (_, change) => {
    await enqueueIndex(1);
    await fixture.rows(`update queue_jobs set ${change}`);
    await enqueueIndex(2);
    await enqueueIndex(3);
    expect(await storedVersions()).toEqual(["1", "(3)"]);
  });

  test("does not replace the queued job if another job with the same ordering key was enqueued after it", async () => {
    await enqueueIndex(1);
    await fixture.db.transaction((tx) => queue.enqueue(tx, "remove", { product: "a", version: 2 }));
    await enqueueIndex(3);
    await enqueueIndex(4);
    expect(await storedVersions()).toEqual(["1", "(2)", "(4)"]);
  });

  test.each(["repeatable read", "serializable"] as const)(
    "adds a new job in a %s transaction instead of causing a serialization failure",
    async (isolationLevel) => {
      await enqueueIndex(1);
      await fixture.db.transaction(
        async (tx) => {
          await tx.execute("select 1 from queue_jobs");
          await enqueueIndex(2);
          await queue.enqueue(tx, "index", { product: "a", version: 3 });
        },
        { isolationLevel },
      );
      expect(await storedVersions()).toEqual(["2", "(3)"]);
    },
  );
});

describe("the due time of a debounced job", () => {
  /** Moves all jobs `seconds` into the past. */
  const backdate = (seconds: number) =>
    fixture.rows(
      `update queue_jobs set created_at = created_at - interval '${seconds} s', available_at = available_at - interval '${seconds} s'`,
    );

  test("each enqueue postpones the job, up to maxDelay", async () => {
    await enqueueIndex(1);
    await backdate(15);
    await enqueueIndex(2);
    expect(await secondsUntilDue()).toEqual([20]);
    await backdate(15);
    await enqueueIndex(3);
    expect(await secondsUntilDue()).toEqual([20]);
    await backdate(15);
    await enqueueIndex(4);
    expect(await secondsUntilDue()).toEqual([15]);
  });

  test("never postpones the job if maxDelay equals delay", async () => {
    const enqueue = (version: number) =>
      fixture.db.transaction((tx) => queue.enqueue(tx, "atMostEvery", { product: "a", version }));
    await enqueue(1);
    await backdate(15);
    await enqueue(2);
    expect(await secondsUntilDue()).toEqual([5]);
    expect(await storedVersions()).toEqual(["2"]);
  });

  test("does not postpone a job that is already due", async () => {
    await enqueueIndex(1);
    await backdate(25);
    await enqueueIndex(2);
    expect(await secondsUntilDue()).toEqual([-5]);
    expect(await storedVersions()).toEqual(["2"]);
  });

  test("an enqueue that changes an overdue job's priority resets its due time to now", async () => {
    await enqueueIndex(1);
    await backdate(100);
    await enqueueIndex(2, { priority: 1 });
    expect(await secondsUntilDue()).toEqual([0]);
  });

  test("an enqueue with a delay of 0 makes the job due now and wakes a worker", async () => {
    const { id } = await enqueueIndex(1);
    await using worker = createWorker({
      queue,
      db: fixture.db,
      only: ["index"],
      pollInterval: { seconds: 20 },
      instrumentation: fixture.spy.listener,
      handlers: { index: () => undefined },
    });
    await worker.start();
    await waitUntil("the worker is idle", async () => {
      const rows = await fixture.rows("select from queue_workers where waiting");
      return rows.length === 1;
    });
    await enqueueIndex(2, { delay: { seconds: 0 } });
    expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id });
  });
});

describe("enqueueMany with debounced jobs", () => {
  test("keeps one job per key, with the last payload", async () => {
    await enqueueIndex(1);
    const items = ["a", "b", "a", "b", "c"].map((product, n) => ({
      name: "index" as const,
      payload: { product, version: n + 2 },
    }));
    const results = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
    expect(await storedVersions()).toEqual(["4", "5", "6"]);
    const [a, b, c] = await fixture.rows<{ id: string }>("select id from queue_jobs order by id");
    expect(results.map(({ id }) => String(id))).toEqual([a, b, a, b, c].map((row) => row?.id));
    expect(results.map(({ created }) => created)).toEqual([false, false, false, true, true]);
  });

  test("preserves the order of jobs with the same key", async () => {
    await enqueueIndex(1);
    await fixture.db.transaction((tx) =>
      queue.enqueueMany(tx, [
        { name: "index", payload: { product: "a", version: 2 } },
        { name: "remove", payload: { product: "a", version: 3 } },
        { name: "index", payload: { product: "a", version: 4 } },
        { name: "remove", payload: { product: "b", version: 5 } },
      ]),
    );
    expect(await storedVersions()).toEqual(["2", "(3)", "(4)", "5"]);
    await fixture.db.transaction((tx) =>
      queue.enqueueMany(tx, [
        { name: "remove", payload: { product: "a", version: 6 } },
        { name: "index", payload: { product: "a", version: 7 } },
      ]),
    );
    expect(await storedVersions()).toEqual(["2", "(3)", "(4)", "5", "(6)", "(7)"]);
  });

  test("a batch that fails with an idempotency conflict leaves the debounced job's payload unchanged", async () => {
    await enqueueIndex(1);
    const note = (version: number) => ({
      name: "note" as const,
      payload: { product: "a", version },
    });
    await fixture.db.transaction((tx) => queue.enqueueMany(tx, [note(2)]));
    await fixture.db.transaction(async (tx) => {
      const failing = queue.enqueueMany(tx, [
        { name: "index", payload: { product: "a", version: 3 } },
        note(4),
      ]);
      await expect(failing).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
    });
    expect(await storedVersions()).toEqual(["1", "2"]);
    const results = await fixture.db.transaction((tx) =>
      queue.enqueueMany(tx, [{ name: "index", payload: { product: "a", version: 5 } }, note(2)]),
    );
    expect(results.map(({ created }) => created)).toEqual([false, false]);
    expect(await storedVersions()).toEqual(["5", "2"]);
  });
});

test("enqueues made while a debounced job is running cause one more run, with the latest payload", async () => {
  const gate = createGate();
  const versions: number[] = [];
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["soon"],
    instrumentation: fixture.spy.listener,
    handlers: {
      soon: async ({ payload: { version } }) => {
        versions.push(version);
        await gate.opened;
      },
    },
  });
  await worker.start();
  const soon = (version: number) =>
    fixture.db.transaction((tx) => queue.enqueue(tx, "soon", { product: "a", version }));
  await soon(1);
  await fixture.spy.next("job.started");
  for (const version of [2, 3, 4]) await soon(version);
  gate.open();
  await fixture.spy.next("job.done");
  await fixture.spy.next("job.done");
  expect(versions).toEqual([1, 4]);
});
