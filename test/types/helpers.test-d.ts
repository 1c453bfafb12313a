import {
  createQueue,
  defineJob,
  defineJobs,
  type EnqueueOptions,
  type JobMap,
  type JobOptions,
  type JobSettings,
  type JobSpec,
  type PayloadInput,
  type PayloadOf,
  type PgTransaction,
  type Queue,
  type ResultOutput,
  type Schema,
  type UserScheduleOptions,
} from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import * as v from "valibot";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

const payload = z.object({ id: z.int(), tone: z.enum(["calm", "loud"]).default("calm") });
const result = z.object({ size: z.number() });
const jobs = defineJobs({
  report: defineJob({ payload, result }),
  mail: defineJob({ payload: z.object({ to: z.string() }) }),
});
const queue = createQueue({ jobs, messages: { paid: z.string() } });
type Jobs = typeof jobs;
declare const tx: PgTransaction;

test("a bulk enqueue can be generic over the job name", () => {
  const byPayloadOf = <N extends keyof Jobs>(name: N, all: PayloadOf<Jobs, N>[]) =>
    queue.enqueueMany(
      tx,
      all.map((each) => ({ name, payload: each })),
    );
  const byInput = <N extends keyof Jobs>(name: N, all: PayloadInput<Jobs[N]>[]) => {
    const items = all.map((each, at) => ({ name, payload: each, options: { idempotencyKey: at } }));
    return queue.enqueueMany(tx, items);
  };
  const byZod = <N extends keyof Jobs>(name: N, all: z.input<Jobs[N]["payload"]>[]) =>
    queue.enqueueMany(
      tx,
      all.map((each) => ({ name, payload: each })),
    );
  const byQueue = <M extends JobMap, N extends keyof M & string>(
    of: Queue<M>,
    name: N,
    all: PayloadOf<M, N>[],
  ) =>
    of.enqueueMany(
      tx,
      all.map((each) => ({ name, payload: each })),
    );

  void byPayloadOf("report", [{ id: 1 }]);
  void byInput("report", [{ id: 1 }]);
  void byZod("report", [{ id: 1 }]);
  void byQueue(queue, "report", [{ id: 1 }]);
  // @ts-expect-error The payload belongs to another job.
  void byPayloadOf("mail", [{ id: 1 }]);
});

test("enqueueMany ties each name to its payload", () => {
  const mail = { name: "mail", payload: { to: "ada" } } as const;
  void queue.enqueueMany(tx, [mail, { name: "report", payload: { id: 1, tone: "loud" } }]);
  // @ts-expect-error The payload belongs to the other item's job.
  void queue.enqueueMany(tx, [mail, { ...mail, name: "report" }]);
  // @ts-expect-error The payload fits only one of the names.
  void ((name: keyof Jobs) => queue.enqueueMany(tx, [{ ...mail, name }]));
  // @ts-expect-error The payload fits only one of the names.
  void (<N extends keyof Jobs>(name: N) => queue.enqueueMany(tx, [{ ...mail, name }]));
});

const defaults = { queue: "mail", maxAttempts: 3, timeout: { minutes: 1 } };

test("defaults can be spread into a definition", () => {
  const settings: JobSettings = defaults;
  const spread = defineJobs({
    inferred: defineJob({ ...defaults, payload, result, idempotencyKey: ({ id }) => id }),
    annotated: defineJob({ ...settings, payload, result, orderingKey: ({ id }) => id }),
  });
  expectTypeOf(spread.inferred).toEqualTypeOf(jobs.report);
  expectTypeOf(spread.annotated).toEqualTypeOf(jobs.report);
});

test("a wrapper around defineJob infers payload, key function and result", () => {
  const define = <S extends Schema, R extends Schema | undefined = undefined>(
    options: JobOptions<S, R>,
  ) => defineJob({ ...defaults, ...options });
  const app = createQueue({
    jobs: defineJobs({
      sized: define({ payload, result, idempotencyKey: ({ id }) => id }),
      plain: define({ payload: v.object({ to: v.string() }), orderingKey: ({ to }) => to }),
    }),
  });
  expectTypeOf<PayloadInput<typeof app.jobs.sized>>().toEqualTypeOf<z.input<typeof payload>>();
  expectTypeOf<PayloadInput<typeof app.jobs.plain>>().toEqualTypeOf<{ to: string }>();
  expectTypeOf<ResultOutput<typeof app.jobs.sized>>().toEqualTypeOf<{ size: number }>();
  expectTypeOf<ResultOutput<typeof app.jobs.plain>>().toEqualTypeOf<null>();
  defineHandlers(app, { sized: ({ payload: { id } }) => ({ size: id }), plain() {} });
  // @ts-expect-error The payload has no such field.
  define({ payload, idempotencyKey: ({ to }) => to });
  // @ts-expect-error The payload is not JSON.
  define({ payload: z.date() });
});

test("a wrapper can take a JobSpec, or the schemas themselves", () => {
  const bySpec = <S extends z.ZodType, R extends z.ZodType | undefined = undefined>(
    spec: JobSpec<S, R>,
  ) => defineJob({ ...defaults, ...spec });
  const noResult = <S extends z.ZodType>(spec: JobOptions<S>) =>
    defineJob({ ...defaults, ...spec });
  const bySchema = <S extends z.ZodType>(schema: S, key: (of: z.output<S>) => number) =>
    defineJob({ ...defaults, payload: schema, idempotencyKey: key });
  const withRest = <S extends z.ZodType>(schema: S, rest?: Omit<JobOptions<S>, "payload">) =>
    defineJob({ ...defaults, ...rest, payload: schema });
  const byBoth = <S extends z.ZodType<{ id: number }>, R extends z.ZodType>(input: S, output: R) =>
    defineJob({ ...defaults, payload: input, result: output, orderingKey: ({ id }) => id });
  const byType = <P>() => defineJob({ ...defaults, payload: z.custom<P>() });
  const all = defineJobs({
    a: bySpec({ payload, result, idempotencyKey: ({ tone }) => tone }),
    b: byBoth(payload, result),
    c: bySpec({ payload }),
    d: noResult({ payload }),
    e: bySchema(payload, ({ id }) => id),
    f: withRest(payload, { idempotencyKey: ({ id }) => id }),
    g: byType<z.input<typeof payload>>(),
  });
  type All = typeof all;
  expectTypeOf<PayloadInput<All[keyof All]>>().toEqualTypeOf<z.input<typeof payload>>();
  expectTypeOf<ResultOutput<All["a" | "b"]>>().toEqualTypeOf<{ size: number }>();
  expectTypeOf<ResultOutput<All["c" | "d" | "e" | "f" | "g"]>>().toEqualTypeOf<null>();
});

test("annotated options take an integer key", () => {
  expectTypeOf<{ idempotencyKey: number }>().toExtend<EnqueueOptions>();
  expectTypeOf<{ key: bigint; cron: string }>().toExtend<UserScheduleOptions>();
});
