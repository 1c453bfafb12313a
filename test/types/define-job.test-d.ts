import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import {
  createQueue,
  defineJob,
  type FollowUpOptions,
  failedJob,
  type JobDefinition,
  type JobOptions,
  type ResultInput,
  type Schema,
} from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.string();
const result = z.number();
const whenFailed = { job: "f" } as const;
type Payload = typeof payload;
type Result = typeof result;
type Job<
  R extends Schema | undefined,
  F extends string | undefined = undefined,
  C extends string | undefined = undefined,
  O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
> = JobDefinition<Payload, R, F, C, O, T, W>;

declare const looseSchema: { "~standard": ReturnType<typeof JSON.parse> };

test("a loosely typed result schema keeps its type", () => {
  expectTypeOf(defineJob({ payload, result: looseSchema }).result).toEqualTypeOf(looseSchema);
});

declare const db: NodePgDatabase;
declare const withoutResult: { queue: string; result?: never };

test("a job has no result if its options rule one out", () => {
  const mail = defineJob({ ...withoutResult, payload });
  expectTypeOf(mail).toEqualTypeOf<Job<undefined>>();
  const queue = createQueue({ jobs: { mail: defineJob({ ...withoutResult, payload }) } });
  const handlers = defineHandlers(queue, db, { mail: async () => {} });
  expectTypeOf(handlers).toHaveProperty("mail");
  expectTypeOf<ResultInput<typeof queue.jobs.mail>>().toBeVoid();
});

const upper = <R extends z.ZodType<string, string>>(value: ResultInput<Job<R>>) =>
  value.toUpperCase();

test("a generic result has the type of its constraint", () => {
  expectTypeOf(upper).returns.toBeString();
});

declare const anyName: FollowUpOptions;
declare const eitherName: { job: "f" } | { job: "g" };

test("the name in the object form of whenFailed may be a string, a union or generic", () => {
  const define = <S extends Schema, F extends string>(options: JobOptions<S>, job: F) =>
    defineJob({ ...options, whenFailed: { job } });
  const jobs = {
    wide: defineJob({ payload, whenFailed: anyName }),
    union: defineJob({ payload, whenFailed: eitherName }),
    generic: define({ payload }, "f"),
  };
  expectTypeOf(jobs.wide.whenFailed).toEqualTypeOf<string>();
  expectTypeOf(jobs.union.whenFailed).toEqualTypeOf<"f" | "g">();
  expectTypeOf(jobs.generic.whenFailed).toEqualTypeOf<"f">();
});

test("a definition inside createQueue has a result only if it declares one", () => {
  const { jobs } = createQueue({
    jobs: {
      report: defineJob({ payload, result, whenFailed }),
      f: defineJob({ payload: failedJob(payload) }),
    },
  });
  expectTypeOf(jobs.report.result).toEqualTypeOf<Result>();
  expectTypeOf(jobs.f.result).toEqualTypeOf<undefined>();
});
