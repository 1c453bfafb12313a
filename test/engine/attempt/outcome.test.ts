import { describe, expect, test } from "vitest";
import { z } from "zod";
import { sanitizeError } from "../../../src/base/sanitize-error.js";
import { SnoozeJob } from "../../../src/base/snooze-job.js";
import { markFromOwnServer, markIfLostStatement } from "../../../src/db/errors/sql-errors.js";
import { defineJob } from "../../../src/define/define-job.js";
import { classifyError, formatErrorSummary } from "../../../src/engine/attempt/outcome.js";
import { attemptError, LeasedJob } from "../../../src/engine/lease/leased-job.js";
import { AttemptError, type AttemptErrorCode, FailJob } from "../../../src/errors.js";
import { claimedJob } from "../../support/claims.js";
import { codedError, errorWith, leaseJob } from "./attempt-fixture.js";

const retryIfCalls: unknown[][] = [];
const definition = defineJob({
  payload: z.object({}),
  backoff: { milliseconds: 700 },
  retryIf(error, attempt) {
    retryIfCalls.push([error, attempt]);
    if (error instanceof SyntaxError) throw new Error("cannot tell");
    return !(error instanceof RangeError);
  },
});

/** Creates job 4, by default in the second of its three attempts. */
const createLeasedJob = (attempts = 2): LeasedJob =>
  new LeasedJob(claimedJob({ id: 4, attempts, maxAttempts: 3 }), definition, 0);

const boom = new Error("boom");

describe("handler errors", () => {
  test("a lost prepared statement uses no attempt, and its repeats slow down", () => {
    const error = Object.assign(new Error("lost"), { code: "26000", severity: "ERROR" });
    markIfLostStatement(error);
    const outcomes = [1, 11, 500].map((leaseVersion) =>
      classifyError(error, new LeasedJob(claimedJob({ id: 4, leaseVersion }), definition, 0)),
    );
    expect(outcomes).toMatchObject(
      [0, 1_000, 10_000].map((delayMs) => ({ kind: "retry", delayMs, isUncounted: true })),
    );
  });

  test("retries after the backoff, and passes the error and attempt to retryIf", () => {
    retryIfCalls.length = 0;
    expect(classifyError(boom, createLeasedJob())).toEqual({
      kind: "retry",
      error: boom,
      delayMs: 700,
    });
    expect(retryIfCalls).toEqual([[boom, { attempt: 2, maxAttempts: 3 }]]);
  });

  test("fails the job on its last attempt without calling retryIf", () => {
    retryIfCalls.length = 0;
    expect(classifyError(boom, createLeasedJob(3))).toEqual({ kind: "fail", error: boom });
    expect(retryIfCalls).toEqual([]);
  });

  test("fails the job if retryIf returns false", () => {
    const error = new RangeError("hopeless");
    expect(classifyError(error, createLeasedJob())).toEqual({ kind: "fail", error });
  });

  test("retries the job if retryIf throws", () => {
    const error = new SyntaxError("odd");
    expect(classifyError(error, createLeasedJob())).toEqual({ kind: "retry", error, delayMs: 700 });
  });

  test.each([undefined, null, "text", 0, { code: "FailJob" }])(
    "retries the job if the handler throws %j",
    (thrown) => {
      expect(classifyError(thrown, createLeasedJob())).toEqual({
        kind: "retry",
        error: thrown,
        delayMs: 700,
      });
    },
  );
});

describe("FailJob and SnoozeJob", () => {
  test("FailJob fails the job even if attempts remain", () => {
    const thrownError = new FailJob("gone");
    expect(classifyError(thrownError, createLeasedJob(1))).toEqual({
      kind: "fail",
      error: thrownError,
    });
  });

  test("SnoozeJob snoozes the job even on its last attempt", () => {
    const thrownError = new SnoozeJob({ delay: { milliseconds: 90 } });
    expect(classifyError(thrownError, createLeasedJob(3))).toEqual({ kind: "snooze", delayMs: 90 });
  });
});

