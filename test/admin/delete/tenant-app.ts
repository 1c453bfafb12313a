/** An app that stores its tenants' data in every table. */
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import type { Fixture } from "../../support/fixture.js";

const payload = z.string();
export const queue = createQueue({
  messages: { note: payload },
  jobs: {
    work: defineJob({ payload, result: payload, output: payload, tags: (text) => ({ text }) }),
    reused: defineJob({
      payload,
      result: payload,
      idempotencyKey: (text) => text,
      keepKey: "while open",
    }),
    ordered: defineJob({ payload, orderingKey: () => "key", holdKeyWhenFailed: true }),
    limited: defineJob({ payload, queue: "limited", limitKey: (_, { tenant }) => tenant }),
    parent: defineJob({ payload }),
    waiter: defineJob({ payload }),
    shared: defineJob({ payload, sharedKeys: true }),
    tagged: defineJob({ payload, tags: (tenant) => ({ tenant }), orderingKey: () => "key" }),
  },
  limits: { limited: { perKey: { running: 1, starts: { count: 9, per: { hours: 1 } } } } },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
export const handlers = defineHandlers(queue, {
  async work({ payload: text, step, output, log }) {
    await step("read", () => text);
    output.write(text);
    log.info(text);
    return text;
  },
  reused: ({ payload: text }) => text,
  ordered({ payload: text }) {
    throw new FailJob(text);
  },
  limited() {
    throw new SnoozeJob({ delay: { hours: 1 }, throttle: "limitKey" });
  },
  async parent({ payload: tenant, step }) {
    await step.job("waiter", tenant, { context: tenant });
  },
  async waiter({ payload: text, step }) {
    await step.waitFor("note", text);
  },
  shared() {},
  tagged() {},
});
export const admin = createAdmin({ queue });

type Retention = "keep" | "journal" | 0;

export const drain = ({ db, spy }: Fixture, done: Retention = "keep") =>
  createDrain({
    queue,
    db,
    handlers,
    instrumentation: spy.listener,
    maxDuration: { minutes: 1 },
    retention: { done },
  }).now();

/** Uses every feature that stores a tenant's data, under each kind of retention. */
export async function populate(
  fixture: Fixture,
  tenants: readonly string[],
  retentions: readonly Retention[] = [0, "journal", "keep"],
): Promise<void> {
  for (const done of retentions) {
    for (const [priority, context] of tenants.entries())
      await fixture.db.transaction(async (tx) => {
        const text = `${context} ${done}`;
        await queue.enqueue(tx, "work", text, { context, idempotencyKey: text });
        await queue.enqueue(tx, "work", text, { context });
        await queue.enqueue(tx, "reused", context, { context });
        await queue.enqueue(tx, "ordered", text, { context });
        // The round robin remembers one key for each priority.
        await queue.enqueue(tx, "limited", text, { context, priority });
        await queue.enqueue(tx, "parent", context, { context });
        await queue.enqueue(tx, "waiter", text, { context });
        await queue.send(tx, "note", text, text, { context, idempotencyKey: text });
        await queue.schedule(tx, "work", text, { context, key: text, cron: "0 0 1 1 *" });
        await admin.setLimit(tx, { queue: "limited", limitKey: context }, { running: 2 });
      });
    await drain(fixture, done);
  }
}
