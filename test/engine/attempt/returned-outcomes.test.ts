import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const job = defineJob({ payload: z.void() });

test.for([
  ["job.snoozed", () => new SnoozeJob({ delay: { hours: 1 } })],
  ["job.failed", () => new FailJob("No.")],
] as const)("returning what would be thrown for %s has the same effect", async ([type, create]) => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  const value = async () => create() as never;
  const batch = { max: 10 };
  const jobs = {
    plain: job,
    commit: job,
    step: job,
    stepCommit: job,
    batch: job,
    member: job,
    batchCommit: job,
  };
  const queue = createQueue({ jobs });
  await using worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: {
      plain: value,
      commit: ({ commit }) => commit(value),
      step: ({ step }) => step("a", value),
      stepCommit: ({ step }) => step.commit("a", value),
      batch: { batch, run: value },
      member: { batch, run: async () => [create()] as never },
      batchCommit: { batch, run: ({ commit }) => commit(async () => [create()] as never) },
    },
  });
  await worker.start();
  for (const name of Object.keys(jobs)) {
    await queue.enqueueNow(fixture.db, name as "plain", undefined);
    expect(await fixture.spy.next(type)).toMatchObject({ jobName: name });
  }
});

const queue = createQueue({
  jobs: { several: job, single: defineJob({ payload: z.void(), maxAttempts: 1 }) },
});
type Handler = HandlerFor<typeof queue, "several", Fixture["db"]>;
const stopsEarly: Handler = ({ signal }) =>
  new Promise<void>((resolve) =>
    signal.aborted ? resolve() : signal.addEventListener("abort", () => resolve()),
  );

test.for<["WORKER_STOPPING" | "LEASE_LOST", "several" | "single", object]>([
  ["WORKER_STOPPING", "several", { kind: "release" }],
  ["WORKER_STOPPING", "single", { kind: "fail", error: { code: "WORKER_STOPPING" } }],
  ["LEASE_LOST", "several", { kind: "lost" }],
])("returning at %s, a job of %s attempts ends as %j", async ([abort, name, expected]) => {
  const handlers = { [name]: stopsEarly } as never;
  expect(await runHandler({ queue, name, payload: undefined, abort, handlers })).toMatchObject(
    expected,
  );
});
