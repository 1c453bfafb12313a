/** The jobs of the long run. Between them, they write to every table that grows with traffic. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { clockMs } from "../clock.js";
import { writeEffect } from "../contenders/app.js";
import type { Database } from "../contenders/database.js";

const payload = z.object({ n: z.int(), enqueuedAt: z.number() });

export const queue = createQueue({
  jobs: {
    plain: defineJob({ payload }),
    keyed: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }),
    tagged: defineJob({ payload, tags: ({ n }) => ({ account: String(n % 997) }) }),
    ordered: defineJob({ payload, orderingKey: ({ n }) => `line ${n % 499}` }),
    limited: defineJob({ payload, queue: "limited", limitKey: ({ n }) => `tenant ${n % 101}` }),
    committing: defineJob({ payload, idempotencyKey: ({ n }) => `key ${n}` }),
    batched: defineJob({ payload }),
    flaky: defineJob({ payload, backoff: { seconds: 1 } }),
    failing: defineJob({ payload, maxAttempts: 1 }),
    durable: defineJob({ payload, output: z.string() }),
    child: defineJob({ payload }),
    scheduled: defineJob({ payload: z.object({}) }),
  },
  limits: { limited: { perKey: { running: 2 } } },
  messages: { answer: z.string() },
});

/** How many of every 100 enqueued jobs have each name. */
const SHARES = [
  ["plain", 40],
  ["keyed", 20],
  ["tagged", 10],
  ["ordered", 5],
  ["limited", 5],
  ["committing", 7],
  ["batched", 10],
  ["flaky", 1],
  ["failing", 1],
  ["durable", 1],
] as const;

type Name = (typeof SHARES)[number][0];

const NAMES: readonly Name[] = SHARES.flatMap(([name, length]) =>
  Array.from({ length }, () => name),
);
const WITH_EFFECT: ReadonlySet<Name> = new Set(["committing", "batched", "flaky", "durable"]);

export const PLANNED_FAILURE = "A planned failure.";

/** Enqueues jobs in one transaction, and returns how many of them will write an effect. */
export async function enqueueMix(db: Database, from: number, length: number): Promise<number> {
  const items = Array.from({ length }, (_, index) => ({
    // 37 is coprime to 100, so consecutive jobs have different names.
    name: NAMES[((from + index) * 37) % NAMES.length] ?? "plain",
    payload: { n: from + index, enqueuedAt: clockMs() },
  }));
  await db.transaction((tx) => queue.enqueueMany(tx, items));
  return items.filter(({ name }) => WITH_EFFECT.has(name)).length;
}

/** `onStart` gets the time from enqueue to start of each job that needs only one attempt. */
export function createHandlers(db: Database, onStart: (waitedMs: number) => void) {
  const start = (context: { readonly payload: z.infer<typeof payload> }): void =>
    onStart(clockMs() - context.payload.enqueuedAt);
  return defineHandlers(queue, db, {
    plain: start,
    keyed: start,
    tagged: start,
    ordered: start,
    limited: start,
    committing(context) {
      start(context);
      return context.commit((tx) => writeEffect(tx, context.payload.n));
    },
    batched: {
      batch: { max: 50 },
      run({ jobs, commit }) {
        jobs.forEach(start);
        return commit(async (tx, leased) => {
          const numbers = leased.map((job) => job.payload.n);
          await tx.execute(sql`insert into effects select unnest(${sql.param(numbers)}::int[])`);
        });
      },
    },
    flaky({ payload: { n }, job, commit }) {
      if (job.attempt === 1) throw new Error(PLANNED_FAILURE);
      return commit((tx) => writeEffect(tx, n));
    },
    failing() {
      throw new Error(PLANNED_FAILURE);
    },
    async durable({ payload: own, step, commit }) {
      await step("write", (_key, { output }) => output.write("some output"));
      await step.sleep("nap", { seconds: 1 });
      await step.job("child", own);
      await step.waitFor("answer", String(own.n));
      await commit((tx) => writeEffect(tx, own.n));
    },
    child: ({ payload: { n }, commit }) =>
      commit((tx) => queue.send(tx, "answer", String(n), "yes")),
    scheduled: () => undefined,
  });
}
