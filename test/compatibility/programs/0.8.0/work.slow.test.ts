import { once } from "node:events";
import { AxiosError, AxiosHeaders, isAxiosError } from "axios";
import { type QueueEvent, StepFailedError } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { createGate, openFixture } from "../../../support/fixture.js";
import { handlers, jobs, queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
const admin = createAdmin({ queue });
const maxDuration = { minutes: 1 };
let alerts: (readonly string[])[] = [];
afterEach(async () => {
  alerts = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

function recordAlert(event: QueueEvent): void {
  if (event.type === "handler.returned_after_abort") alerts.push([event.type, event.advice]);
  if (event.type === "handler.repeated") alerts.push([event.type, event.advice]);
  if (event.type === "step.error_field_dropped")
    alerts.push([event.step, event.field, event.advice]);
}

test("with comparePayloads: false, a changed payload is a duplicate", async () => {
  expect(jobs.hook.comparePayloads).toBe(false);
  const { id } = await queue.enqueueNow(db, "hook", { id: "a", delivery: 1 });
  const duplicate = await queue.enqueueNow(db, "hook", { id: "a", delivery: 2 });
  expect(duplicate).toMatchObject({ id, created: false });
});

test.for([
  ["returns with doneOnReturn", "mail", "done", []],
  ["returns without doneOnReturn", "sync", "queued", ["handler.returned_after_abort"]],
  ["throws in its only attempt", "charge", "queued", ["handler.repeated"]],
] as const)("at a shutdown, a handler %s", async ([, name, status, warnings]) => {
  const { id } = await queue.enqueueNow(db, name, "acme");
  const started = createGate();
  async function run({ signal }: { readonly signal: AbortSignal }): Promise<void> {
    started.open();
    await once(signal, "abort");
    if (name === "charge") signal.throwIfAborted();
  }
  await using worker = createWorker({
    queue,
    db,
    instrumentation: { event: recordAlert },
    handlers: { ...handlers, mail: run, sync: run, charge: run },
  });
  await worker.start();
  await started.opened;
  await worker.stop({ gracePeriod: { seconds: 0 } });
  expect(await admin.getJob(db, id)).toMatchObject({ status });
  expect(alerts).toEqual(warnings.map((type) => [type, expect.any(String)]));
});

test("the copy of a step's error has the response, and reading its request warns", async () => {
  const config = { headers: new AxiosHeaders(), url: "/charges" };
  const refusal = new AxiosError(
    "Request failed",
    "ERR_BAD_REQUEST",
    config,
    {},
    {
      status: 429,
      statusText: "Too Many Requests",
      headers: new AxiosHeaders({ "retry-after": "30" }),
      data: { code: "slow_down", canRetry: true },
      config,
    },
  );
  const seen: unknown[] = [];
  await queue.enqueueNow(db, "charge", "acme");
  await createDrain({
    queue,
    db,
    instrumentation: { event: recordAlert },
    maxDuration,
    handlers: {
      ...handlers,
      async charge({ step }) {
        try {
          await step("bank", (): Promise<void> => Promise.reject(refusal), { maxAttempts: 1 });
        } catch (error) {
          if (!(error instanceof StepFailedError && isAxiosError(error.cause))) throw error;
          const { response, config: request } = error.cause;
          seen.push(response?.status, response?.headers["retry-after"]);
          seen.push(response?.data.code, response?.data.canRetry, request?.url === config.url);
        }
      },
    },
  }).now();
  expect(seen).toEqual([429, "30", "slow_down", true, false]);
  expect(alerts).toEqual([["bank", "config", expect.any(String)]]);
});

test("a rate per key and its override can exceed 1,000 starts", async () => {
  const starts = { count: 5_000, per: { hours: 1 } };
  await admin.setLimit(db, { queue: "api", limitKey: "acme" }, { starts });
  for (const tenant of ["acme", "globex"]) await queue.enqueueNow(db, "call", tenant);
  expect(await createDrain({ queue, db, handlers, maxDuration }).now()).toMatchObject({ done: 2 });
});
