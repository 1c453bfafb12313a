import {
  type CancelledJob,
  cancelledJob,
  createQueue,
  defineJob,
  FailJob,
  failedJob,
  migratePayload,
} from "drizzle-queue";
import { checkJobs, createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { buildCancelFollowUp } from "../../../src/features/follow-ups/worker.js";
import { openFixture } from "../../support/fixture.js";
import { quickSingleAttempts } from "../../support/longest-run.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const v1 = z.object({ id: z.string() });
const v2 = migratePayload({
  from: v1,
  to: z.object({ order: z.string() }),
  migrate: ({ id }) => ({ order: id }),
});
type Run = { readonly payload: { readonly payload: unknown } };

function buildApp(payload: z.ZodType, { isBatch = false, options = {} } = {}) {
  const seen: unknown[] = [];
  const queue = createQueue({
    jobs: {
      ship: defineJob({ payload, whenFailed: "refund", whenCancelled: "refund" }),
      ping: defineJob({ payload: z.number(), whenFailed: "refund" }),
      refund: defineJob({
        payload: z.union([failedJob(payload), cancelledJob(payload)]),
        maxAttempts: isBatch ? 2 : 1,
        ...options,
      }),
    },
  });
  const fail = (): Promise<never> => Promise.reject(new FailJob("No."));
  const refund = (run: Run): void => void seen.push(run.payload.payload);
  const batch = {
    batch: { max: 5 },
    run: ({ jobs }: { jobs: readonly Run[] }) => jobs.forEach(refund),
  };
  const app = { queue, db, handlers: { ship: fail, ping: fail, refund: isBatch ? batch : refund } };
  const drain = (only?: ["ship"]) =>
    createDrain({
      ...app,
      ...(only && { only }),
      maxDuration: { minutes: 1 },
      longestRun: quickSingleAttempts(queue),
      instrumentation: [],
    }).now();
  return { app, queue, seen, drain };
}

const failure = (payload: unknown, code: string | null = null) => ({
  id: 1,
  name: "ship",
  attempts: 1,
  payload,
  error: { name: "Error", message: "", code },
});
const storeFollowUp = (payload: object): Promise<unknown> =>
  fixture.rows("insert into queue_jobs (queue, name, payload) values ('default', 'refund', $1)", [
    payload,
  ]);
const setUnreadableFor = (interval: string): Promise<unknown> =>
  fixture.rows(
    "update queue_jobs set error_history = jsonb_set(error_history, '{0,at}', to_jsonb(now() - $1::interval))",
    [interval],
  );

test.each([false, true])(
  "old code leaves new jobs' follow-ups to new code (batch: %s)",
  async (isBatch) => {
    const setup = { isBatch, options: { startWithin: { minutes: 5 } } };
    const [old, next] = [buildApp(v1, setup), buildApp(v2, setup)];
    await next.queue.enqueueNow(db, "ship", { order: "failed" });
    await old.queue.enqueueNow(db, "ship", { id: "old" });
    await next.drain(["ship"]);
    const { id } = await next.queue.enqueueNow(db, "ship", { order: "cancelled" });
    await createAdmin({ queue: next.queue }).cancel(db, id);
    await old.drain();
    expect(old.seen).toEqual([{ id: "old" }]);
    expect(
      await fixture.rows("select attempts, start_by from queue_jobs where status = 'queued'"),
    ).toEqual(Array(2).fill({ attempts: 0, start_by: null }));
    await next.drain();
    expect(new Set(next.seen)).toEqual(new Set([{ order: "failed" }, { order: "cancelled" }]));
  },
);

test.each(["55 minutes", "2 days"])(
  "a follow-up that has been unreadable for %s runs with null",
  async (interval) => {
    const { app, drain, seen } = buildApp(v1);
    await storeFollowUp(failure({ order: "a" }));
    // Neither its age nor an enqueue from SQL ends the wait.
    await fixture.rows(
      "update queue_jobs set created_at = now() - interval '3 days', payload_version = 0",
    );
    const worker = createWorker({ ...app, instrumentation: fixture.spy.listener });
    await worker.start();
    const { jobId } = await fixture.spy.next("job.unreadable");
    await worker.stop();
    const explanation = await createAdmin({ queue: app.queue }).explainJob(db, jobId);
    expect(JSON.stringify(explanation)).toContain("then runs with a null payload");
    await setUnreadableFor("50 minutes");
    await drain();
    expect(seen).toEqual([]);
    await setUnreadableFor(interval);
    await drain();
    expect(seen).toEqual([null]);
  },
);

test("nothing waits after STORED_PAYLOAD_INVALID, for a valid null, for a job that shares the follow-up, or in tests", async () => {
  const { app, queue, drain, seen } = buildApp(v1.nullable());
  await storeFollowUp(failure({ order: "a" }, "STORED_PAYLOAD_INVALID"));
  await storeFollowUp(failure(null));
  await queue.enqueueNow(db, "ping", 1);
  await drain();
  expect(seen).toEqual([null, null, null]);
  await storeFollowUp(failure({ order: "a" }));
  await drainJobs(app);
  expect(seen).toHaveLength(4);
});

test("check counts the payloads inside follow-ups", async () => {
  for (const each of [failure({ id: "a" }), failure(7), failure(7, "STORED_PAYLOAD_INVALID")])
    await storeFollowUp(each);
  const { names } = await checkJobs({ db, queue: buildApp(v2).queue });
  expect(names).toMatchObject([{ jobs: 3, lifted: 1, unfit: 1 }]);
});

type Cancelled = CancelledJob<{ id: string } | null>;
const byPayload = ({ payload }: Cancelled): string => `${payload?.id}`;
const byName = ({ name }: Cancelled): string => name;
const transformed = z.pipe(cancelledJob(v1), z.transform(byPayload));

test.each([
  [{ idempotencyKey: byPayload }, { idempotencyKey: "unreadable:7" }],
  [{ payload: transformed, idempotencyKey: String }, { idempotencyKey: "unreadable:7" }],
  [{ orderingKey: byPayload, holdKeyWhenFailed: true }, { orderingKey: null }],
  [{ debounce: { key: byPayload, cancelsRunning: true } }, { orderingKey: null, maxDelayMs: null }],
  [{ orderingKey: byPayload, debounce: { cancelsRunning: true } }, { orderingKey: null }],
  [
    { orderingKey: byName, sequenceNumber: (job: Cancelled) => byPayload(job).length },
    { sequenceNumber: null },
  ],
  [
    { idempotencyKey: byName, orderingKey: byName },
    { idempotencyKey: "ship", orderingKey: "ship" },
  ],
])("only the keys that use an unreadable payload are replaced (%#)", (options, expected) => {
  const payload = { order: "a" };
  const job = {
    id: 7,
    name: "ship",
    payload,
    hasStarted: false,
    isReplaced: false,
    context: null,
    traceContext: null,
  };
  const followUp = buildCancelFollowUp({ jobs: buildApp(v1, { options }).queue.jobs }, job, []);
  expect(followUp).toMatchObject(expected);
  expect(JSON.parse(followUp?.payload ?? "")).toMatchObject({ payload });
});
