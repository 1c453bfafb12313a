import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  isQueueError,
  SnoozeJob,
} from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { defineHandlers, type HandlerFor } from "drizzle-queue/worker";
import { describe, expect, test, vi } from "vitest";
import { z } from "zod";

const jobs = defineJobs({
  report: defineJob({
    payload: z.object({
      reportId: z.string(),
      format: z.enum(["pdf", "csv"]).default("pdf"),
      at: z.codec(z.iso.datetime(), z.date(), {
        decode: (text) => new Date(text),
        encode: (date) => date.toISOString(),
      }),
    }),
    idempotencyKey: ({ reportId, format }) => [reportId, format],
    queue: "reports",
    priority: 3,
    maxAttempts: 4,
    backoff: { seconds: 1 },
    retryIf: (error) => !(error instanceof RangeError),
  }),
  email: defineJob({
    payload: z.object({ to: z.string() }),
    result: z.object({ messageId: z.string(), copies: z.number().default(1) }),
  }),
  tick: defineJob({ payload: z.void(), timeout: { milliseconds: 30 } }),
});
const queue = createQueue({ jobs });
const payload = { reportId: "r1", at: "2030-01-01T00:00:00.000Z" };

type Report = HandlerFor<typeof queue, "report", never>;
const runReport = (report: Report, attempt?: number) =>
  runHandler({ queue, name: "report", payload, attempt, handlers: { report } });
const runThrowing = (error: unknown, attempt?: number) =>
  runReport(() => {
    throw error;
  }, attempt);

describe("the handler context in runHandler", () => {
  test("contains the parsed payload and the settings from the job's definition", async () => {
    const received: unknown[] = [];
    const outcome = await runReport(({ payload, job, signal, commit }) => {
      received.push(payload, job, signal.aborted, typeof commit);
    });
    expect(outcome).toEqual({ kind: "done", result: null, isCommitted: false });
    expect(received).toEqual([
      { reportId: "r1", format: "pdf", at: new Date("2030-01-01") },
      {
        id: 1,
        name: "report",
        queue: "reports",
        priority: 3,
        attempt: 1,
        maxAttempts: 4,
        isLastAttempt: false,
        idempotencyKey: '["r1","pdf"]',
        createdAt: expect.any(Date),
      },
      false,
      "function",
    ]);
  });

  test("validates progress updates, and returns the last one", async () => {
    const outcome = await runReport(({ progress }) => {
      progress({ done: 1, of: 2 });
      progress({ done: 2, of: 2, note: "Printed" });
    });
    expect(outcome).toMatchObject({ kind: "done", progress: { done: 2, of: 2, note: "Printed" } });
    const invalid = await runReport(({ progress }) => progress({ done: -1 }));
    expect(invalid).toMatchObject({ kind: "retry", error: { code: "INVALID_OPTION" } });
  });

  test("applies the given enqueue options and attempt number", async () => {
    const received: unknown[] = [];
    await runHandler({
      queue,
      name: "report",
      payload,
      attempt: 2,
      options: { maxAttempts: 2, priority: 0, queue: "other", idempotencyKey: "mine" },
      handlers: { report: ({ job }) => void received.push(job) },
    });
    expect(received).toEqual([
      expect.objectContaining({
        attempt: 2,
        maxAttempts: 2,
        isLastAttempt: true,
        priority: 0,
        queue: "other",
        idempotencyKey: "mine",
      }),
    ]);
  });

  test("accepts the app's full handlers object", async () => {
    const handlers = defineHandlers(queue, {
      report: () => undefined,
      email: ({ payload }) => ({ messageId: payload.to }),
      tick: () => undefined,
    });
    const outcome = await runHandler({ queue, name: "email", payload: { to: "a@b" }, handlers });
    expect(outcome).toEqual({
      kind: "done",
      result: { messageId: "a@b", copies: 1 },
      isCommitted: false,
    });
  });
});

