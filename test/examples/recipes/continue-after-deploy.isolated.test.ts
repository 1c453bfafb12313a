/** Runs the guide's "Continue after a deploy" as printed. On its clock, a page takes 6 seconds. */
import { once } from "node:events";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, beforeEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { evaluateDocsBlock } from "../../docs/evaluate-block.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { NEVER_MS, setTiming, withPatientShutdown } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";
import { snoozeIfLimited } from "./provider.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

const PAGE_MS = 6_000;
const PAGES = { from: 1, to: 8 };
const payload = z.object({ from: z.int(), to: z.int() });
const importOptions = {
  payload,
  idempotencyKey: ({ from, to }: z.output<typeof payload>) => `${from}-${to}`,
  orderingKey: () => "acme",
};
const queue = createQueue({
  jobs: {
    importPages: defineJob(importOptions),
    parent: defineJob({ payload }),
    next: defineJob({ payload: z.void(), orderingKey: () => "acme" }),
    note: defineJob({ payload: z.string() }),
  },
});

/** The imported pages, and what other jobs did, in order. */
let log: (number | string)[];
let nowMs = 0;
/** What happens during the next request for a page. A response replaces the page. */
const incidents = new Map<number, (signal: AbortSignal) => unknown>();
beforeEach(async () => {
  await fixture.clear();
  log = [];
  incidents.clear();
});

async function fetchPage(url: string, { signal }: { signal: AbortSignal }): Promise<Response> {
  const page = Number(url.split("/").at(-1));
  const incident = incidents.get(page);
  incidents.delete(page);
  const response = await incident?.(signal);
  if (response instanceof Response) return response;
  signal.throwIfAborted();
  nowMs += PAGE_MS;
  log.push(page);
  return new Response();
}

/** The handlers of an app that copied the recipe of 0.9.0. */
const oldHandlers = defineHandlers(queue, db, {
  importPages: async ({ payload: { from, to }, signal, commit }) => {
    try {
      for (; from <= to; from += 1) await fetchPage(`/${from}`, { signal });
    } catch (error) {
      if (!signal.aborted) throw error;
    }
    await commit(async (tx) => {
      if (from <= to) await queue.enqueue(tx, "importPages", { from, to });
    });
  },
  parent: async ({ payload: pages, step }) => {
    await step.job("importPages", pages);
    log.push("parent");
  },
  next: () => void log.push("next"),
  note: ({ payload: text }) => void log.push(text),
});
const handlers = evaluateDocsBlock("docs/guide/recipes.md", "importPages", "handlers", {
  z,
  db,
  defineJob,
  createQueue: () => queue,
  defineHandlers: (_queue: object, _db: object, recipe: object) => ({ ...oldHandlers, ...recipe }),
  fetch: fetchPage,
  snoozeIfLimited,
  Date: { now: () => nowMs },
}) as typeof oldHandlers;
const app = { queue, db, handlers, concurrency: 1, instrumentation: [] };

/** Runs a worker, and stops it during a page that outlasts the grace period. */
async function abortAt(page: number, options = app): Promise<void> {
  const reached = createGate();
  incidents.set(page, (signal) => (reached.open(), once(signal, "abort")));
  const worker = createWorker(options);
  await worker.start();
  await reached.opened;
  await withPatientShutdown(() => worker.stop({ gracePeriod: { seconds: 0 } }));
}

async function finish(): Promise<void> {
  const worker = createWorker(app);
  await worker.start();
  await waitUntil(
    "all jobs are done",
    async () => (await fixture.rows("select from queue_jobs where status <> 'done'")).length === 0,
  );
  await worker.stop();
}

