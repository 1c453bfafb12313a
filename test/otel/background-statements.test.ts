import { trace } from "@opentelemetry/api";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { openTelemetry } from "drizzle-queue/otel";
import pg from "pg";
import { expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { registerTelemetry } from "./telemetry.js";

test("SQL sent by a drain or by waitForJob polling neither joins the caller's trace nor starts one", async () => {
  const fixture = await openFixture();
  const telemetry = registerTelemetry();
  onTestFinished(async () => {
    telemetry.unregister();
    await fixture.close();
  });
  const tracer = trace.getTracer("app");
  /** For each statement, whether a driver instrumentation would record a span. */
  const areTraced: boolean[] = [];
  const { db } = fixture;
  const queue = createQueue({
    jobs: defineJobs({ report: defineJob({ payload: z.null() }) }),
    instrumentation: openTelemetry(),
  });
  const drain = createDrain({ queue, db, handlers: { report() {} }, maxDuration: { seconds: 30 } });
  const job = await queue.enqueueNow(fixture.db, "report", null);
  // Patch the prototype, as driver instrumentations do.
  const methods = Object.getPrototypeOf(pg.Pool.prototype) as {
    connect(callback: unknown): unknown;
  };
  const connect = Reflect.get(methods, "connect");
  const spy = vi.spyOn(methods, "connect").mockImplementation(function (this: unknown, callback) {
    areTraced.push(tracer.startSpan("statement").isRecording());
    return connect.call(this, callback);
  });
  onTestFinished(() => spy.mockRestore());

  await tracer.startActiveSpan("cron", () => drain.now());
  expect(new Set(areTraced.splice(0))).toEqual(new Set([false]));
  await tracer.startActiveSpan("request", () => queue.waitForJob(db, job));
  expect(areTraced).toEqual([false]);
});
