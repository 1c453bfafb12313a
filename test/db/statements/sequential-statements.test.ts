import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../../support/fixture.js";

// node-postgres warns about concurrent queries on a client only once per process, so these tests
// count the queries in flight instead.

const queue = createQueue({
  jobs: { first: defineJob({ payload: z.void() }), next: defineJob({ payload: z.void() }) },
});
const beforeCommit = () => Promise.resolve();

let fixture: Fixture;
let maxInFlight = 0;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(async () => {
  await fixture.clear();
  maxInFlight = 0;
});
afterAll(() => fixture.close());

/**
 * Wraps a client to count its queries in flight. Like pg-native, the wrapper has no `connection`.
 */
function withQueryCounter<C extends pg.ClientBase>(client: C): C {
  let inFlight = 0;
  const query = (config: pg.QueryConfig, values: unknown[]) => {
    inFlight += 1;
    maxInFlight = Math.max(maxInFlight, inFlight);
    return client.query(config, values).finally(() => (inFlight -= 1));
  };
  return new Proxy(client, {
    get(target, key) {
      if (key === "connection") return undefined;
      return key === "query" ? query : Reflect.get(target, key);
    },
  });
}

async function openSingleClient() {
  const client = new pg.Client(fixture.url);
  await client.connect();
  return {
    db: drizzle({ client: withQueryCounter(client) }),
    [Symbol.asyncDispose]: () => client.end(),
  };
}

const handlers = defineHandlers(queue, {
  first: ({ commit }) => commit(async (tx) => void (await queue.enqueue(tx, "next", undefined))),
  next: () => undefined,
});

const readCounts = async () => ({
  enqueued: (await fixture.rows("select from queue_jobs where name = 'next'")).length,
  maxInFlight,
});

test("an enqueue after a beforeCommit hook sends no concurrent queries to a pg-native client", async () => {
  const pool = new pg.Pool({ connectionString: fixture.url });
  const connect = pool.connect.bind(pool);
  Object.assign(pool, {
    connect: (callback?: never) =>
      callback ? connect(callback) : connect().then(withQueryCounter),
  });
  await queue.enqueueNow(fixture.db, "first", undefined);
  await drainJobs({ queue, db: drizzle(pool), handlers, beforeCommit });
  await pool.end();
  expect(await readCounts()).toEqual({ enqueued: 1, maxInFlight: 1 });
});

test("an enqueue in runHandler sends one statement at a time to a non-pooled client", async () => {
  await using single = await openSingleClient();
  const job = { name: "first", payload: undefined } as const;
  await runHandler({ queue, db: single.db, handlers, beforeCommit, ...job });
  expect(await readCounts()).toEqual({ enqueued: 1, maxInFlight: 1 });
});

test("enqueue sends one query at a time in a second transaction opened inside commit()", async () => {
  await using single = await openSingleClient();
  const elsewhere = defineHandlers(queue, {
    ...handlers,
    first: ({ commit }) =>
      commit(() =>
        single.db.transaction(async (tx) => void (await queue.enqueue(tx, "next", undefined))),
      ),
  });
  await queue.enqueueNow(fixture.db, "first", undefined);
  await drainJobs({ queue, db: fixture.db, handlers: elsewhere, beforeCommit });
  expect(await readCounts()).toEqual({ enqueued: 1, maxInFlight: 1 });
});
