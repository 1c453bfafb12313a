/** What a jump of the test clock costs. Each statement is a round trip to a distant database. */
import { setTimeout as pause } from "node:timers/promises";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { openPageCountingSession } from "../support/pages-read.js";

const queue = createQueue({
  jobs: {
    nap: defineJob({ payload: z.int() }),
    note: defineJob({ payload: z.int(), idempotencyKey: String, keepKey: { hours: 1 } }),
  },
});

let fixture: Fixture;
let ran: string[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  ran = [];
  await fixture.clear();
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  async nap({ payload: sleeps, step }) {
    for (let day = 0; day < sleeps; day += 1) await step.sleep(`day ${day}`, { days: 1 });
  },
  note: () => void ran.push("note"),
});

async function sleepFor(days: number, db: NodePgDatabase): Promise<void> {
  const { id } = await queue.enqueueNow(fixture.db, "nap", days);
  const timeout = { minutes: 1 };
  const { done } = await drainJobs({ queue, db, handlers, runsScheduled: true, timeout });
  expect(done).toContainEqual(expect.objectContaining({ id }));
}

test("a sleep adds only one statement to the checks for due work", async () => {
  const labels: unknown[] = [];
  const logQuery = (text: string): void => void labels.push(/drizzle-queue:(\w+)/.exec(text)?.[1]);
  await sleepFor(2, drizzle(fixture.pool, { logger: { logQuery } }));
  expect(labels.filter((label) => label !== "find_next_due")).toEqual([
    "list_due_times",
    "advance_time",
    "advance_time",
  ]);
});

test("the worker sends no claim between the check and the jump, and then runs a job that arrived", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url });
  onTestFinished(() => pool.end());
  const query = pool.query.bind(pool) as (...args: unknown[]) => Promise<unknown>;
  let ranBeforeJump: readonly string[] | undefined;
  Reflect.set(pool, "query", async (...args: unknown[]) => {
    if (JSON.stringify(args[0]).includes("advance_time")) {
      await queue.enqueueNow(fixture.db, "note", 1);
      // Ten poll intervals.
      await pause(100);
      ranBeforeJump = [...ran];
    }
    return query(...args);
  });
  await sleepFor(1, drizzle(pool));
  expect({ ranBeforeJump, ran }).toEqual({ ranBeforeJump: [], ran: ["note"] });
});

test("a sleep does not read the jobs of other queues, and needs one connection of the pool", async () => {
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload)
    select 'other', 'other', to_jsonb(repeat('x', 1500)) from generate_series(1, 5000);
    analyze queue_jobs`);
  const [table] = await fixture.rows("select relpages from pg_class where relname = 'queue_jobs'");
  const session = openPageCountingSession(fixture);
  onTestFinished(session.close);
  const pages = await session.countPagesRead(() => sleepFor(1, session.db));
  expect(pages).toBeLessThan(Number(table?.["relpages"]));
});
