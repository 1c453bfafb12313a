import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { sanitizeError } from "../../../src/base/sanitize-error.js";
import { captureCallSite } from "../../../src/engine/attempt/call-site.js";
import { DRIVERS } from "../../support/drivers.js";
import { type Fixture, openFixture } from "../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table numbers (n int unique deferrable initially deferred)");
});
afterAll(() => fixture.close());

const job = () => defineJob({ payload: z.string(), maxAttempts: 2 });
const queue = createQueue({ jobs: { plain: job(), stepped: job(), batched: job() } });

test("the error that the app catches gets the call site, in a stack that can be assigned", () => {
  const error = Object.assign(new Error("No table."), { code: "42P01", severity: "ERROR" });
  const stack = "Error: No table.\n    at driver (driver.js:1:1)";
  // Newer versions of V8 define the stack as an accessor.
  Object.defineProperty(error, "stack", { get: () => stack, set() {}, configurable: true });
  captureCallSite(captureCallSite)(error);
  expect(Object.getOwnPropertyDescriptor(error, "stack")).toMatchObject({
    value: expect.stringContaining("call-site.test"),
    writable: true,
    configurable: true,
  });
  expect(error.message).toBe("No table.");
});

test.for([
  ["42P01", "driver (driver.js:1:1)", true],
  ["ECONNRESET", "driver (driver.js:1:1)", false],
  ["42P01", "async Object.save [as run] (FILE:120:34)", false],
  ["42P01", "async FILE:120:34", false],
] as const)("an error %s at %s gets the call site: %s", ([code, frame, isAdded]) => {
  const { stackTraceLimit } = Error;
  const file = /at (?:.* \()?(.*):\d+:\d+/.exec(String(new Error().stack))?.[1];
  const frames = `\n    at parse (driver.js:2:2)\n    at ${frame.replace("FILE", String(file))}`;
  const error = Object.assign(new Error("No."), { code, stack: `Error: No.${frames}` });
  captureCallSite(captureCallSite)(error);
  expect(sanitizeError(error).stack?.replace(frames, "")).toMatch(
    isAdded ? /^Error: No\.(\n {4}at .*[\d)]){3}$/ : /^Error: No\.$/,
  );
  expect(Error.stackTraceLimit).toBe(stackTraceLimit);
});

describe.each(DRIVERS)("on $driver", ({ open }) => {
  test("a SQL error in a commit names the handler that returned the query", async () => {
    const app = open(fixture.url);
    const worker = createWorker({
      queue,
      db: app.db,
      instrumentation: fixture.spy.listener,
      handlers: {
        plain: function plainHandler({ payload, commit }) {
          return commit((tx) => tx.execute(sql.raw(payload))).then(() => undefined);
        },
        stepped: function stepHandler({ payload, step }) {
          return step.commit("save", (tx) => tx.execute(sql.raw(payload))).then(() => undefined);
        },
        batched: {
          batch: { max: 1 },
          run: function batchHandler({ jobs, commit }) {
            const text = jobs.map(({ payload }) => payload).join();
            return commit((tx) => tx.execute(sql.raw(text))).then(() => undefined);
          },
        },
      },
    });
    await worker.start();
    const handlers = { plain: "plainHandler", stepped: "stepHandler", batched: "batchHandler" };
    const queries = {
      "42P01": "select from missing",
      "22P02": "select 'secret-marker'::int",
      // Fails only at COMMIT.
      "23505": "insert into numbers values (1), (1)",
    };
    for (const name of ["plain", "stepped", "batched"] as const)
      for (const [code, query] of Object.entries(queries)) {
        const { id } = await queue.enqueueNow(fixture.db, name, query);
        await expect.poll(async () => (await fixture.job(id))?.errors[0]?.code).toBe(code);
        const stack = (await fixture.job(id))?.errors[0]?.stack;
        expect(stack?.split("\n")[1]).toMatch(new RegExp(`${handlers[name]}.*call-site\\.test`));
        expect(stack).not.toContain("secret-marker");
      }
    await worker.stop();
    await app.close();
    await fixture.clear();
  });
});