describe("runHandler outcomes", () => {
  test("an error is retried after the job's backoff", async () => {
    const error = new Error("no paper");
    expect(await runThrowing(error)).toEqual({ kind: "retry", error, delayMs: 1_000 });
  });

  test("fails the job on the last attempt's error, or if retryIf returns false", async () => {
    const error = new Error("no paper");
    expect(await runThrowing(error, 4)).toEqual({ kind: "fail", error });
    const range = new RangeError("too many pages");
    expect(await runThrowing(range)).toEqual({ kind: "fail", error: range });
  });

  test("returns 'fail' for FailJob and 'snooze' for SnoozeJob", async () => {
    const gone = new FailJob("gone");
    expect(await runThrowing(gone)).toEqual({ kind: "fail", error: gone });
    expect(await runThrowing(new SnoozeJob({ delay: { seconds: 5 } }), 4)).toEqual({
      kind: "snooze",
      delayMs: 5_000,
    });
  });

  test("retries if the handler throws a value that is not an Error", async () => {
    expect(await runThrowing("paper")).toEqual({ kind: "retry", error: "paper", delayMs: 1_000 });
    expect(await runThrowing(undefined)).toMatchObject({ kind: "retry", error: undefined });
  });

  test("retries if the result fails validation", async () => {
    const email = (() => ({ messageId: 5 })) as never;
    const outcome = await runHandler({
      queue,
      name: "email",
      payload: { to: "a" },
      handlers: { email },
    });
    expect(outcome).toMatchObject({ kind: "retry", error: { code: "RESULT_INVALID", jobId: 1 } });
  });
});

describe("aborts in runHandler", () => {
  const rejectOnAbort = (signal: AbortSignal): Promise<never> =>
    new Promise((_, reject) => {
      signal.addEventListener("abort", () => reject(new Error(String(signal.reason.code))));
    });

  test.each([
    ["JOB_CANCELLED", { kind: "cancel" }],
    ["LEASE_LOST", { kind: "lost" }],
    ["WORKER_STOPPING", { kind: "release" }],
    ["ATTEMPT_TIMED_OUT", { kind: "retry", delayMs: 1_000, error: { code: "ATTEMPT_TIMED_OUT" } }],
  ] as const)(
    "abort: %s becomes the signal's reason, and determines the outcome",
    async (abort, outcome) => {
      const reasons: unknown[] = [];
      const report: Report = async ({ signal }) => {
        await rejectOnAbort(signal).catch((error: Error) => {
          reasons.push(error.message);
          throw error;
        });
      };
      const actual = await runHandler({
        queue,
        name: "report",
        payload,
        abort,
        handlers: { report },
      });
      expect(actual).toMatchObject(outcome);
      expect(reasons).toEqual([abort]);
    },
  );

  test("aborts a running handler when the abort promise resolves", async () => {
    let begin = (): void => {};
    const begun = new Promise<void>((resolve) => {
      begin = resolve;
    });
    const steps: string[] = [];
    const outcome = await runHandler({
      queue,
      name: "report",
      payload,
      abort: begun.then(() => "JOB_CANCELLED"),
      handlers: {
        async report({ signal }) {
          steps.push(`aborted: ${signal.aborted}`);
          begin();
          await rejectOnAbort(signal).catch(() => steps.push("tidied up"));
        },
      },
    });
    // The handler returned normally, but only after the cancel, so the job is cancelled.
    expect(outcome).toEqual({ kind: "cancel" });
    expect(steps).toEqual(["aborted: false", "tidied up"]);
  });

  test("releases the job if the handler swallows WORKER_STOPPING", async () => {
    const outcome = await runHandler({
      queue,
      name: "report",
      payload,
      abort: "WORKER_STOPPING",
      handlers: {
        report: ({ signal }) => rejectOnAbort(signal).catch(() => undefined),
      },
    });
    expect(outcome).toMatchObject({ kind: "release" });
  });

  test("aborts the handler when the job's timeout expires", async () => {
    const outcome = await runHandler({
      queue,
      name: "tick",
      payload: undefined,
      handlers: { tick: ({ signal }) => rejectOnAbort(signal) },
    });
    expect(outcome).toMatchObject({ kind: "retry", error: { code: "ATTEMPT_TIMED_OUT" } });
  });

  test("fake timers can trigger the job's timeout", async () => {
    vi.useFakeTimers();
    try {
      const running = runReport(({ signal }) => rejectOnAbort(signal));
      await vi.advanceTimersByTimeAsync(900_000);
      expect(await running).toMatchObject({ kind: "retry", error: { code: "ATTEMPT_TIMED_OUT" } });
    } finally {
      vi.useRealTimers();
    }
  });

  test("throws if the handler ignores the abort signal for one second", async () => {
    const running = runHandler({
      queue,
      name: "report",
      payload,
      abort: "JOB_CANCELLED",
      handlers: { report: () => new Promise<void>(() => undefined) },
    });
    await expect(running).rejects.toThrow(
      'the handler of job "report" is still running 1000 ms after its signal was aborted (JOB_CANCELLED)',
    );
  });

  test("runHandler rejects with the same error if the promise passed as `abort` rejects", async () => {
    const running = runHandler({
      queue,
      name: "report",
      payload,
      abort: Promise.reject(new Error("the stub broke")),
      handlers: { report: ({ signal }) => rejectOnAbort(signal) },
    });
    await expect(running).rejects.toThrow("the stub broke");
  });
});

