import { setTimeout as pause } from "node:timers/promises";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, SnoozeJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

const payload = z.object({});
const queue = createQueue({
  jobs: defineJobs({ parent: defineJob({ payload }), child: defineJob({ payload }) }),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

/** A database on which the snoozed child becomes due during the last query of `drainJobs`. */
function connectWithSlowLastQuery() {
  const pool = new pg.Pool({ connectionString: fixture.url });
  onTestFinished(() => pool.end());
  const query = pool.query.bind(pool) as (...args: unknown[]) => Promise<unknown>;
  const makeChildDue = vi.fn<() => Promise<void>>(async () => {
    await fixture.rows("update queue_jobs set available_at = now() where name = 'child'");
    await pause(300);
  });
  const slowQuery = async (...args: unknown[]) => {
    if (JSON.stringify(args[0]).includes("find_cancelled_among")) await makeChildDue();
    return query(...args);
  };
  return { db: drizzle(Object.assign(pool, { query: slowQuery })), makeChildDue };
}

test.for([false, true])(
  "drainJobs starts no job after it has found none due (runsScheduled: %s)",
  async (runsScheduled) => {
    let childRuns = 0;
    const handlers = defineHandlers(queue, {
      parent: async ({ step }) => void (await step.job("child", {})),
      child() {
        childRuns += 1;
        if (childRuns === 1) throw new SnoozeJob({ delay: { minutes: 1 } });
      },
    });
    await queue.enqueueNow(fixture.db, "parent", {});
    const { db, makeChildDue } = connectWithSlowLastQuery();

    const first = await drainJobs({ queue, db, handlers, runsScheduled });
    expect(makeChildDue).toHaveBeenCalledOnce();
    expect(first).toMatchObject({
      done: [],
      snoozed: [{ name: "child" }],
      waiting: [{ name: "parent" }],
    });

    const second = await drainJobs({ queue, db: fixture.db, handlers });
    expect(second.done.map(({ name }) => name)).toEqual(["child", "parent"]);
  },
);