describe("AttemptError codes", () => {
  const outcomesByCode: Record<AttemptErrorCode, object> = {
    LEASE_LOST: { kind: "lost" },
    WORKER_STOPPING: { kind: "release" },
    JOB_CANCELLED: { kind: "cancel" },
    ALREADY_PROCESSED: { kind: "done", result: null, by: "already_processed" },
    STORED_PAYLOAD_INVALID: { kind: "release", error: true },
    ATTEMPT_TIMED_OUT: { kind: "retry", delayMs: 700, error: true },
    RESULT_INVALID: { kind: "retry", delayMs: 700, error: true },
    RUN_ENDED: { kind: "retry", delayMs: 700, error: true },
    COMMITTED_TWICE: { kind: "retry", delayMs: 700, error: true },
    FINISH_DEADLINE_MISSED: { kind: "fail", error: true },
    START_DEADLINE_MISSED: { kind: "retry", delayMs: 700, error: true },
  };
  const codes = Object.keys(outcomesByCode) as AttemptErrorCode[];

  /** Returns the expected outcome for `code`, including `error` if that outcome stores an error. */
  const expected = (code: AttemptErrorCode, error: unknown) => {
    const outcome = outcomesByCode[code];
    return "error" in outcome ? { ...outcome, error } : outcome;
  };

  test.each(codes)("%s determines the outcome when the handler throws it", (code) => {
    const job = createLeasedJob();
    const reason = attemptError(job, code, "it ended.");
    expect(classifyError(reason, job)).toEqual(expected(code, reason));
  });

  test.each(codes)(
    "the abort reason %s takes precedence over whatever the handler throws",
    (code) => {
      const job = createLeasedJob();
      job.abort(code, "it ended.");
      for (const thrown of [
        boom,
        new FailJob(),
        new SnoozeJob({ delay: { milliseconds: 1 } }),
        undefined,
      ])
        expect(classifyError(thrown, job)).toEqual(expected(code, job.abortReason));
    },
  );

  test("ATTEMPT_TIMED_OUT fails the job on its last attempt", () => {
    const job = createLeasedJob(3);
    job.abort("ATTEMPT_TIMED_OUT", "it ended.");
    expect(classifyError(boom, job)).toEqual({ kind: "fail", error: job.abortReason });
  });

  test.each([
    ["another job", { jobId: 5, jobName: "report", attempt: 2 }],
    ["an earlier attempt", { jobId: 4, jobName: "report", attempt: 1 }],
  ])("treats an AttemptError from %s as an ordinary error", (_, origin) => {
    const foreign = new AttemptError("LEASE_LOST", origin, "its lease was lost.");
    expect(classifyError(foreign, createLeasedJob())).toEqual({
      kind: "retry",
      error: foreign,
      delayMs: 700,
    });
  });
});

test("a successful commit takes precedence over any error or abort", () => {
  const job = createLeasedJob();
  job.abort("LEASE_LOST", "its lease was lost.");
  job.recordCommit("committed");
  for (const thrown of [boom, new FailJob(), job.abortReason])
    expect(classifyError(thrown, job)).toEqual({ kind: "committed" });
});

test.for([
  ["53100", 2, { kind: "retry", delayMs: 4_000, isUncounted: true }],
  ["53100", 99, { kind: "retry", delayMs: 300_000, isUncounted: true }],
  ["SEQUENCE_BEHIND", 3, { kind: "retry", delayMs: 8_000, isUncounted: true }],
  ["53300", 10, { kind: "retry", delayMs: 300_000, isUncounted: true }],
  ["53300", 11, { kind: "fail" }],
] as const)("%s in claim %i of a last attempt ends as %j", ([code, leaseVersion, expected]) => {
  const error = codedError(code);
  const job = leaseJob({ leaseVersion, maxAttempts: 1 });
  markFromOwnServer(error);
  expect(classifyError(error, job)).toEqual({ ...expected, error });
  job.markHandlerCalled();
  expect(classifyError(error, job)).toEqual({ kind: "fail", error });
});

test("a lost lease uses an attempt after two expired leases, unless the worker gave it up", () => {
  const [lost, givenUp] = [leaseJob({ expiredLeases: 2 }), leaseJob({ expiredLeases: 2 })];
  lost.loseLease();
  givenUp.giveUpLease(boom);
  expect([lost, givenUp].map((job) => classifyError(boom, job).kind)).toEqual(["retry", "release"]);
});

test("FailJob uses no attempt if another job of the batch may have caused it", () => {
  const job = createLeasedJob(3);
  job.attributeErrorsTo([job, leaseJob()]);
  expect(classifyError(new FailJob(), job)).toMatchObject({ kind: "retry", isUncounted: true });
});

test.for([
  ["queue", { kind: "snooze", throttle: "queue" }],
  ["limitKey", { kind: "retry", error: errorWith("but has no limitKey") }],
] as const)("a job without a limit key snoozes with throttle: %s", ([throttle, expected]) => {
  expect(
    classifyError(new SnoozeJob({ delay: { milliseconds: 1 }, throttle }), leaseJob()),
  ).toMatchObject(expected);
});

const cause = new Error("b");
const child = Object.assign(new Error("", { cause }), { name: "JobFailedError" });
test.for<[string, Error, string, string?]>([
  ["has only first lines", new Error("a\nz", { cause }), "Error: a, caused by Error: b"],
  ["omits the cause of a FailJob", new FailJob("gone", { cause }), "FailJob: gone"],
  ["keeps it if there is no message", new FailJob("", { cause }), "FailJob, caused by Error: b"],
  ["omits a child's error", new Error("a", { cause: child }), "Error: a, caused by JobFailedError"],
  ["omits a repeated message", new Error("b", { cause }), "Error: b"],
  ["names a step once", new Error('Step "a" failed'), 'Error: Step "a" failed', "a"],
  ["keeps room for it", new Error("x".repeat(600)), `Error: ${"x".repeat(479)} (in step "a")`, "a"],
])("the summary of an error %s", ([, error, expected, step]) => {
  expect(formatErrorSummary(sanitizeError(error), step)).toBe(expected);
});