test.for([70, 150])("a deploy repeats no page, %i ms from the database", async (roundTripMs) => {
  const proxy = await createTcpProxy(fixture.url);
  // During a long job, the connections of the pool idle out.
  const client = new pg.Pool({ connectionString: proxy.url, idleTimeoutMillis: 1 });
  onTestFinished(() => client.end().then(() => proxy.close()));
  await queue.enqueueNow(db, "importPages", PAGES);
  const worker = createWorker({ ...app, db: drizzle({ client }) });
  const stopped = new Promise((resolve) => {
    incidents.set(2, () => {
      proxy.delay(roundTripMs / 2);
      resolve(worker.stop());
    });
  });
  // Five pages later, the grace period is over.
  incidents.set(7, (signal) => once(signal, "abort"));
  await worker.start();
  await stopped;
  expect(await fixture.rows("select status, payload from queue_jobs")).toEqual([
    { status: "queued", payload: { from: 4, to: 8 } },
  ]);
  incidents.clear();
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
});

test("an abort during the first page loses nothing, and the idempotency key stays taken", async () => {
  const { id } = await queue.enqueueNow(db, "importPages", PAGES);
  await abortAt(1);
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
  expect(await queue.enqueueNow(db, "importPages", PAGES)).toMatchObject({ id, created: false });
});

test("the next job of the ordering key waits for the last page", async () => {
  await queue.enqueueNow(db, "importPages", PAGES);
  await queue.enqueueNow(db, "next", undefined);
  await abortAt(4);
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8, "next"]);
});

test("a parent waits for the last page", async () => {
  await queue.enqueueNow(db, "parent", PAGES);
  await abortAt(4);
  expect(await fixture.rows("select from queue_jobs where status = 'done'")).toEqual([]);
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8, "parent"]);
});

test("a page that outlasts the grace period repeats only the pages since the restart", async () => {
  await queue.enqueueNow(db, "importPages", PAGES);
  await abortAt(5);
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 4, 5, 6, 7, 8]);
});

test("a page that outlasts the interval is saved, and one that fails is not skipped", async () => {
  incidents.set(1, () => (nowMs += 60_000));
  incidents.set(2, () => new Response(null, { status: 503 }));
  await queue.enqueueNow(db, "importPages", PAGES, { maxAttempts: 1 });
  await createDrain({ ...app, maxDuration: { minutes: 1 } }).now();
  expect(await fixture.rows("select status, payload from queue_jobs")).toEqual([
    { status: "failed", payload: { from: 2, to: 8 } },
  ]);
});

test("a page that fails within a round repeats no earlier page, and uses no attempt", async () => {
  incidents.set(3, () => new Response(null, { status: 503 }));
  await queue.enqueueNow(db, "importPages", PAGES, { maxAttempts: 1 });
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
});

test("a drain continues the job after an earlier call's deadline", async () => {
  await queue.enqueueNow(db, "importPages", PAGES);
  incidents.set(1, (signal) => once(signal, "abort"));
  await waitUntil("a call has ended during page 1", async () => {
    await withPatientShutdown(() => createDrain({ ...app, maxDuration: { seconds: 5 } }).now());
    return incidents.size === 0;
  });
  // Unless it started late, the job has timed out, and waits for its backoff.
  await fixture.rows("update queue_jobs set available_at = least(available_at, now())");
  await createDrain({ ...app, maxDuration: { minutes: 1 } }).now();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
  expect(await fixture.rows("select status from queue_jobs")).toEqual([{ status: "done" }]);
});

test("the job takes turns with a backlog that keeps refilling", async () => {
  for (const page of [1, 4, 7])
    incidents.set(page, async () => {
      for (const text of ["a", "b"]) await queue.enqueueNow(db, "note", text);
    });
  await queue.enqueueNow(db, "importPages", PAGES);
  await finish();
  expect(log).toEqual([1, 2, 3, "a", "b", 4, 5, 6, "a", "b", 7, 8, "a", "b"]);
});

test("a job that the old recipe has handed over continues", async () => {
  setTiming({ poolPauseMs: NEVER_MS });
  await queue.enqueueNow(db, "importPages", PAGES);
  // It commits after the abort, which its definition must allow.
  const importPages = defineJob({ ...importOptions, doneOnReturn: true });
  const oldQueue = createQueue({ jobs: { ...queue.jobs, importPages } });
  await abortAt(3, { ...app, queue: oldQueue as never, handlers: oldHandlers });
  await abortAt(3);
  await finish();
  expect(log).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
});
