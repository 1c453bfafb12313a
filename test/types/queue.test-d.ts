import { sql } from "drizzle-orm";
import type { NeonHttpDatabase } from "drizzle-orm/neon-http";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { bigint, pgTable, text } from "drizzle-orm/pg-core";
import {
  type AttemptError,
  createQueue,
  defineJob,
  defineJobs,
  type Enqueued,
  type EnqueueItem,
  type EnqueueOptions,
  type ExponentialBackoff,
  type FailedJob,
  failedJob,
  isAttemptError,
  isQueueError,
  type JobError,
  type JobSettings,
  type JobState,
  type PayloadInput,
  type PayloadOf,
  type PayloadOutput,
  type PgExecutor,
  type QueueError,
  type QueueOptions,
  type RequireTx,
  type ResultInput,
  type ResultOutput,
  type Sent,
  type TxOf,
} from "drizzle-queue";
import type {
  BatchHandlerFor,
  HandlerFor,
  Retention,
  Worker,
  WorkerOptions,
  WorkerSettings,
} from "drizzle-queue/worker";
import { expectTypeOf, test } from "vitest";
import { z } from "zod";

// Code that must not compile is tested in test/compile-errors.

const jobs = defineJobs({
  report: defineJob({
    payload: z.object({
      id: z.string(),
      pages: z.number().default(10),
      at: z.iso.datetime().transform((text) => new Date(text)),
    }),
    idempotencyKey: (payload) => {
      expectTypeOf(payload).toEqualTypeOf<{ id: string; pages: number; at: Date }>();
      return [payload.id, payload.pages];
    },
  }),
  email: defineJob({
    payload: z.string(),
    result: z.object({ at: z.string().transform((text) => new Date(text)) }),
  }),
});
const queue = createQueue({ jobs });
type Jobs = typeof jobs;
type Db = NodePgDatabase;

test("PayloadInput and PayloadOutput are the schema's input and output types", () => {
  expectTypeOf<PayloadInput<Jobs["report"]>>().toEqualTypeOf<{
    id: string;
    at: string;
    pages?: number | undefined;
  }>();
  expectTypeOf<PayloadOutput<Jobs["report"]>>().toEqualTypeOf<{
    id: string;
    pages: number;
    at: Date;
  }>();
});

test("waitForJob types the result as the schema's output", () => {
  const wait = async (db: Db) => queue.waitForJob(db, { id: 1, name: "email" });
  type End = Awaited<ReturnType<typeof wait>>;
  expectTypeOf<Extract<End, { status: "done" }>["result"]>().toEqualTypeOf<{ at: Date }>();
  expectTypeOf<Exclude<End, { status: "done" }>>().toEqualTypeOf<
    | {
        readonly status: "failed" | "cancelled";
        readonly id: number;
        readonly error: string | null;
        readonly code?: string;
        readonly cause?: JobError;
      }
    | undefined
  >();
});

test("ResultInput and ResultOutput follow the result schema, and are void and null without one", () => {
  expectTypeOf<ResultInput<Jobs["email"]>>().toEqualTypeOf<{ at: string }>();
  expectTypeOf<ResultOutput<Jobs["email"]>>().toEqualTypeOf<{ at: Date }>();
  expectTypeOf<ResultInput<Jobs["report"]>>().toEqualTypeOf<void>();
  expectTypeOf<ResultOutput<Jobs["report"]>>().toEqualTypeOf<null>();
});

test("TxOf is the database's transaction type", () => {
  expectTypeOf<TxOf<Db>>().toEqualTypeOf<Parameters<Parameters<Db["transaction"]>[0]>[0]>();
});

test("the return type of enqueue keeps the job name", () => {
  const enqueueReport = (tx: TxOf<Db>) => queue.enqueue(tx, "report", { id: "a", at: "" });
  expectTypeOf(enqueueReport).returns.resolves.toEqualTypeOf<Enqueued<"report">>();
});

test("a handler receives the parsed payload and the app's own transaction", () => {
  type Context = Parameters<HandlerFor<typeof queue, "report", Db>>[0];
  expectTypeOf<Context["payload"]>().toEqualTypeOf<PayloadOutput<Jobs["report"]>>();
  expectTypeOf<Context["job"]["name"]>().toEqualTypeOf<"report">();
  expectTypeOf<Parameters<Parameters<Context["commit"]>[0]>[0]>().toEqualTypeOf<TxOf<Db>>();
});

test("a batch handler receives jobs with parsed payloads, and returns a result for each", () => {
  type Context = Parameters<BatchHandlerFor<typeof queue, "report", Db>["run"]>[0];
  expectTypeOf<Context["jobs"][number]["payload"]>().toEqualTypeOf<PayloadOutput<Jobs["report"]>>();
  type Effect = Parameters<Context["commit"]>[0];
  expectTypeOf<Parameters<Effect>>().toEqualTypeOf<[tx: TxOf<Db>, held: Context["jobs"]]>();
  type Email = BatchHandlerFor<typeof queue, "email", Db>;
  expectTypeOf<{ at: string }[]>().toExtend<ReturnType<Email["run"]>>();
  expectTypeOf<{ at: number }[]>().not.toExtend<ReturnType<Email["run"]>>();
});

/** `T` with every optional property set to `undefined`. */
type WithUndefined<T> = {
  [K in keyof T]-?: Record<never, never> extends Pick<T, K> ? undefined : T[K];
};

