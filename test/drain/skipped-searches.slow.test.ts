/** The first check finds no blocked job, waiting parent or message. They arise during the run. */
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../support/fixture.js";
import { drizzle } from "../support/matrix/node-postgres-drizzle.js";
import { countRoundTrips } from "../support/round-trips.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const plain = defineJob({ payload: z.null() });
const queue = createQueue({
  jobs: {
    parent: plain,
    child: plain,
    waiter: plain,
    sender: plain,
    chain: plain,
    ordered: defineJob({ payload: z.null(), orderingKey: () => "account" }),
    failing: defineJob({ payload: z.null(), whenFailed: { job: "followUp" } }),
    followUp: defineJob({ payload: failedJob(z.null()) }),
  },
  messages: { approved: z.null() },
  instrumentation: { event() {} },
});

const handlers = defineHandlers(queue, db, {
  parent: async ({ step }) => void (await step.jobs("child", [null, null])),
  child() {},
  async waiter({ step }) {
    await step.commit("ask", async (tx) => void (await queue.enqueue(tx, "sender", null)));
    await step.waitFor("approved", "order");
  },
  sender: ({ commit }) => commit((tx) => queue.send(tx, "approved", "order", null)),
  chain: ({ commit }) =>
    commit(async (tx) => {
      for (let n = 0; n < 3; n += 1) await queue.enqueue(tx, "ordered", null);
    }),
  ordered() {},
  failing() {
    throw new FailJob("This job has a follow-up.");
  },
  followUp() {},
});
// With one slot, the waiter is suspended before the sender starts.
const options = { queue, db, handlers, concurrency: 1 };
const maxDuration = { minutes: 1 };

const readDoneJobs = async (): Promise<string> =>
  (
    await fixture.rows<{ name: string }>(
      "select name from queue_jobs where status = 'done' order by id",
    )
  )
    .map(({ name }) => name)
    .join(" ");

describe.each([
  ["parent", "parent child child"],
  ["waiter", "waiter sender"],
  ["chain", "chain ordered ordered ordered"],
  ["failing", "followUp"],
] as const)("all that follows from the job %s", (name, expected) => {
  test.each(["warm", "new"])("finishes in one call of a %s drain", async (kind) => {
    const drain = createDrain({ ...options, maxDuration });
    if (kind === "warm") await drain.now();
    await queue.enqueueNow(db, name, null);
    expect(await drain.now()).toMatchObject({ nextDueAt: null });
    expect(await readDoneJobs()).toBe(expected);
  });

  test("finishes in one call of drainJobs", async () => {
    await queue.enqueueNow(db, name, null);
    await drainJobs(options);
    expect(await readDoneJobs()).toBe(expected);
  });

  test("finishes on a worker that lets the database sleep", async () => {
    await createWorker({ ...options, letDatabaseSleep: { hours: 1 } }).start();
    await queue.enqueueNow(db, name, null);
    await expect.poll(readDoneJobs).toBe(expected);
  });
});

test("a drain sends none of the searches that its check has proved empty", async () => {
  const counter = await countRoundTrips(fixture.url);
  const client = new pg.Pool({ connectionString: counter.url });
  onTestFinished(() => client.end().then(counter.close));
  const drain = createDrain({ ...options, db: drizzle({ client }), maxDuration });
  const searches = ["search_heads", "detect_legacy_rows", "recover_lost_wake_ups"];
  const listSearches = async () => {
    await queue.enqueueNow(db, "child", null);
    counter.reset();
    await drain.now();
    return searches.filter((label) => counter.labels().includes(label));
  };
  expect(await listSearches(), "in a new drain").toEqual([]);
  await fixture.rows(
    "insert into queue_steps (job_id, kind, name) select id, 'sleep', 'nap' from queue_jobs",
  );
  expect(await listSearches(), "in a warm drain").toEqual([]);
  await fixture.rows(`
    insert into queue_jobs (queue, name, payload, ordering_key, blockers, limit_key)
    values ('other', 'other', '{}', 'a', 1, null), ('other', 'other', '{}', null, 0, 'old');
    update queue_steps set kind = 'jobs', children = '{"name": "child", "count": 1, "ids": "{0}"}'`);
  expect(await listSearches(), "with a row for each").toEqual(searches);
});
