import { createQueue, defineJob, defineJobs, FailJob, SnoozeJob } from "drizzle-queue";
import { createDrain, type DrainConfig } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import type { Fixture } from "../support/fixture.js";

const n = z.object({ n: z.number().default(0) });

/** The jobs of an app whose jobs only run in drains. */
export const queue = createQueue({
  jobs: defineJobs({
    note: defineJob({ payload: n }),
    chain: defineJob({ payload: n }),
    odd: defineJob({
      payload: z.object({ does: z.enum(["error", "fail", "snooze"]) }),
      backoff: { hours: 1 },
    }),
    /** The short lease is renewed often, so the worker notices a cancel request quickly. */
    endless: defineJob({ payload: n, lease: { milliseconds: 900 } }),
    flaky: defineJob({ payload: n, backoff: { milliseconds: 100 } }),
    ordered: defineJob({ payload: n, orderingKey: () => "a" }),
    limited: defineJob({ payload: n, queue: "limited" }),
    parent: defineJob({ payload: n }),
    asking: defineJob({ payload: n }),
  }),
  limits: { limited: { starts: { count: 2, perMs: 500 } } },
  messages: { approved: z.object({ by: z.string() }) },
});

/** Log of handler calls, in order. */
export const handlerLog: string[] = [];

export const handlers = defineHandlers(queue, {
  note: ({ payload }) => void handlerLog.push(`note ${payload.n}`),
  async chain({ payload: { n }, commit }) {
    handlerLog.push(`chain ${n}`);
    await commit(async (tx) => {
      if (n > 0) await queue.enqueue(tx, "chain", { n: n - 1 });
    });
  },
  odd({ payload: { does } }) {
    if (does === "error") throw new Error("not now");
    if (does === "fail") throw new FailJob("never");
    throw new SnoozeJob({ delay: { hours: 2 } });
  },
  endless: ({ signal }) =>
    new Promise((_, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
    }),
  flaky({ job }) {
    if (job.attempt < 3) throw new Error("not yet");
  },
  ordered: ({ payload }) => void handlerLog.push(`ordered ${payload.n}`),
  limited: ({ payload }) => void handlerLog.push(`limited ${payload.n}`),
  async parent({ payload: { n }, step }) {
    for (let child = 0; child < n; child += 1)
      await step.job("note", { n: child }, { as: `${child}` });
    await step("end", () => void handlerLog.push("parent"));
  },
  async asking({ step }) {
    const answer = await step.waitFor("approved", "a");
    handlerLog.push(`approved by ${answer.by}`);
  },
});

/** Creates a new drain, as after a cold start. */
export const createTestDrain = (
  fixture: Pick<Fixture, "db" | "spy">,
  overrides: Partial<DrainConfig<typeof queue.jobs, Fixture["db"], keyof typeof queue.jobs>> = {},
) =>
  createDrain({
    queue,
    db: fixture.db,
    handlers,
    maxDuration: { seconds: 10 },
    instrumentation: fixture.spy.listener,
    ...overrides,
  });

/** The result of a drain call that found no work. */
export const EMPTY_RESULT = { done: 0, failed: 0, retrying: 0, cutOff: 0, nextDueAt: null };
