import { createQueue, defineJob, type PgExecutor, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

declare const db: PgExecutor;

const starts = { count: 10, perMs: 60_000 };
const ask = defineJob({ payload: z.string(), queue: "llm", limitKey: (tenant) => tenant });
const queue = createQueue({ jobs: { ask }, limits: { llm: { perKey: { starts } } } });
const admin = createAdmin({ queue });

test("perKey may specify only a rate, and queue.limits still types running as a number", () => {
  const perKey = queue.limits["llm"]?.perKey;
  if (perKey) expectTypeOf(perKey.running).toEqualTypeOf<number>();
});

test("setLimit accepts concurrency and rate limits or null, but no backlog limit", async () => {
  expectTypeOf(await admin.setLimit(db, { queue: "llm" }, null)).toEqualTypeOf<boolean>();
  await admin.setLimit(db, { queue: "llm", limitKey: ["org", 7] }, { running: 1, starts });
  // @ts-expect-error Backlog limits apply at enqueue and cannot be overridden.
  await admin.setLimit(db, { queue: "llm" }, { waiting: undefined });
  // @ts-expect-error Only null removes an override.
  await admin.setLimit(db, { queue: "llm" }, undefined);
});

test("the throttle option of SnoozeJob accepts only 'limitKey' or 'queue'", () => {
  expectTypeOf(
    new SnoozeJob({ delay: { milliseconds: 1 }, throttle: "limitKey" }).holds,
  ).toEqualTypeOf<"limitKey" | "queue" | undefined>();
  // @ts-expect-error There are several kinds of keys.
  void new SnoozeJob({ delay: { milliseconds: 1 }, throttle: "key" });
});
