import { once } from "node:events";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, defineJobs, FailJob } from "drizzle-queue";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { waitUntil } from "../support/wait-until.js";

setFlagsFromString("--expose-gc");
const collectGarbage = runInNewContext("gc") as () => void;

const payload = z.object({ way: z.string() });
const queue = createQueue({
  jobs: defineJobs({
    flow: defineJob({ payload, backoff: () => 0 }),
    child: defineJob({ payload }),
  }),
  messages: { go: z.null() },
});
type FlowHandler = HandlerFor<typeof queue, "flow", Fixture["db"]>;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterAll(() => fixture.close());

/**
 * Adds an abort listener that retains `value` and is never removed, as many client libraries do.
 */
const addLeakyListener = (signal: AbortSignal, value: object): void =>
  signal.addEventListener("abort", () => value);

const HANDLER_VARIANTS: Record<string, FlowHandler> = {
  "a listener": ({ signal, payload }) => addLeakyListener(signal, payload),
  "a listener in a step": ({ step, payload }) =>
    step("call", (_key, { signal }) => addLeakyListener(signal, payload), {
      timeout: { minutes: 1 },
    }),
  "a step that times out": ({ step }) =>
    step("call", () => new Promise<void>(() => {}), {
      timeout: { milliseconds: 1 },
      maxAttempts: 2,
    }),
  async commits({ step, commit }) {
    await step.commit("write", async (tx) => void (await tx.execute(sql`select`)));
    await commit((tx) => tx.execute(sql`select`));
  },
  async "a sleep"({ step, defer, payload }) {
    defer(() => payload);
    await step.sleep("nap", { seconds: 0.02 });
  },
  async "a message"({ step, job }) {
    await step.commit("send", (tx) => queue.send(tx, "go", String(job.id), null));
    await step.race([step.waitFor("go", String(job.id)), step.sleep("day", { days: 1 })]);
  },
  async "a child"({ step, payload }) {
    await step.job("child", payload);
  },
  "a retry"({ job, progress }) {
    progress({ note: "begun" });
    if (job.attempt === 1) throw new Error("Once more.");
  },
  "a failure"() {
    throw new FailJob("Never.");
  },
};

const JOBS_PER_VARIANT = 20;
/**
 * A few attempts may stay reachable, because each connection or timer retains the async context
 * that created it.
 */
const MAX_RETAINED_ATTEMPTS = 10;

test("finished attempts are garbage collected, whichever features their handlers used", async () => {
  const payloads: WeakRef<z.infer<typeof payload>>[] = [];
  const flow: FlowHandler = (context) => {
    payloads.push(new WeakRef(context.payload));
    return HANDLER_VARIANTS[context.payload.way]?.(context);
  };
  const items = Object.keys(HANDLER_VARIANTS).flatMap((way) =>
    Array.from({ length: JOBS_PER_VARIANT }, () => ({ name: "flow" as const, payload: { way } })),
  );
  await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: { event: () => undefined },
    handlers: { flow, child: () => undefined },
  });
  await worker.start();
  await waitUntil(
    "all jobs have finished",
    async () =>
      (await fixture.rows("select from queue_jobs where finished_at is null")).length === 0,
  );
  expect(payloads.length).toBeGreaterThan(items.length);
  const retainedVariants = (): readonly string[] => {
    collectGarbage();
    return payloads.flatMap((ref) => ref.deref()?.way ?? []);
  };
  await expect
    .poll(retainedVariants)
    .toSatisfy((variants: readonly string[]) => variants.length <= MAX_RETAINED_ATTEMPTS);
});

test("a handler that hangs after losing its lease does not keep other jobs in memory", async () => {
  const count = 3 * MAX_RETAINED_ATTEMPTS;
  const leaseMs = 1_000;
  const brief = createQueue({
    jobs: defineJobs({ brief: defineJob({ payload, lease: { milliseconds: leaseMs } }) }),
  });
  const signals: WeakRef<AbortSignal>[] = [];
  let unblock = (): void => {};
  const hanging = new Promise<void>((resolve) => {
    unblock = resolve;
  });
  const item = { name: "brief" as const, payload: { way: "lost" } };
  const items = Array.from({ length: count }, () => item);
  await fixture.db.transaction((tx) => brief.enqueueMany(tx, items));
  await using worker = createWorker({
    queue: brief,
    db: fixture.db,
    concurrency: count,
    instrumentation: { event: () => undefined },
    handlers: {
      async brief({ signal }) {
        const nth = signals.push(new WeakRef(signal));
        if (nth <= count) await (nth === 1 ? hanging : once(signal, "abort"));
      },
    },
  });
  await worker.start();
  await waitUntil("all handlers are running", () => signals.length === count);
  // Block the event loop until every lease has expired.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, leaseMs);
  const countRetained = (): number => {
    collectGarbage();
    return signals.filter((ref) => ref.deref() !== undefined).length;
  };
  await expect
    .poll(countRetained, { timeout: 5_000 })
    .toBeLessThanOrEqual(MAX_RETAINED_ATTEMPTS)
    .finally(unblock);
});
