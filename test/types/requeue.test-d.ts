import {
  createQueue,
  defineJob,
  defineJobs,
  failedJob,
  type JobDefinition,
  type JobSpec,
} from "drizzle-queue";
import { type Admin, type ById, createAdmin } from "drizzle-queue/admin";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.object({ order: z.string() });

test("the object form of whenFailed infers the same definition as a name", () => {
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
  type Sources =
    | JobDefinition
    | JobSpec<typeof payload, undefined>
    | Parameters<typeof defineJob>[0]
    | Parameters<typeof defineJob<typeof payload>>[0];
  expectTypeOf<Sources["whenFailed"]>().toEqualTypeOf<string | undefined>();
});

test("only the admin of a queue with tenants takes { id, tenant }", () => {
  const jobs = { a: defineJob({ payload, tags: ({ order }) => ({ tenant: order }) }) };
  const admin = createAdmin({ queue: createQueue({ jobs }) });
  expectTypeOf(admin.getJob).parameter(1).toEqualTypeOf<number | ById>();
  expectTypeOf(admin).toExtend<Admin>();
  expectTypeOf<Admin["getJob"]>().parameter(1).toEqualTypeOf<number>();
});
