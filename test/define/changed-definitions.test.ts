import { createQueue, defineJob, FailJob, failedJob, migratePayload } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";

// Two versions of an app. The second renames a job and changes its payload and result schemas.
const [email, sent] = [z.object({ email: z.string() }), z.string()];
const parent = defineJob({ payload: z.object({}), result: z.string() });
const oldQueue = createQueue({
  jobs: { parent, sendMail: defineJob({ payload: email, result: sent }) },
});
const payload = migratePayload({
  from: email,
  to: z.object({ to: z.string() }),
  migrate: ({ email }) => ({ to: email }),
});
const result = migratePayload({
  from: sent,
  to: z.object({ sent }),
  migrate: (sent) => ({ sent }),
});
const newQueue = createQueue({
  jobs: {
    parent,
    mail: defineJob({ payload, result, earlierNames: ["sendMail"], whenFailed: "bounce" }),
    bounce: defineJob({ payload: failedJob(payload), result: z.string() }),
  },
});

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const oldApp = {
  db,
  queue: oldQueue,
  handlers: defineHandlers(oldQueue, db, {
    sendMail: ({ payload }) => `old ${payload.email}`,
    parent: ({ step }) => step.job("sendMail", { email: "ada" }),
  }),
};
const newApp = {
  db,
  queue: newQueue,
  handlers: defineHandlers(newQueue, db, {
    mail({ job, payload }) {
      if (payload.to === "nobody") throw new FailJob("unknown");
      return { sent: `${job.name} ${payload.to}` };
    },
    bounce: ({ payload }) => `${payload.name} ${payload.payload?.to}`,
    parent: async ({ step }) =>
      (await step.job("mail", { to: "ada" }, { idempotencyKey: "k" })).sent,
  }),
};
const readJobs = () => fixture.rows("select name, result from queue_jobs order by id");

test("workers of the old and new app version run side by side without failing each other's jobs", async () => {
  const settings = { pollInterval: { milliseconds: 50 }, instrumentation: fixture.spy.listener };
  await using oldWorker = createWorker({ ...oldApp, ...settings });
  await using newWorker = createWorker({ ...newApp, ...settings });
  await oldWorker.start();
  const early = await oldQueue.enqueueNow(db, "sendMail", { email: "ada" });
  const plain = await newQueue.enqueueNow(db, "mail", { to: "bob" });
  const keyed = await newQueue.enqueueNow(db, "mail", { to: "cy" }, { idempotencyKey: "cy" });
  await fixture.spy.next("job.unreadable");
  // The new version can wait on a job reference that the old version returned.
  expect(await newQueue.waitForJob(db, early as never)).toMatchObject({
    result: { sent: "old ada" },
  });
  await newWorker.start();
  expect(await newQueue.waitForJob(db, plain)).toMatchObject({ result: { sent: "mail bob" } });
  expect(await newQueue.waitForJob(db, keyed)).toMatchObject({ result: { sent: "mail cy" } });
  expect(await fixture.rows("select distinct attempts from queue_jobs")).toEqual([{ attempts: 1 }]);
});

test("a job enqueued before a rename reaches its handler and whenFailed job with the new name and payload shape", async () => {
  for (const email of ["ada", "nobody"]) await oldQueue.enqueueNow(db, "sendMail", { email });
  const { failed } = await drainJobs({ ...newApp, only: ["mail", "bounce"] });
  expect(failed).toMatchObject([{ name: "mail" }]);
  expect(await readJobs()).toEqual([
    { name: "sendMail", result: { sent: "mail ada" } },
    { name: "sendMail", result: null },
    { name: "bounce", result: "mail nobody" },
  ]);
});

test("a batch handler receives an old job with its current name and payload shape", async () => {
  const queue = createQueue({ jobs: { mail: defineJob({ payload, earlierNames: ["sendMail"] }) } });
  await oldQueue.enqueueNow(db, "sendMail", { email: "ada" });
  await queue.enqueueNow(db, "mail", { to: "bob" });
  const received: string[] = [];
  const handlers = defineHandlers(queue, db, {
    mail: {
      batch: { max: 5 },
      run({ jobs }) {
        for (const { job, payload } of jobs) received.push(`${job.name} ${payload.to}`);
      },
    },
  });
  await drainJobs({ queue, db, handlers });
  expect(received.toSorted()).toEqual(["mail ada", "mail bob"]);
});

test("an idempotency key deduplicates across a job rename, even after the job is deleted", async () => {
  const mail = defineJob({ payload: email, result: sent, earlierNames: ["sendMail"] });
  const renamed = createQueue({ jobs: { mail } });
  const key = { idempotencyKey: "k" };
  const { id } = await renamed.enqueueNow(db, "mail", { email: "ada" }, key);
  expect(await oldQueue.enqueueNow(db, "sendMail", { email: "ada" }, key)).toMatchObject({ id });
  expect(await createAdmin({ queue: renamed }).findJob(db, { name: "mail", ...key })).toMatchObject(
    { id },
  );
  await drainJobs(oldApp);
  await fixture.rows("delete from queue_jobs");
  const again = await renamed.enqueueNow(db, "mail", { email: "ada" }, key);
  expect(again).toEqual({ id, name: "mail", created: false, status: "done" });
  expect(await renamed.waitForJob(db, again)).toMatchObject({ result: "old ada" });
  await expect(newQueue.enqueueNow(db, "mail", { to: "ada" }, key)).rejects.toMatchObject({
    code: "IDEMPOTENCY_CONFLICT",
  });
});

test("a parent does not enqueue its child again if a deploy renames the child job during the wait", async () => {
  await oldQueue.enqueueNow(db, "parent", {});
  await drainJobs({ ...oldApp, only: ["parent"] });
  await drainJobs(newApp);
  expect(await readJobs()).toEqual([
    { name: "parent", result: "mail ada" },
    { name: "sendMail", result: { sent: "mail ada" } },
  ]);
});

test("step.job reuses a result by idempotency key, even if the job was renamed and its row was deleted", async () => {
  await newQueue.enqueueNow(db, "mail", { to: "ada" }, { idempotencyKey: "k" });
  await drainJobs(newApp);
  await fixture.rows("delete from queue_jobs");
  await newQueue.enqueueNow(db, "parent", {});
  await drainJobs(newApp);
  expect(await readJobs()).toEqual([{ name: "parent", result: "mail ada" }]);
});

test("the test kit uses the current name of a renamed job that has an idempotency key", async () => {
  const options = { idempotencyKey: "k" };
  const outcome = await runHandler({ ...newApp, name: "mail", payload: { to: "ada" }, options });
  expect(outcome).toMatchObject({ result: { sent: "mail ada" } });
  const steps = createTestSteps(newQueue);
  await runHandler({ ...newApp, name: "parent", payload: {}, steps });
  steps.endJob("mail", { sent: "yes" });
  expect(steps.jobs).toMatchObject([{ name: "mail", status: "done" }]);
});
