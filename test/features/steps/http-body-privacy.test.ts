import { inspect } from "node:util";
import { AxiosError } from "axios";
import { cancelledJob, createQueue, defineJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { openTelemetry } from "drizzle-queue/otel";
import { createWorker } from "drizzle-queue/worker";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { runInProcess } from "../../cli/in-process.js";
import { registerTelemetry } from "../../otel/telemetry.js";
import { openFixture } from "../../support/fixture.js";

const PRIVATE = "pat@example.com";
const response = { status: 409, headers: { location: PRIVATE }, data: { message: PRIVATE } };
const ERRORS = [
  new AxiosError("Seat taken", "409", undefined, {}, response as never),
  Object.assign(new Error("Seat taken"), { response, data: PRIVATE }),
  new Error("Seat taken", { cause: { message: "Conflict", response } }),
];
const payload = z.enum(["fails", "waits", "retries"]);
const queue = createQueue({
  jobs: {
    book: defineJob({ payload, whenFailed: "alert", whenCancelled: "undo", retryIf: () => false }),
    alert: defineJob({ payload: failedJob(payload) }),
    undo: defineJob({ payload: cancelledJob(payload) }),
  },
  errorClasses: { AxiosError },
});

test("only the handler receives the body and headers of a step's error", async () => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const telemetry = registerTelemetry();
  onTestFinished(() => telemetry.unregister());
  const { db, spy, url } = fixture;
  const events: unknown[] = [];
  const followUps: unknown[] = [];
  await using worker = createWorker({
    queue,
    db,
    pollInterval: { milliseconds: 50 },
    instrumentation: [spy.listener, { event: (event) => void events.push(event) }, openTelemetry()],
    handlers: {
      book: async ({ payload: ending, step, log }) => {
        for (const [n, error] of ERRORS.entries())
          for (const options of [undefined, { maxAttempts: 1 }])
            await step(
              `book ${n} ${options?.maxAttempts}`,
              () => Promise.reject(error),
              options as never,
            ).catch((caught) => log.warn("Not booked", { caught, again: [caught] }));
        await step.sleep("pause", ending === "waits" ? { days: 1 } : { milliseconds: 1 });
        const maxAttempts = ending === "fails" ? 1 : 2;
        await step("last", () => Promise.reject(new AggregateError(ERRORS, "Seat taken")), {
          maxAttempts,
          retryIf: () => true,
          backoff: () => 3_600_000,
        });
      },
      alert: (job) => void followUps.push(job.payload),
      undo: (job) => void followUps.push(job.payload),
    },
  });
  await worker.start();
  const ids: number[] = [];
  for (const ending of payload.options) ids.push((await queue.enqueueNow(db, "book", ending)).id);
  const admin = createAdmin({ queue });
  await spy.next("job.waits", ({ jobId }) => jobId === ids[1]);
  await admin.cancel(db, Number(ids[1]));
  await spy.next("job.done", ({ jobName }) => jobName === "alert");
  await spy.next("job.done", ({ jobName }) => jobName === "undo");
  await spy.next("step.errored", ({ retryInMs }) => retryInMs !== null);
  await worker.stop();

  const dashboard = createDashboard({ queue, db, basePath: "/q", authorize: () => true });
  const outlets: Record<string, unknown> = {
    events,
    followUps,
    spans: (await telemetry.spans("step last", 2)).map((each) => [
      each.status,
      each.attributes,
      each.events,
    ]),
    jobs: await fixture.rows("select * from queue_jobs"),
    logs: await fixture.rows("select * from queue_output"),
    retries: await fixture.rows("select * from queue_steps where kind = 'retry'"),
    failures: await runInProcess(["failures", "--json"], url),
  };
  for (const id of ids) {
    outlets[`steps ${id}`] = await admin.listSteps(db, id);
    outlets[`command ${id}`] = await runInProcess(["job", String(id), "--json"], url);
    outlets[`page ${id}`] = await (
      await dashboard(new Request(`http://localhost/q/jobs/${id}`))
    ).text();
  }
  const print = (value: unknown): string =>
    inspect(value, { depth: null, maxArrayLength: null, maxStringLength: null });
  expect(print(await fixture.rows("select * from queue_steps"))).toContain(PRIVATE);
  for (const [name, value] of Object.entries(outlets)) {
    expect(print(value), name).toContain("Seat taken");
    expect(print(value), name).not.toContain(PRIVATE);
  }
});
