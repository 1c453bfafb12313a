import { createQueue, defineJob, defineJobs, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: defineJobs({
    trip: defineJob({ payload: z.string(), result: z.string() }),
    tour: defineJob({ payload: z.string(), result: z.string() }),
    flight: defineJob({
      payload: z.string(),
      result: z.string(),
      idempotencyKey: (to) => to,
      orderingKey: (to) => to,
    }),
  }),
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** Starts a worker whose flight jobs, and therefore trips, fail until `state.hasSeats` is set. */
async function startTravelWorker() {
  const state = { hasSeats: false };
  const worker = createWorker({
    queue,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      trip: ({ payload, step }) => step.job("flight", payload),
      tour: ({ payload, step }) => step.job("trip", payload),
      flight: ({ payload }) => {
        if (!state.hasSeats) throw new FailJob("All seats are taken.");
        return `flight to ${payload}`;
      },
    },
  });
  await worker.start();
  return { state, [Symbol.asyncDispose]: async () => void (await worker.stop()) };
}
const createFailedTrip = async (to: string, name: "trip" | "tour" = "trip"): Promise<number> => {
  const { id } = await queue.enqueueNow(fixture.db, name as "trip", to);
  await fixture.spy.next("job.failed", ({ jobId }) => jobId === id);
  return id;
};
const waitForResult = async (id: number): Promise<unknown> => {
  await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
  return (await admin.getJob(fixture.db, id))?.result;
};

test.each([
  ["a parent", "trip", ["flight", "flight", "trip"]],
  ["a grandparent", "tour", ["flight", "flight", "tour", "trip", "trip"]],
] as const)(
  "restarting %s with fromStart: true enqueues new child jobs in place of failed ones that have idempotency keys",
  async (_, name, jobs) => {
    await using travelWorker = await startTravelWorker();
    const id = await createFailedTrip("Rome", name);
    travelWorker.state.hasSeats = true;
    await fixture.db.transaction(async (tx) => {
      await tx.execute("select from queue_jobs where idempotency_key = 'Rome' for update");
      expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("busy");
    });
    expect(await admin.requeue(fixture.db, id, { fromStart: true })).toBe("requeued");
    expect(await waitForResult(id)).toBe("flight to Rome");
    const rows = await fixture.rows<{ name: string }>("select name from queue_jobs order by name");
    expect(rows.map((row) => row.name)).toEqual(jobs);
  },
);

test("a locked child job prevents only its own parent from being requeued", async () => {
  await using travelWorker = await startTravelWorker();
  const [rome, oslo] = [await createFailedTrip("Rome"), await createFailedTrip("Oslo")];
  travelWorker.state.hasSeats = true;
  await fixture.db.transaction(async (tx) => {
    await tx.execute("select from queue_jobs where idempotency_key = 'Rome' for update");
    expect(await admin.requeueMany(fixture.db, [rome, oslo])).toEqual([
      { id: rome, answer: "busy" },
      { id: oslo, answer: "requeued" },
    ]);
  });
  expect(await waitForResult(oslo)).toBe("flight to Oslo");
});
