import { once } from "node:events";
import { createQueue, defineJob, FailJob, SnoozeJob } from "drizzle-queue";
import { runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerFor } from "drizzle-queue/worker";
import { expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { withPatientShutdown } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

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
    batchCommit: defineJob({ payload: z.void(), retryIf: () => false }),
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
    // A commit cannot complete only some of its jobs.
    const [end, fields] =
      name === "batchCommit"
        ? (["job.failed", { error: { code: "INVALID_OPTION" } }] as const)
        : [type, {}];
    expect(await fixture.spy.next(end)).toMatchObject({ jobName: name, ...fields });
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

test.for([
  ["a function that has slept", "job.released"],
  ["a plain job that has snoozed", "job.failed"],
] as const)("with one attempt and before any step, %s ends with %s", async ([, type]) => {
  const fixture = await openFixture();
  onTestFinished(() => fixture.close());
  let starts = 0;
  await using worker = createWorker({
    queue,
    db: fixture.db,
    only: ["single"],
    instrumentation: fixture.spy.listener,
    handlers: {
      async single({ step, signal }) {
        starts += 1;
        if (starts === 2) return void (await once(signal, "abort"));
        if (type === "job.released") await step.sleep("nap", { milliseconds: 1 });
        throw new SnoozeJob({ delay: { seconds: 0 } });
      },
    },
  });
  await queue.enqueueNow(fixture.db, "single", undefined);
  await worker.start();
  await waitUntil("the second start", () => starts === 2);
  await withPatientShutdown(() => worker.stop({ gracePeriod: { seconds: 0 } }));
  // A claim that is in flight may take a released job once more, but must not start it.
  expect(fixture.spy.all(type)[0]).toMatchObject({ leaseVersion: 2 });
  expect(starts).toBe(2);
});
