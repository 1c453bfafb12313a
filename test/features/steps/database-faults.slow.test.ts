import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const stringJob = defineJob({ payload: z.string(), result: z.string() });
const queue = createQueue({
  jobs: defineJobs({
    part: stringJob,
    asks: stringJob,
    waits: stringJob,
    slow: defineJob({ payload: z.string(), result: z.string(), timeout: { milliseconds: 100 } }),
    stumbles: defineJob({
      payload: z.string(),
      result: z.string(),
      maxAttempts: 2,
      backoff: { seconds: 0 },
    }),
    keyed: defineJob({ payload: z.string(), result: z.string(), idempotencyKey: (key) => key }),
    ordered: defineJob({ payload: z.string(), result: z.string(), orderingKey: () => "one" }),
  }),
  messages: { word: z.string() },
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Name = keyof typeof queue.jobs;
type Handlers = { readonly [N in Name]: HandlerFor<typeof queue, N, Fixture["db"]> };
const defaultHandlers: Handlers = {
  part: ({ payload }) => payload,
  asks: async ({ payload, step }) => String(await step.waitFor("word", payload)),
  waits: async ({ payload, step }) => step.job("part", payload),
  slow: () => "",
  stumbles: () => "",
  keyed: () => "",
  ordered: () => "",
};

async function startWorker(handlers: Partial<Handlers> = {}) {
  const worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: defineHandlers(queue, fixture.db, { ...defaultHandlers, ...handlers }),
  });
  await worker.start();
  return worker;
}

const enqueue = async (name: Name, payload: string, options = {}): Promise<number> =>
  (await queue.enqueueNow(fixture.db, name as "part", payload, options)).id;
const waitForResult = async (id: number): Promise<unknown> => {
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  return (await fixture.job(id))?.result;
};
const waitForError = async (name: Name) =>
  (await fixture.spy.next("job.failed", ({ jobName }) => jobName === name)).error;

test("a step called after the attempt timed out throws, so the handler does not hang", async () => {
  let thrown: unknown;
  const worker = await startWorker({
    async slow({ signal, step }) {
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      // This event fires once the attempt's outcome is stored.
      await fixture.spy.next("attempt.errored");
      return step("save", () => "saved").catch((error: unknown) => {
        thrown = error;
        return "";
      });
    },
  });
  await enqueue("slow", "");
  await waitUntil("the step has thrown", async () => thrown);
  expect(thrown).toMatchObject({ code: "ATTEMPT_TIMED_OUT" });
  await worker.stop({ gracePeriod: { seconds: 0 } });
  expect((await fixture.spy.next("worker.stopped")).abandoned).toEqual([]);
});

describe("a row lock on a waiting job", () => {
  test("delays message delivery only for the locked job, until the lock is released", async () => {
    await using _ = await startWorker();
    const [locked, other] = [await enqueue("asks", "a"), await enqueue("asks", "b")];
    for (const id of [locked, other])
      await fixture.spy.next("job.waits", ({ jobId }) => jobId === id);
    await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${locked} for update`);
      await fixture.db.transaction(async (sending) => {
        await queue.send(sending, "word", "a", "to a");
        await queue.send(sending, "word", "b", "to b");
      });
      expect(await waitForResult(other)).toBe("to b");
    });
    expect(await waitForResult(locked)).toBe("to a");
  });

  test("delays waking only the locked parent, until the lock is released", async () => {
    let open = (): void => {};
    const opened = new Promise<void>((resolve) => {
      open = resolve;
    });
    await using _ = await startWorker({
      part: async ({ payload }) => {
        await opened;
        return payload;
      },
    });
    const [locked, other] = [await enqueue("waits", "a"), await enqueue("waits", "b")];
    for (const id of [locked, other])
      await fixture.spy.next("job.waits", ({ jobId }) => jobId === id);
    await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${locked} for update`);
      open();
      expect(await waitForResult(other)).toBe("b");
    });
    expect(await waitForResult(locked)).toBe("a");
  });
});

