import {
  createQueue,
  defineJob,
  defineJobs,
  failedJob,
  type JobDefinition,
  type JobSpec,
} from "drizzle-queue";
import { createAdmin, type QueueAdmin } from "drizzle-queue/admin";
import { assertType, expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.object({ order: z.string() });

test("the object and string forms of whenFailed infer the same definition", () => {
  const whenFailed = { job: "refund", compensates: true } as const;
  const result = z.number();
  const jobs = defineJobs({
    a: defineJob({ payload, whenFailed, tags: ({ order }) => ({ order }) }),
    b: defineJob({ payload, whenFailed: "refund", tags: ({ order }) => ({ order }) }),
    c: defineJob({ payload, result, whenFailed: { job: "refund" } }),
    d: defineJob({ payload, result, whenFailed: "refund" }),
    refund: defineJob({ payload: failedJob(payload) }),
  });
  expectTypeOf(jobs.a).toEqualTypeOf(jobs.b);
  expectTypeOf(jobs.c).toEqualTypeOf(jobs.d);
  // @ts-expect-error The follow-up is not defined.
  defineJobs({ a: defineJob({ payload, whenFailed }) });
  // @ts-expect-error The result is not JSON.
  defineJob({ payload, whenFailed, result: z.bigint() });
});

test("whenFailed is read as a string", () => {
  type Sources = JobDefinition | JobSpec<typeof payload, undefined>;
  expectTypeOf<Sources["whenFailed"]>().toEqualTypeOf<string | undefined>();
});

const tagged = { a: defineJob({ payload, tags: ({ order }) => ({ tenant: order }) }) };
const admin = createAdmin({ queue: createQueue({ jobs: tagged }) });
declare const db: Parameters<QueueAdmin["getJob"]>[0];

test("only the admin of a queue with tenants takes { id, tenant }", async () => {
  expectTypeOf(await admin.getJob(db, { id: 1, tenant: "a" })).toEqualTypeOf(
    await admin.getJob(db, 1),
  );
  const plain = createAdmin({ queue: createQueue({ jobs: { a: defineJob({ payload }) } }) });
  // @ts-expect-error The queue has no tenants.
  await plain.getJob(db, { id: 1, tenant: "a" });
});

test("cancel takes withChildren, and only cancelMany answers busy", async () => {
  expectTypeOf(await admin.cancel(db, 1, { withChildren: true })).toEqualTypeOf<
    "cancelled" | "requested" | "ended" | "missing"
  >();
  const results = await admin.cancelMany(db, [1]);
  expectTypeOf<"busy">().toExtend<(typeof results)[number]["answer"]>();
  // @ts-expect-error
  await admin.cancel(db, 1, { children: true });
});

test("wrappers and mocks of an admin with tenants may take plain ids", () => {
  expectTypeOf<Parameters<typeof admin.getJob>[1]>().toEqualTypeOf<number>();
  const call = (method: "cancel" | "requeue" | "getJob") => admin[method](db, 1);
  expectTypeOf(call).returns.resolves.not.toBeAny();
  const callMany = (method: "cancelMany" | "requeueMany") => admin[method](db, [1]);
  expectTypeOf(callMany).returns.resolves.not.toBeAny();
  const wrapped: typeof admin = {
    ...admin,
    getJob: (tx, id: number) => admin.getJob(tx, id),
    cancel: (tx, job) => admin.cancel(tx, job),
  };
  assertType<QueueAdmin>({ ...wrapped });
});