test("optional options accept undefined under exactOptionalPropertyTypes", () => {
  expectTypeOf<WithUndefined<EnqueueOptions>>().toExtend<EnqueueOptions>();
  expectTypeOf<WithUndefined<EnqueueItem<Jobs>>>().toExtend<EnqueueItem<Jobs>>();
  expectTypeOf<WithUndefined<JobSettings>>().toExtend<JobSettings>();
  expectTypeOf<WithUndefined<ExponentialBackoff>>().toExtend<ExponentialBackoff>();
  expectTypeOf<WithUndefined<QueueOptions<Jobs>>>().toExtend<QueueOptions<Jobs>>();
  expectTypeOf<WithUndefined<WorkerSettings>>().toExtend<WorkerSettings>();
  expectTypeOf<WithUndefined<Retention>>().toExtend<Retention>();
  type Options = WorkerOptions<Jobs, Db, "report">;
  expectTypeOf<WithUndefined<Options>>().toExtend<Options>();
  type Stop = NonNullable<Parameters<Worker["stop"]>[0]>;
  expectTypeOf<WithUndefined<Stop>>().toExtend<Stop>();
});

test("a job definition's settings are typed with defaults applied", () => {
  expectTypeOf<Jobs["report"]["queue"]>().toEqualTypeOf<string>();
  expectTypeOf<Jobs["report"]["timeoutMs"]>().toEqualTypeOf<number | null>();
});

test("defineJob accepts undefined for a key function or result schema", () => {
  const definition = defineJob({
    payload: z.object({ id: z.string() }),
    idempotencyKey: undefined,
    result: undefined,
    backoff: undefined,
  });
  expectTypeOf<ResultInput<typeof definition>>().toEqualTypeOf<void>();
});

test("a follow-up's payload includes the failed job's typed payload, or null", () => {
  const charge = z.object({ orderId: z.string(), cents: z.number().default(1) });
  const followed = defineJobs({
    charge: defineJob({ payload: charge, whenFailed: "chargeFailed" }),
    chargeFailed: defineJob({
      payload: failedJob(charge),
      idempotencyKey: ({ payload }) => payload?.orderId ?? null,
    }),
  });
  type Payload = PayloadOutput<(typeof followed)["chargeFailed"]>;
  expectTypeOf<Payload["payload"]>().toEqualTypeOf<{ orderId: string; cents: number } | null>();
  expectTypeOf<Payload["error"]["code"]>().toEqualTypeOf<string | null>();
  expectTypeOf<PayloadInput<(typeof followed)["chargeFailed"]>>().toEqualTypeOf<FailedJob>();
});

test("isQueueError and isAttemptError narrow by code, without narrowing the else branch", () => {
  const told = (error: QueueError | AttemptError): string => {
    if (isQueueError(error, "IDEMPOTENCY_CONFLICT")) {
      expectTypeOf(error.code).toEqualTypeOf<"IDEMPOTENCY_CONFLICT">();
    } else if (isAttemptError(error, "LEASE_LOST")) {
      expectTypeOf(error.code).toEqualTypeOf<"LEASE_LOST">();
    } else {
      expectTypeOf(error).toEqualTypeOf<QueueError | AttemptError>();
    }
    return isQueueError(error) ? error.code : error.jobName;
  };
  expectTypeOf(told).returns.toBeString();
});

declare const database: NodePgDatabase;

test("statusOf takes a numeric column or SQL, and selects a nullable status", async () => {
  const reports = pgTable("reports", { id: text(), jobId: bigint({ mode: "number" }) });
  const status = queue.statusOf(reports.jobId);
  const rows = await database.select({ status, named: status.as("named") }).from(reports);
  expectTypeOf(rows).toEqualTypeOf<{ status: JobState | null; named: JobState | null }[]>();
  queue.statusOf(sql`1`);
  queue.statusOf(sql<number>`1`.as("job"));
  // @ts-expect-error A job's id is a number.
  queue.statusOf(reports.id);
  // @ts-expect-error A plain id is for admin.getJob.
  queue.statusOf(42);
});

test("sendNow takes a database, and schedules take only that of neon-http", () => {
  const jobs = { ping: defineJob({ payload: z.null() }) };
  const app = createQueue({ jobs, messages: { paid: z.int() } });
  const http = database as unknown as NeonHttpDatabase;
  expectTypeOf(app.sendNow(database, "paid", "a", 1)).resolves.toEqualTypeOf<Sent>();
  void app.sendNow(http, "paid", "a", 1);
  // @ts-expect-error The value must match the message's schema.
  void app.sendNow(database, "paid", "a", "1");
  // @ts-expect-error send needs a transaction.
  void app.send(http, "paid", "a", 1);
  void app.schedule(http, "ping", null, { key: "a", cron: "0 8 * * *" });
  // @ts-expect-error This database has transactions.
  void app.schedule(database, "ping", null, { key: "a", cron: "0 8 * * *" });
});

test("PayloadOf and RequireTx let an app type its own enqueue wrapper", () => {
  type EnqueueOfJobs = <T extends PgExecutor, N extends keyof Jobs>(
    tx: T & RequireTx<T>,
    name: N,
    payload: PayloadOf<Jobs, N>,
    options?: EnqueueOptions,
  ) => Promise<Enqueued<N>>;
  expectTypeOf(queue.enqueue).toExtend<EnqueueOfJobs>();
});
