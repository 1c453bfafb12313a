import { Console } from "node:console";
import { Writable } from "node:stream";
import { format } from "node:util";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type Listeners } from "drizzle-queue";
import { createWorker, logEvents, type WorkerOptions } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const jobs = {
  report: defineJob({ payload: z.string(), maxAttempts: 2, backoff: { seconds: 0 } }),
};
const queue = createQueue({ jobs });
const attempt = { jobId: 7, jobName: "report", queue: "default", attempt: 1, leaseVersion: 1 };

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  vi.restoreAllMocks();
  await fixture.clear();
});
afterAll(() => fixture.close());

/** Runs one job until it ends, and returns the lines printed so far, with its id as `#ID`. */
async function run(
  report: WorkerOptions<typeof jobs, Fixture["db"], "report">["handlers"]["report"],
  end: "job.done" | "job.failed" = "job.done",
  others: Listeners = [],
): Promise<string[]> {
  let text = "";
  const stream = new Writable({
    write(chunk, _, done) {
      text += String(chunk);
      done();
    },
  });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    handlers: { report },
    instrumentation: [others, logEvents(new Console(stream)), fixture.spy.listener].flat(),
  });
  const { id } = await queue.enqueueNow(fixture.db, "report", "s3cret");
  await worker.start();
  await fixture.spy.next(end);
  return text.replaceAll(` #${id} `, " #ID ").trimEnd().split("\n");
}

const handlerLines = (lines: string[]) => lines.filter((line) => line.startsWith("job.log"));
const mockMethod = () => vi.fn<(...args: unknown[]) => void>();
const mockLogger = () => ({
  debug: mockMethod(),
  info: mockMethod(),
  warn: mockMethod(),
  error: mockMethod(),
});