describe("commit with a fake database", () => {
  const createFakeDb = (log: string[]) =>
    ({
      async transaction(run: (tx: object) => Promise<unknown>) {
        log.push("begin");
        await run({ insert: (what: string) => log.push(what) });
        log.push("commit");
      },
    }) as never;

  test("passes the fake's transaction to the callback, and sends no extra SQL", async () => {
    const log: string[] = [];
    const outcome = await runHandler({
      queue,
      name: "email",
      payload: { to: "a" },
      db: createFakeDb(log),
      handlers: {
        email: ({ commit }) =>
          commit(async (tx: { insert(what: string): void }) => {
            tx.insert("a row");
            return { messageId: "m" };
          }),
      },
    });
    expect(outcome).toEqual({
      kind: "done",
      result: { messageId: "m", copies: 1 },
      isCommitted: true,
    });
    expect(log).toEqual(["begin", "a row", "commit"]);
  });

  test("retries the job if COMMIT fails", async () => {
    const error = new Error("connection lost");
    const db = {
      async transaction(run: (tx: object) => Promise<unknown>) {
        await run({});
        throw error;
      },
    } as never;
    const report: Report = ({ commit }) => commit(() => undefined);
    const outcome = await runHandler({ queue, name: "report", payload, db, handlers: { report } });
    expect(outcome).toEqual({ kind: "retry", error, delayMs: 1_000 });
  });

  test("runHandler throws if commit is called without db, even if the handler catches the error", async () => {
    const running = runReport(async ({ commit }) => {
      await commit(() => undefined).catch(() => undefined);
    });
    await expect(running).rejects.toThrow("db is required");
    await expect(running).rejects.toSatisfy((error) => isQueueError(error, "INVALID_OPTION"));
  });
});

describe("runHandler option validation", () => {
  const ran: string[] = [];
  const handlers = { report: () => void ran.push("report") };
  const valid = { queue, name: "report", payload, handlers } as const;
  const invalid: Readonly<Record<string, readonly [object, string, string]>> = {
    "an unknown option": [{ ...valid, jobName: "report" }, "INVALID_OPTION", "jobName"],
    "a missing queue": [{ ...valid, queue: undefined }, "INVALID_OPTION", "queue must be"],
    "an unknown job": [{ ...valid, name: "reprot" }, "UNKNOWN_JOB", "reprot"],
    "an invalid payload": [{ ...valid, payload: { reportId: 5 } }, "INVALID_PAYLOAD", "reportId"],
    "an invalid enqueue option": [
      { ...valid, options: { priority: 10 } },
      "INVALID_OPTION",
      "priority",
    ],
    "a missing handlers option": [
      { ...valid, handlers: undefined },
      "INVALID_OPTION",
      "handlers must be",
    ],
    "a job without a handler": [{ ...valid, handlers: {} }, "INVALID_OPTION", 'job "report"'],
    "an invalid db": [{ ...valid, db: {} }, "INVALID_OPTION", "db must be"],
    "attempt zero": [{ ...valid, attempt: 0 }, "INVALID_OPTION", "attempt must be"],
    "an attempt above maxAttempts": [{ ...valid, attempt: 5 }, "INVALID_OPTION", "attempt must be"],
    "an unknown abort code": [{ ...valid, abort: "NO" }, "INVALID_OPTION", "abort must be one of"],
  };

  test.each(Object.entries(invalid))(
    "rejects %s before running the handler",
    async (_, [options, code, message]) => {
      const running = runHandler(options as never);
      await expect(running).rejects.toMatchObject({ code });
      await expect(running).rejects.toThrow(message);
      expect(ran).toEqual([]);
    },
  );
});

test("runHandler rejects if its `abort` option resolves to an unknown abort code", async () => {
  const running = runHandler({
    queue,
    name: "report",
    payload,
    abort: Promise.resolve("NO" as never),
    handlers: { report: () => new Promise<void>(() => undefined) },
  });
  await expect(running).rejects.toThrow("abort must be one of");
});

test("runHandler leaves no unhandled rejection if the payload is invalid and `abort` also rejects", async () => {
  const unhandled = vi.fn<() => void>();
  process.on("unhandledRejection", unhandled);
  const running = runHandler({
    queue,
    name: "report",
    payload: { reportId: 5 } as never,
    abort: Promise.reject(new Error("the stub broke")),
    handlers: { report: () => undefined },
  });
  await expect(running).rejects.toMatchObject({ code: "INVALID_PAYLOAD" });
  await new Promise((resolve) => {
    setTimeout(resolve, 5);
  });
  process.off("unhandledRejection", unhandled);
  expect(unhandled).not.toHaveBeenCalled();
});
