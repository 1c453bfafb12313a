import { createQueue, defineJob, migratePayload } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, forEveryJob, openFixture } from "../support/fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("each job that subscribes to a message parses it with its own payload schema", async () => {
  const date = z.codec(z.iso.datetime(), z.date(), {
    decode: (text) => new Date(text),
    encode: (value) => value.toISOString(),
  });
  const seen = z.object({ at: date, id: z.number().default(Math.random) });
  const length = z.string().transform((text) => text.length);
  const queue = createQueue({
    messages: { seen, said: length, tick: z.void() },
    jobs: {
      decoded: defineJob({ on: "seen", payload: seen }),
      raw: defineJob({
        on: "seen",
        payload: z.object({ at: z.string(), id: z.number().optional() }),
      }),
      counted: defineJob({ on: "said", payload: length }),
      ticked: defineJob({ on: "tick", payload: z.void() }),
    },
  });
  const at = "2030-01-01T00:00:00.000Z";
  await fixture.db.transaction(async (tx) => {
    await queue.send(tx, "seen", "a", { at });
    await queue.send(tx, "said", "a", "hello");
    await queue.send(tx, "tick", "a", undefined);
  });
  const payloadsByJob = new Map<string, unknown>();
  const note = ({ job, payload }: { job: { name: string }; payload: unknown }): void => {
    payloadsByJob.set(job.name, payload);
  };
  await drainJobs({ queue, db: fixture.db, handlers: forEveryJob(queue, note) });
  const [row] = await fixture.rows(
    "select value -> 'id' as id from queue_messages order by sent_at",
  );
  expect(Object.fromEntries(payloadsByJob)).toStrictEqual({
    decoded: { at: new Date(at), id: row?.["id"] },
    raw: { at, id: row?.["id"] },
    counted: 5,
    ticked: undefined,
  });
});

test("a subscriber with a new name and payload shape handles messages sent by the previous version", async () => {
  const from = z.object({ name: z.string() });
  const earlier = createQueue({
    messages: { joined: from },
    jobs: { greet: defineJob({ on: "joined", payload: from }) },
  });
  const joined = migratePayload({
    from,
    to: z.object({ names: z.array(z.string()) }),
    migrate: ({ name }) => ({ names: [name] }),
  });
  const queue = createQueue({
    messages: { joined },
    jobs: { welcome: defineJob({ on: "joined", payload: joined, earlierNames: ["greet"] }) },
  });
  await fixture.db.transaction(async (tx) => {
    await earlier.send(tx, "joined", "a", { name: "ada" });
    await queue.send(tx, "joined", "b", { names: ["ben"] });
  });
  const names: string[] = [];
  await drainJobs({
    queue,
    db: fixture.db,
    handlers: { welcome: ({ payload }) => void names.push(...payload.names) },
  });
  expect(names.sort()).toEqual(["ada", "ben"]);
});

const fastRetry = { backoff: { milliseconds: 1 } };

test("a subscriber with an ordering key receives each message once and in order, despite retries", async () => {
  const queue = createQueue({
    messages: { counted: z.number() },
    jobs: {
      count: defineJob({ ...fastRetry, payload: z.null() }),
      note: defineJob({ ...fastRetry, on: "counted", payload: z.number(), orderingKey: () => "a" }),
    },
  });
  await queue.enqueueNow(fixture.db, "count", null);
  const noted: number[] = [];
  await drainJobs({
    queue,
    db: fixture.db,
    runsScheduled: true,
    concurrency: 4,
    handlers: {
      async count({ job, step, commit }) {
        await step.commit("first", (tx) => queue.send(tx, "counted", "a", 1));
        await commit(async (tx) => {
          await Promise.all([2, 3].map((number) => queue.send(tx, "counted", "a", number)));
          if (job.attempt === 1) throw new Error("Not yet.");
        });
      },
      note({ job, payload }) {
        if (payload === 1 && job.attempt === 1) throw new Error("Not yet.");
        noted.push(payload);
      },
    },
  });
  expect(noted).toEqual([1, 2, 3]);
});

test("step.waitFor skips duplicate messages and the message that started its own job", async () => {
  const queue = createQueue({
    messages: { changed: z.number() },
    jobs: {
      watch: defineJob({ payload: z.literal(0) }),
      remind: defineJob({ on: "changed", payload: z.number() }),
    },
  });
  await fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "watch", 0);
    for (const number of [1, 1, 2])
      await queue.send(tx, "changed", "cart", number, { idempotencyKey: [number] });
  });
  const received: unknown[] = [];
  await drainJobs({
    queue,
    db: fixture.db,
    runsScheduled: true,
    handlers: {
      async watch({ step }) {
        received[0] = [
          await step.waitFor("changed", "cart"),
          await step.waitFor("changed", "cart", { as: "second" }),
        ];
      },
      async remind({ payload, step }) {
        received[payload] = (await step.waitFor("changed", "cart", { hours: 1 })) ?? "nothing";
      },
    },
  });
  expect(received).toEqual([[1, 2], 2, "nothing"]);
});

test("a job started by a message inherits the sender's context", async () => {
  const user = z.object({ user: z.string() });
  let current: string | undefined;
  const queue = createQueue({
    messages: { joined: user },
    jobs: { greet: defineJob({ on: "joined", payload: user, tags: (payload) => payload }) },
    context: { schema: z.string(), tenant: false, current: () => current },
  });
  await fixture.db.transaction(async (tx) => {
    await expect(queue.send(tx, "joined", "a", { user: "nobody" })).rejects.toThrow("is missing");
    await queue.send(tx, "joined", "a", { user: "ada" }, { context: "given" });
    current = "current";
    await queue.send(tx, "joined", "b", { user: "ben" });
  });
  expect(await fixture.rows("select context, tags from queue_jobs order by id")).toEqual([
    { context: "given", tags: { user: "ada" } },
    { context: "current", tags: { user: "ben" } },
  ]);
  expect(await fixture.rows("select from queue_messages")).toHaveLength(2);
});