test("startup and a job that logs and commits take at most five lines", async () => {
  const lines = await run(async ({ log, commit }) => {
    log.info("rendered", { pages: 3, title: "Q1 sales" });
    await commit(async () => undefined);
  });
  expect(lines.length).toBeLessThanOrEqual(5);
  expect(lines.filter((line) => line.startsWith("job."))).toEqual([
    'job.log report #ID info: rendered pages=3 title="Q1 sales"',
    expect.stringMatching(/^job\.done report #ID attempt=1 .*durationMs=\d+( |$)/),
  ]);
});

test("prints stack traces and causes, without query parameters", async () => {
  const lines = await run(async ({ payload, log }) => {
    await fixture.db.execute(sql`select ${payload} from missing`).catch((cause: unknown) => {
      log.error("query failed", cause);
      throw new Error("no report\njob.done", { cause });
    });
  }, "job.failed");
  const text = lines.join("\n");
  expect(text).toMatch(/^job\.failed .* Error: no report\n +job\.done\n +at .*log-events\.test/m);
  expect(text).toMatch(/^ +Caused by .*"missing" does not exist\n +at /m);
  expect(text).not.toContain("s3cret");
  expect(handlerLines(lines)).toHaveLength(2);
});

test("escapes control characters, and accepts circular and huge fields", async () => {
  const lines = await run(({ log }) => {
    log.debug("%s %% a\nb \u001B[2J\u009B", { "k\r": "\u202E" });
    const circular: object[] = [];
    circular.push(circular);
    log.info("circular", { circular });
    log.info("huge", { text: "x".repeat(100_000) });
  });
  const [escaped, circular, huge] = handlerLines(lines);
  expect(escaped).toBe("job.log report #ID debug: %s %% a\\nb \\u001b[2J\\u009b k\\r=\\u202e");
  expect(circular).toContain("Not serializable");
  expect(huge?.length).toBeLessThan(4_100);
});

test("a resumed function does not print replayed lines", async () => {
  const lines = await run(async ({ job, log, step }) => {
    log.info("before");
    await step("load", () => log.info("inside"));
    if (job.attempt === 1) throw new Error("down");
    log.info("after");
  });
  expect(fixture.spy.all("job.started").length).toBeGreaterThan(1);
  expect(handlerLines(lines)).toEqual([
    "job.log report #ID info: before",
    "job.log report #ID step=load info: inside",
    "job.log report #ID info: after",
  ]);
});

test("prints a retry's lines although the stored log is unavailable", async () => {
  await fixture.rows("alter table queue_output rename to hidden");
  try {
    const lines = await run(({ log }) => {
      log.info("trying");
      throw new Error("down");
    }, "job.failed");
    expect(handlerLines(lines)).toHaveLength(2);
  } finally {
    await fixture.rows("alter table hidden rename to queue_output");
  }
});

test("structured loggers receive a line synchronously, even if another logger throws", async () => {
  vi.spyOn(console, "warn").mockReturnValue();
  const [broken, plain, pino] = [mockLogger(), mockLogger(), mockLogger()];
  broken.warn.mockImplementation(() => {
    throw new Error("EPIPE");
  });
  const listeners = [broken, plain, { ...pino, bindings: () => ({}) }].map(logEvents);
  let calls: unknown;
  await run(
    ({ log }) => {
      log.warn("slow", { pages: 3 });
      calls = [plain.warn.mock.lastCall, pino.warn.mock.lastCall];
    },
    "job.done",
    listeners,
  );
  const fields = { ...attempt, jobId: expect.any(Number), pages: 3 };
  expect(calls).toEqual([
    ["job.log", { ...fields, message: "slow" }],
    [{ ...fields, event: "job.log" }, "slow"],
  ]);
});

test("a handler's fields neither replace nor lose to those of the job and the logger", () => {
  const [plain, pino] = [mockLogger(), mockLogger()];
  const fields = { level: "gold", time: 12, msg: "a", message: "b", event: "signup", attempt: 9 };
  for (const logger of [plain, { ...pino, bindings: () => ({}) }])
    logEvents(logger).handlerLog?.({ ...attempt, level: "info", message: "hi", fields });
  const both = { ...attempt, field_level: "gold", field_attempt: 9 };
  const renamed = { field_time: 12, field_msg: "a", field_event: "signup" };
  expect(pino.info.mock.calls).toEqual([
    [{ ...both, ...renamed, message: "b", event: "job.log" }, "hi"],
  ]);
  expect(plain.info.mock.calls).toEqual([
    [
      "job.log",
      { ...both, time: 12, msg: "a", event: "signup", field_message: "b", message: "hi" },
    ],
  ]);
});

test("debug events that are sent to console.log take one line too", () => {
  const log = vi.spyOn(console, "log").mockReturnValue();
  logEvents({ ...console, debug: log }).event({ type: "job.started", ...attempt });
  expect(format(...log.mock.calls.flat())).toBe("job.started report #7 attempt=1");
});

test("a batch handler's lines name their own jobs", async () => {
  const other = await queue.enqueueNow(fixture.db, "report", "other");
  const lines = await run({
    batch: { max: 2 },
    run: ({ jobs: batch }) => {
      for (const { log } of batch) log.info("read", { of: batch.length });
    },
  });
  expect(handlerLines(lines)).toEqual([
    `job.log report #${other.id} info: read of=2`,
    "job.log report #ID info: read of=2",
  ]);
});

test("a console spy receives an event's fields, and idle events need a debug method", () => {
  const info = vi.spyOn(console, "info").mockReturnValue();
  const consoleDebug = vi.spyOn(console, "debug").mockReturnValue();
  const debug = mockMethod();
  for (const listener of [logEvents(console), logEvents({ ...console, debug })]) {
    info.mockClear();
    listener.event({ type: "leases.renewed", count: 1, busy: 0 });
    listener.event({ type: "journal.pruned", count: 1 });
    listener.event({ type: "job.restarted", ...attempt });
    expect(info.mock.calls).toEqual([["job.restarted", attempt]]);
    expect(format(...info.mock.calls.flat())).toBe("job.restarted report #7 attempt=1");
  }
  expect(consoleDebug).not.toHaveBeenCalled();
  expect(debug).toHaveBeenCalledTimes(2);
});
