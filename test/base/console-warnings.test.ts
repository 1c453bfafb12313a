import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { QueueEvent } from "../../src/base/events.js";
import { createConsoleWarnings } from "../../src/base/logging.js";

const logCalls: unknown[][] = [];
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["performance"] });
  for (const level of ["debug", "info", "warn", "error"] as const)
    vi.spyOn(console, level).mockImplementation((...args) => void logCalls.push([level, ...args]));
});
afterEach(() => {
  logCalls.length = 0;
  vi.restoreAllMocks();
  vi.useRealTimers();
});

const connectionLostEvent = (role: "main" | "listen", message: string): QueueEvent => ({
  type: "connection.lost",
  role,
  error: { name: "Error", message, code: "ECONNREFUSED" },
});
const attempt = { jobId: 1, jobName: "report", queue: "default", attempt: 1, leaseVersion: 1 };

test("logs only warning and error events, with their fields", () => {
  const { event } = createConsoleWarnings();
  event({ type: "job.started", ...attempt });
  event({ type: "worker.stopped", workerId: "a", released: 0, abandoned: [] });
  event(connectionLostEvent("main", "refused"));
  event({ type: "handler.stuck", ...attempt, stuck: 1 });
  expect(logCalls).toEqual([
    ["warn", "drizzle-queue: connection.lost", expect.objectContaining({ role: "main" })],
    ["error", "drizzle-queue: handler.stuck", { ...attempt, stuck: 1 }],
  ]);
});

test("logs a repeated warning once a minute with the suppressed count, and a new warning immediately", () => {
  const { event } = createConsoleWarnings();
  for (let second = 0; second < 180; second += 1) {
    event(connectionLostEvent("main", "refused"));
    event(connectionLostEvent("listen", "refused"));
    if (second === 90) event(connectionLostEvent("main", "shutting down"));
    vi.advanceTimersByTime(1_000);
  }
  expect(
    logCalls.map(([, text, fields]) => [text, (fields as { error?: Error })?.error?.message]),
  ).toEqual([
    ["drizzle-queue: connection.lost", "refused"],
    ["drizzle-queue: 119 more warnings were suppressed", undefined],
    ["drizzle-queue: connection.lost", "refused"],
    ["drizzle-queue: connection.lost", "shutting down"],
    ["drizzle-queue: 119 more warnings were suppressed", undefined],
    ["drizzle-queue: connection.lost", "refused"],
  ]);
});

test("logs a permanent failure even if a retry with the same error was just logged", () => {
  const { event } = createConsoleWarnings();
  const error = { name: "Error", message: "HTTP 500" };
  event({ type: "attempt.errored", ...attempt, error, retryInMs: 1 });
  for (const jobId of [1, 2]) event({ type: "job.failed", ...attempt, jobId, error });
  expect(logCalls.map(([, text]) => text)).toEqual([
    "drizzle-queue: attempt.errored",
    "drizzle-queue: job.failed",
  ]);
});

test("limits the log volume even if every warning is different", () => {
  const { event } = createConsoleWarnings();
  for (let nth = 0; nth < 10_000; nth += 1) event(connectionLostEvent("main", `refused ${nth}`));
  expect(logCalls).toHaveLength(20);
});

test("logs a one-time warning even during a flood", () => {
  const { event } = createConsoleWarnings();
  for (let nth = 0; nth < 30; nth += 1) event(connectionLostEvent("main", `refused ${nth}`));
  event({ type: "enqueue.ignored", ...attempt, advice: "" });
  expect(logCalls.at(-1)?.[1]).toBe("drizzle-queue: enqueue.ignored");
});

test.each<[QueueEvent, QueueEvent]>([
  [
    connectionLostEvent("main", "refused"),
    { type: "connection.restored", role: "main", afterMs: 1 },
  ],
  [
    { type: "server.read_only", reason: "standby" },
    { type: "server.writable", afterMs: 1 },
  ],
  [
    {
      type: "pool.unavailable",
      workerId: "a",
      error: { name: "Error", message: "No.", code: "28P01" },
    },
    { type: "pool.available", workerId: "a", afterMs: 1 },
  ],
])("logs the recovery after each logged $type, however often it flaps", (outage, recovery) => {
  const { event } = createConsoleWarnings();
  for (let second = 0; second < 120; second += 1) {
    for (const each of [outage, recovery, recovery]) event(each);
    vi.advanceTimersByTime(1_000);
  }
  expect(logCalls.map(([, text]) => String(text).replace("drizzle-queue: ", ""))).toEqual([
    outage.type,
    recovery.type,
    "59 more warnings were suppressed",
    outage.type,
    recovery.type,
  ]);
});
