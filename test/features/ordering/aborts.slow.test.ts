import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";

const payload = z.object({ n: z.number() });
const settings = {
  payload,
  orderingKey: () => "one",
  lease: { milliseconds: 900 },
  maxAttempts: 1,
};
const jobs = defineJobs({
  timed: defineJob({ ...settings, timeout: { milliseconds: 100 } }),
  untimed: defineJob({ ...settings, timeout: null }),
});
const queue = createQueue({ jobs });
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/**
 * Enqueues two jobs with the same ordering key. The first ignores its abort signal and runs until
 * `endFirst` is called.
 */
async function setUp(enqueueFirst: () => Promise<{ readonly id: number }>) {
  const gate = createGate();
  const steps: string[] = [];
  const handle = async ({ payload: { n } }: { readonly payload: { readonly n: number } }) => {
    steps.push(`${n} begins`);
    if (n === 1) await gate.opened;
    steps.push(`${n} ends`);
  };
  const worker = createWorker({
    queue,
    db: fixture.db,
    instrumentation: fixture.spy.listener,
    handlers: { timed: handle, untimed: handle },
  });
  await worker.start();
  const { id } = await enqueueFirst();
  await queue.enqueueNow(fixture.db, "untimed", { n: 2 });
  await fixture.spy.next("job.started");
  return {
    steps,
    id,
    endFirst: gate.open,
    async [Symbol.asyncDispose]() {
      gate.open();
      await worker.stop();
    },
  };
}

const timed = () => queue.enqueueNow(fixture.db, "timed", { n: 1 });
const untimed = () => queue.enqueueNow(fixture.db, "untimed", { n: 1 });

const cancel = (id: number) => fixture.db.transaction((tx) => admin.cancel(tx, id));

/** Waits longer than the lease, so that it would expire if renewals stopped after the abort. */
const outlastLease = () =>
  new Promise<void>((resolve) => {
    setTimeout(resolve, 1_500);
  });

describe("the next job of an ordering key", () => {
  test.each([
    ["timed out", timed, "failed"],
    ["was cancelled", untimed, "cancelled"],
  ] as const)(
    "does not start the next job while a handler that %s is still running",
    async (_, first, status) => {
      await using run = await setUp(first);
      if (status === "cancelled") await cancel(run.id);
      await outlastLease();
      expect(run.steps).toEqual(["1 begins"]);
      run.endFirst();
      await fixture.spy.next("job.done");
      expect(run.steps).toEqual(["1 begins", "1 ends", "2 begins", "2 ends"]);
      // A return after the abort is ignored, just as for a job without an ordering key.
      expect(await fixture.job(run.id)).toMatchObject({ status, attempts: 1 });
      expect(fixture.spy.all("lease.lost")).toEqual([]);
    },
  );

  test("starts the next job once the aborted handler is abandoned as stuck", async () => {
    await using run = await setUp(timed);
    await fixture.spy.next("job.done", () => true, 10_000);
    expect(run.steps).toEqual(["1 begins", "2 begins", "2 ends"]);
    expect(fixture.spy.all("handler.stuck")).toMatchObject([{ jobId: run.id }]);
    expect(await fixture.job(run.id)).toMatchObject({ status: "failed" });
  });
});
