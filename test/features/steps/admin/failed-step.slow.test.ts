import { createQueue, defineJob, defineJobs, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { runCommand } from "../../../cli/command-line.js";
import { browse } from "../../../dashboard/fixture.js";
import { type Fixture, openFixture } from "../../../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const payload = z.object({ step: z.string().optional(), message: z.string().default("Declined.") });
const backoff = { minutes: 1 };
/** A strict follow-up payload schema, as an app written for 0.2.0 might have declared it. */
const strictSchema = z.strictObject({
  id: z.number(),
  name: z.string(),
  attempts: z.number(),
  payload: z.unknown(),
  error: z.strictObject({ name: z.string(), message: z.string(), code: z.string().nullable() }),
});
const queue = createQueue({
  jobs: defineJobs({
    order: defineJob({ payload, backoff, maxAttempts: 2, whenFailed: "alert" }),
    alert: defineJob({ payload: failedJob(payload), result: z.string().nullable() }),
    old: defineJob({ payload, maxAttempts: 1, whenFailed: "oldAlert" }),
    oldAlert: defineJob({ payload: strictSchema }),
  }),
});
const admin = createAdmin({ queue });

const decline = (message: string): never => {
  throw new Error(message);
};
const createHandlers = () =>
  defineHandlers(queue, fixture.db, {
    order: ({ step, payload: { step: name, message } }) =>
      name === undefined ? decline(message) : step(name, () => decline(message)),
    alert: ({ payload: { error } }) => error.step ?? null,
    old: ({ step }) => step("card", () => decline("Declined.")),
    oldAlert: () => undefined,
  });
const drain = (runsScheduled = true) =>
  drainJobs({ queue, db: fixture.db, handlers: createHandlers(), runsScheduled });
const order = async (input: z.input<typeof payload>): Promise<number> =>
  (await queue.enqueueNow(fixture.db, "order", input)).id;

test("the name of the step that threw appears wherever the job's error is reported", async () => {
  const id = await order({ step: "<card>" });
  const reason = async () => (await admin.explainJob(fixture.db, id))?.[0]?.text;
  expect((await drain(false)).retrying).toMatchObject([{ error: { step: "<card>" } }]);
  expect(await reason()).toContain('attempt 2 of 2, after an error in step "<card>": ');

  const { failed, done } = await drain();
  expect(failed).toMatchObject([{ error: { message: "Declined.", step: "<card>" } }]);
  expect(await reason()).toContain('Failed in step "<card>" at ');
  expect(await admin.getJob(fixture.db, id)).toMatchObject({
    lastError: 'Error: Declined. (in step "<card>")',
    errors: [{ step: "<card>" }, { step: "<card>" }],
  });
  expect((await admin.getJob(fixture.db, done[0]?.id ?? 0))?.result).toBe("<card>");
  const { output } = await runCommand(["job", String(id)], { databaseUrl: fixture.url });
  expect(output).toContain('attempt 1, in step "<card>", ');
  const { text } = await browse(fixture).get(`/jobs/${id}`);
  expect(text).toMatch(/&lt;card&gt; failed .* Declined\. Attempt 2 .* Also in attempt 1\./);
});

test("listFailures groups the same error together regardless of the step that threw it", async () => {
  for (const step of ["mail ada", "mail bob", undefined]) await order({ step });
  const { failed } = await drain();
  expect(new Set(failed.map(({ error }) => error.step))).toEqual(
    new Set(["mail ada", "mail bob", undefined]),
  );
  expect((await admin.listFailures(fixture.db)).groups).toMatchObject([{ jobs: 3 }]);
});

test("lastError truncates a long message so that the step name still fits", async () => {
  const id = await order({ step: "s".repeat(1_000), message: "m".repeat(1_000) });
  await drain(false);
  const line = (await admin.getJob(fixture.db, id))?.lastError;
  expect(line).toMatch(/^Error: m+ \(in step "s{100}"\)$/);
  expect(line).toHaveLength(500);
});

test("a failure-handling job still runs if its strict payload schema has no error.step field", async () => {
  await queue.enqueueNow(fixture.db, "old", {});
  expect((await drain()).done).toMatchObject([{ name: "oldAlert" }]);
});

test("runHandler names the step that threw, but none for an error outside steps", async () => {
  const run = (step: string | undefined, attempt: number) =>
    runHandler({ queue, handlers: createHandlers(), name: "order", payload: { step }, attempt });
  expect(await run("card", 1)).toMatchObject({ kind: "retry", step: "card" });
  expect(await run("card", 2)).toMatchObject({
    kind: "fail",
    step: "card",
    followUp: { payload: { error: { step: "card" } } },
  });
  expect(await run(undefined, 1)).not.toHaveProperty("step");
});
