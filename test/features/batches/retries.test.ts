import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { importRelease, PREVIOUS_VERSION } from "../../compatibility/releases.js";
import { RUNNERS, start, useDatabase } from "../../examples/recipes/app.js";
import { openFixture } from "../../support/fixture.js";
import { NEVER_MS, setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
const { db } = fixture;
useDatabase(fixture);
beforeEach(() => fixture.clear());
// A slow scan claims only a few jobs, so on a busy machine it could add a call.
beforeEach(() => setTiming({ slowScanMs: NEVER_MS }));
afterAll(() => fixture.close());

/** With the default jitter, which would scatter a batch. */
const backoff = { base: { milliseconds: 80 }, max: { milliseconds: 80 } };
const payload = z.int();
const define = (options: object = {}, rest: object = {}) =>
  createQueue({ jobs: { embed: defineJob({ payload, backoff, ...options }) }, ...rest });
type Queue = ReturnType<typeof define>;
type Member = { readonly payload: number; reject(error: unknown): void };

const enqueue = (queue: Queue, count: number, context?: (n: number) => object) =>
  db.transaction((tx) =>
    queue.enqueueMany(
      tx,
      Array.from({ length: count }, (_, n) => ({
        name: "embed" as const,
        payload: n,
        options: { context: context?.(n) as never },
      })),
    ),
  );

const waitForEnd = () =>
  waitUntil(
    "every job has ended",
    async () => (await fixture.rows("select from queue_jobs where outcome is null")).length === 0,
  );

const summarize = () =>
  fixture.rows(
    "select status, attempts, count(*)::int from queue_jobs group by 1, 2 order by 1, 2",
  );

function recordCalls(act: (jobs: readonly Member[], call: number) => unknown) {
  const sizes: number[] = [];
  const run = async ({ jobs }: { jobs: readonly Member[] }) => {
    await act(jobs, sizes.push(jobs.length));
  };
  return { sizes, handlers: { embed: { batch: { max: 200 }, run } } };
}

function throwIf(condition: boolean, error: Error = new Error("503")): void {
  if (condition) throw error;
}

describe.for(RUNNERS)("on a %s", (runner) => {
  test.for([
    { title: "a throw", attempts: 1, fail: () => throwIf(true) },
    {
      title: "rejecting every job",
      attempts: 2,
      fail: (jobs: readonly Member[]) => jobs.forEach(({ reject }) => reject(new Error("503"))),
    },
  ])("200 jobs take two calls after $title", async ({ attempts, fail }) => {
    const queue = define();
    const { sizes, handlers } = recordCalls((jobs, call) => call === 1 && fail(jobs));
    await enqueue(queue, 200);
    await start(runner, { queue, handlers });
    await waitForEnd();
    expect(sizes).toEqual([200, 200]);
    expect(await summarize()).toEqual([{ status: "done", attempts, count: 200 }]);
  });

  test("rejected jobs are retried together after fast calls have raised the prefetch", async () => {
    const queue = define({ backoff: { hours: 1 } });
    const { sizes, handlers } = recordCalls((jobs, call) => {
      if (call === 1) for (const { reject } of jobs) reject(new Error("503"));
    });
    const count = async (where: string) =>
      (await fixture.rows(`select from queue_jobs where ${where}`)).length;
    await enqueue(queue, 20);
    await start(runner, { queue, handlers: { embed: { ...handlers.embed, batch: { max: 20 } } } });
    await waitUntil("the retries wait", async () => (await count("last_error is not null")) === 20);
    await enqueue(queue, 400);
    await waitUntil("the others are done", async () => (await count("status = 'done'")) === 400);
    sizes.length = 1;
    await fixture.rows("update queue_jobs set available_at = now() where outcome is null");
    await waitForEnd();
    expect(sizes).toEqual([20, 20]);
  });

  test.for(["before", "after"])("an around hook that throws %s the handler", async (when) => {
    const queue = define();
    const { handlers } = recordCalls(() => undefined);
    const sizes: number[] = [];
    const around = async ({ jobs }: { jobs: unknown[] }, run: () => Promise<unknown>) => {
      const isFirst = sizes.push(jobs.length) === 1;
      throwIf(isFirst && when === "before");
      const end = await run();
      throwIf(isFirst);
      return end;
    };
    await enqueue(queue, 200);
    await start(runner, { queue, handlers, around });
    await waitForEnd();
    expect(sizes).toEqual([200, 200]);
  });

  test("a poison job fails alone, and its neighbours use one attempt", async () => {
    const queue = define({ maxAttempts: 3 });
    const { sizes, handlers } = recordCalls((jobs) => throwIf(jobs.some((j) => j.payload === 77)));
    await enqueue(queue, 200);
    await start(runner, { queue, handlers });
    await waitForEnd();
    expect(await summarize()).toEqual([
      { status: "done", attempts: 1, count: 199 },
      { status: "failed", attempts: 3, count: 1 },
    ]);
    expect(sizes.slice(0, 6)).toEqual([200, 200, 50, 50, 50, 50]);
    expect(sizes.length).toBeLessThanOrEqual(30);
  });

  test.for([
    { title: "FailJob", options: {}, fail: () => throwIf(true, new FailJob("No.")) },
    { title: "retryIf says no", options: { retryIf: () => false }, fail: () => throwIf(true) },
    {
      title: "a timeout",
      options: { timeout: { milliseconds: 300 } },
      fail: () => new Promise((resolve) => setTimeout(resolve, 600)),
    },
  ])("jobs run alone after $title", async ({ options, fail }) => {
    const queue = define(options);
    const { sizes, handlers } = recordCalls((_, call) => call === 1 && fail());
    await enqueue(queue, 3);
    await start(runner, { queue, handlers });
    await waitForEnd();
    expect(sizes).toEqual([3, 1, 1, 1]);
  });

  test("a last attempt runs alone, and requeued jobs share a call again", async () => {
    const queue = define({ maxAttempts: 3 });
    const { sizes, handlers } = recordCalls((jobs, call) => {
      if (call <= 5) for (const { reject } of jobs) reject(new Error("503"));
    });
    const ids = (await enqueue(queue, 3)).map(({ id }) => id);
    await start(runner, { queue, handlers });
    await waitForEnd();
    await createAdmin({ queue }).requeueMany(db, ids);
    await waitForEnd();
    expect(sizes).toEqual([3, 3, 1, 1, 1, 3]);
  });

  test("a retry keeps tenants apart", async () => {
    const schema = z.object({ tenant: z.string() });
    const queue = define({}, { context: { schema, tenant: (c: { tenant: string }) => c.tenant } });
    const calls: number[][] = [];
    const { handlers } = recordCalls((jobs) => {
      const seen = calls.flat();
      calls.push(jobs.map((job) => job.payload).sort((a, b) => a - b));
      throwIf(jobs.some((job) => !seen.includes(job.payload)));
    });
    await enqueue(queue, 4, (n) => ({ tenant: `t${n % 2}` }));
    await start(runner, { queue, handlers });
    await waitForEnd();
    expect(calls.map(String).sort()).toEqual(["0,2", "0,2", "1,3", "1,3"]);
  });
});

test("the backoff grows with each throw, but never beyond the last retry's", async () => {
  const asked: number[] = [];
  const queue = define({ maxAttempts: 3, backoff: (attempt: number) => (asked.push(attempt), 1) });
  const { handlers } = recordCalls((jobs) => throwIf(jobs.length > 1));
  await enqueue(queue, 16);
  await drainJobs({ queue, db, handlers, runsScheduled: true });
  expect(asked).toEqual([1, 2, 2].flatMap((attempt) => Array(16).fill(attempt)));
});

test(`a worker of ${PREVIOUS_VERSION} runs the jobs of a retried batch, one by one`, async () => {
  const queue = define({ backoff: { hours: 1 } });
  const { sizes, handlers } = recordCalls((_, call) => throwIf(call === 1));
  await enqueue(queue, 3);
  await drainJobs({ queue, db, handlers });
  const previous = await importRelease(PREVIOUS_VERSION);
  const old = previous.queue.createQueue({
    jobs: { embed: previous.queue.defineJob({ payload }) },
  });
  await previous.testing.drainJobs({ queue: old, db, handlers, runsScheduled: true });
  await waitForEnd();
  expect(sizes).toEqual([3, 1, 1, 1]);
});

describe("gather", () => {
  const gather = { hours: 1 };
  const HOUR_MS = 3_600_000;
  const queue = createQueue({
    messages: { viewed: payload },
    jobs: {
      embed: defineJob({ payload, gather, on: "viewed" }),
      parent: defineJob({ payload }),
      broken: defineJob({ payload, whenFailed: "alert" }),
      alert: defineJob({ payload: failedJob(payload), gather }),
    },
  });
  /** Ten minutes into a period that is far ahead. */
  const startMs = (Math.ceil(Date.now() / HOUR_MS) + 24) * HOUR_MS;
  const nowMs = startMs + 600_000;

  test.for<[string, (tx: never) => Promise<unknown>, number]>([
    ["an enqueue", (tx) => queue.enqueue(tx, "embed", 1), 1],
    ["a delay", (tx) => queue.enqueue(tx, "embed", 1, { delay: { minutes: 55 } }), 2],
    ["a runAt", (tx) => queue.enqueue(tx, "embed", 1, { runAt: new Date(nowMs + HOUR_MS) }), 2],
    ["a period's end", (tx) => queue.enqueue(tx, "embed", 1, { runAt: new Date(startMs) }), 0],
    ["enqueueMany", (tx) => queue.enqueueMany(tx, [{ name: "embed", payload: 1 }]), 1],
    ["a subscriber", (tx) => queue.send(tx, "viewed", "key", 1), 1],
  ])("rounds up %s", async ([, add, hours]) => {
    await db.transaction(async (tx) => {
      using _ = vi.spyOn(Date, "now").mockReturnValue(nowMs);
      await add(tx as never);
    });
    expect(await fixture.rows("select available_at from queue_jobs")).toEqual([
      { available_at: new Date(startMs + hours * HOUR_MS) },
    ]);
  });

  test("rounds up children and follow-ups", async () => {
    await queue.enqueueNow(db, "parent", 1);
    await queue.enqueueNow(db, "broken", 1);
    await drainJobs({
      queue,
      db,
      only: ["parent", "broken"],
      handlers: {
        parent: async ({ step }) => void (await step.job("embed", 1)),
        broken: () => throwIf(true, new FailJob("No.")),
      },
    });
    const rows = await fixture.rows(
      `select name, extract(epoch from available_at)::numeric % 3600 = 0 and available_at >= created_at as is_rounded
      from queue_jobs where name in ('embed', 'alert') order by name`,
    );
    expect(rows).toEqual(["alert", "embed"].map((name) => ({ name, is_rounded: true })));
  });

  test("gives a period's jobs to one call in drainJobs", async () => {
    const { sizes, handlers } = recordCalls(() => undefined);
    for (const n of [1, 2, 3])
      await queue.enqueueNow(db, "embed", n, { runAt: new Date(nowMs + n * 60_000) });
    await drainJobs({ queue, db, handlers, only: ["embed"], runsScheduled: true });
    expect(sizes).toEqual([3]);
  });

  test.for([
    [{ gather: 5 }, /gather/],
    [{ gather: { seconds: 0 } }, /gather/],
    [
      { gather, orderingKey: () => "a", debounce: { delay: gather, maxDelay: gather } },
      /omitted when debounce/,
    ],
  ] as const)("refuses %j", ([options, message]) => {
    expect(() => define(options)).toThrow(message);
  });
});