test("records a completed step even if the job's row stays locked beyond the lock timeout", async () => {
  let calls = 0;
  let call = (): void => {};
  const called = new Promise<void>((resolve) => {
    call = resolve;
  });
  await using _ = await startWorker({
    waits: ({ step }) =>
      step("mail", async () => {
        calls += 1;
        call();
        await locked;
        return `${calls}`;
      }),
  });
  let lock = (): void => {};
  const locked = new Promise<void>((resolve) => {
    lock = resolve;
  });
  const id = await enqueue("waits", "");
  await called;
  await fixture.db.transaction(async (tx) => {
    await tx.execute(`select from queue_jobs where id = ${id} for no key update`);
    lock();
    // Outlast the worker's lock timeout of 500 ms.
    await tx.execute("select pg_sleep(0.8)");
  });
  expect(await waitForResult(id)).toBe("1");
  expect(calls).toBe(1);
});

test("finishing a sleep resets the job's attempt count", async () => {
  let runs = 0;
  await using _ = await startWorker({
    async stumbles({ step }) {
      runs += 1;
      if (runs === 2) throw new Error("Before the nap is over.");
      await step.sleep("nap", { seconds: 0.05 });
      if (runs === 3) throw new Error("After the nap.");
      return `run ${runs}`;
    },
  });
  expect(await waitForResult(await enqueue("stumbles", ""))).toBe("run 4");
});

test("runs a child whose runAt is decades in the past", async () => {
  await using _ = await startWorker({
    waits: ({ step }) => step.job("part", "old", { runAt: new Date(0) }),
  });
  expect(await waitForResult(await enqueue("waits", "", { runAt: new Date(0) }))).toBe("old");
});

describe("deadlock detection for child jobs", () => {
  const misuseError = { name: "QueueError", code: "STEP_MISUSED" };

  test("rejects a child with the parent's own idempotency key", async () => {
    await using _ = await startWorker({
      keyed: ({ step }) => step.job("keyed", "a"),
    });
    await enqueue("keyed", "a");
    expect(await waitForError("keyed")).toMatchObject(misuseError);
  });

  test("allows a child with the ordering key of a cancelled ancestor", async () => {
    const admin = createAdmin({ queue });
    await using _ = await startWorker({
      ordered: ({ payload, step }) => (payload === "above" ? step.job("waits", "") : payload),
      async waits({ step }) {
        const ancestors = await fixture.rows<{ id: string }>(
          "select id from queue_jobs where payload = '\"above\"'",
        );
        await admin.cancel(fixture.db, Number(ancestors[0]?.id));
        return step.job("ordered", "below");
      },
    });
    await enqueue("ordered", "above");
    const { jobId } = await fixture.spy.next("job.done", ({ jobName }) => jobName === "waits");
    expect((await fixture.job(jobId))?.result).toBe("below");
  });

  test("allows a child with the ordering key of a running ancestor whose cancellation is pending", async () => {
    const find = (payload: string) =>
      fixture.rows<{ id: string }>(`select id from queue_jobs where payload = '"${payload}"'`);
    const waitForDescendant = async () => {
      await expect.poll(() => find("below"), { timeout: 5_000 }).toHaveLength(1);
    };
    await using _ = await startWorker({
      async ordered({ payload, step }) {
        if (payload === "above")
          await Promise.all([step.job("waits", ""), step("on", waitForDescendant)]);
        return payload;
      },
      async waits({ step }) {
        await createAdmin({ queue }).cancel(fixture.db, Number((await find("above"))[0]?.id));
        return step.job("ordered", "below");
      },
    });
    await enqueue("ordered", "above");
    const { jobId } = await fixture.spy.next("job.done", ({ jobName }) => jobName === "waits");
    expect((await fixture.job(jobId))?.result).toBe("below");
  });

  test("rejects a child whose ordering key is blocked by an ancestor", async () => {
    await using _ = await startWorker({
      ordered: ({ step }) => step.job("waits", ""),
      waits: ({ step }) => step.job("ordered", "b"),
    });
    await enqueue("ordered", "a");
    expect(await waitForError("waits")).toMatchObject(misuseError);
  });
});
