import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { quickSingleAttempts } from "../support/longest-run.js";
import {
  createHandlers,
  only,
  queue,
  readJobStates,
  SCENARIOS,
} from "./background-work-scenarios.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const options = () => ({ queue, db: fixture.db, handlers: createHandlers(fixture.db), only });

/** Creates a drain and makes its first call, which takes longer because it prunes old rows. */
async function warmDrain() {
  const instrumentation = fixture.spy.listener;
  const drain = createDrain({
    ...options(),
    longestRun: quickSingleAttempts(queue),
    maxDuration: { seconds: 25 },
    instrumentation,
  });
  await drain.now();
  return drain;
}

describe.each(SCENARIOS)("$name", ({ run, expectedStates }) => {
  test("a single drain call runs every job that is due, including those that become due as a result", async () => {
    const drain = await warmDrain();
    await run({
      fixture,
      async applyAndDrain(change) {
        await fixture.db.transaction(change);
        const { nextDueAt } = await drain.now();
        expect(nextDueAt?.getTime() ?? Infinity).toBeGreaterThan(Date.now() + 3_000_000);
      },
    });
    expect(await readJobStates(fixture)).toEqual(expectedStates);
  });

  test("a single drainJobs call runs every job that is due, including those that become due as a result", async () => {
    await run({
      fixture,
      async applyAndDrain(change) {
        await fixture.db.transaction(change);
        await drainJobs({ ...options() });
      },
    });
    expect(await readJobStates(fixture)).toEqual(expectedStates);
  });
});

describe("nextDueAt", () => {
  const inOneHour = async (): Promise<Date> => {
    const [row] = await fixture.rows<{ at: Date }>(
      "select date_trunc('second', now()) + interval '1 hour' as at",
    );
    return row?.at ?? new Date(0);
  };

  test("is the running job's lease expiry if a per-key concurrency limit blocks the next job", async () => {
    const drain = await warmDrain();
    const { id } = await queue.enqueueNow(fixture.db, "keyed", {});
    await queue.enqueueNow(fixture.db, "keyed", {});
    const leaseEnd = await inOneHour();
    await fixture.rows("update queue_jobs set status = 'running', lease_until = $2 where id = $1", [
      id,
      leaseEnd,
    ]);
    await fixture.rows("update queue_limits set running = $1", [`[${id}]`]);
    expect((await drain.now()).nextDueAt).toEqual(leaseEnd);
    expect(fixture.spy.all("worker.started")).toHaveLength(1);
  });

  test("is null if the only queued jobs have names that this app does not define", async () => {
    const drain = await warmDrain();
    await fixture.rows(
      "insert into queue_jobs (queue, name, payload) select 'default', 'other', '{}' from generate_series(1, 500)",
    );
    expect((await drain.now()).nextDueAt).toBeNull();
  });

  test("is the due time of a delayed job, even while another job's row is locked", async () => {
    const drain = await warmDrain();
    const { id } = await queue.enqueueNow(fixture.db, "note", {});
    await queue.enqueueNow(fixture.db, "serializing", {});
    await fixture.db.transaction(async (tx) => {
      await tx.execute(`select from queue_jobs where id = ${id} for update`);
      const runAt = new Date(Date.now() + 28_000);
      await queue.enqueueNow(fixture.db, "note", {}, { runAt });
      expect(await drain.now()).toMatchObject({ done: 2, nextDueAt: runAt });
    });
  });
});

test("a drain unblocks the next job of an ordering key even if 60 other keys have blocked jobs", async () => {
  const drain = await warmDrain();
  await fixture.rows(
    `insert into queue_jobs (queue, name, payload, ordering_key, blockers)
     select 'a', 'foreign', '{}', n, blockers from generate_series(1, 60) as n, generate_series(0, 1) as blockers`,
  );
  await queue.enqueueNow(fixture.db, "serializing", {});
  expect(await drain.now()).toMatchObject({ done: 2, nextDueAt: null });
});
