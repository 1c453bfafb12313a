import { AsyncResource } from "node:async_hooks";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { awaitAllCallbacks } from "@langchain/core/callbacks/promises";
import { FakeListChatModel } from "@langchain/core/utils/testing";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import pLimit from "p-limit";
import PQueue from "p-queue";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { z } from "zod";
import * as example from "../../../examples/langchain/answer.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import type { Args } from "./app.js";
import { createLimiter, createPQueue, type Limiter, TENANTS } from "./limiters.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => {
  vi.unstubAllEnvs();
  return fixture.clear();
});
afterAll(() => fixture.close());

const DRAIN = { runsScheduled: true, timeout: { seconds: 25 } };
const admin = createAdmin({ queue: example.queue });
const readTexts = (ids: readonly number[]) =>
  Promise.all(ids.map(async (id) => (await admin.readOutput(fixture.db, id))?.chunks.join("")));

/** The warning comes once per name and process, so each test has names of its own. */
let nameCount = 0;

/** Runs `write` in three jobs, which then sleep and are replayed. */
async function run(write: (args: Args) => unknown, { hasOneName = true } = {}) {
  const names = TENANTS.map((_, at) => `answer${hasOneName && at > 0 ? nameCount : ++nameCount}`);
  const forEachName = <T>(value: () => T) => Object.fromEntries(names.map((n) => [n, value()]));
  const jobs = forEachName(() => defineJob({ payload: z.string(), output: z.string() }));
  const queue = createQueue({ jobs, instrumentation: fixture.spy.listener });
  const ids: number[] = [];
  for (const [at, tenant] of TENANTS.entries())
    ids.push((await queue.enqueueNow(fixture.db, names[at] as string, tenant)).id);
  const handlers = forEachName(() => async (args: Args) => {
    await write(args);
    await args.step.sleep("pause", { hours: 1 });
  });
  const { db, spy } = fixture;
  await drainJobs({ queue, db, handlers: handlers as never, concurrency: 3, ...DRAIN });
  expect(spy.all("job.done")).toHaveLength(TENANTS.length);
  return { texts: await readTexts(ids), warnings: spy.all("handler.context_lost") };
}

async function* streamOf(text: string) {
  yield await Promise.resolve(text);
}

test.for(["write", "pipe"])("warns once if output.%s runs in another job's step", async (way) => {
  const limit = createPQueue();
  const { warnings } = await run(({ payload, step, output }) =>
    step("ask", () =>
      limit(() => (way === "write" ? output.write(payload) : output.pipe(streamOf(payload)))),
    ),
  );
  expect(warnings).toEqual([
    expect.objectContaining({ advice: expect.stringContaining("AsyncResource.bind") }),
  ]);
});

const HEALTHY: Record<string, (args: Args, limit: Limiter) => Promise<unknown>> = {
  "binds its function": ({ payload, step, output }, limit) =>
    step("ask", () => limit(AsyncResource.bind(() => output.write(payload)))),
  "writes after it has awaited the limiter": ({ payload, step, output }, limit) =>
    step("ask", async () => output.write(await limit(() => payload))),
  "calls the step inside the limiter": ({ payload, step, output }, limit) =>
    limit(() => step("ask", () => output.write(payload))),
  "writes in the limiter, between its steps": async ({ payload, step, output }, limit) => {
    await step("ask", () => payload);
    await limit(() => output.write(payload));
  },
  "pipes outside a step while a step uses the limiter": ({ payload, step, output }, limit) =>
    Promise.all([output.pipe(streamOf(payload)), step("ask", () => limit(() => sleep(5)))]),
};

test.for(Object.entries(HEALTHY))("keeps the output of a job that %s", async ([, handler]) => {
  const limit = createPQueue();
  expect(await run((args) => handler(args, limit))).toEqual({ texts: TENANTS, warnings: [] });
});

test("keeps the output that is written inside p-limit 7, which restores the context", async () => {
  const limit = createLimiter(pLimit(1));
  const result = await run(({ payload, step, output }) =>
    step("ask", () => limit(() => output.write(payload))),
  );
  expect(result).toEqual({ texts: TENANTS, warnings: [] });
});

test("does not warn if only the steps of another kind of job use the limiter", async () => {
  const limit = createPQueue();
  const hasSlot = createGate();
  const { warnings } = await run(
    async ({ payload, step, output }) => {
      if (payload === "acme")
        return step("ask", () => {
          hasSlot.open();
          return limit(() => 1);
        });
      await hasSlot.opened;
      const written = limit(() => output.write(payload));
      return step("wait", () => written);
    },
    { hasOneName: false },
  );
  expect(warnings).toEqual([]);
});

const ANSWER = "The quick brown fox";
const slowCallback = { handleLLMEnd: () => sleep(30) };

function streamWithCallback({ payload, step, output }: Args) {
  const model = new FakeListChatModel({ responses: [ANSWER], sleep: 1, callbacks: [slowCallback] });
  const callbacks = [
    { handleLLMStart: () => sleep(3), handleLLMNewToken: (token: string) => output.write(token) },
  ];
  return step("ask", async () => {
    for await (const _ of await model.stream(payload, { callbacks })) await setImmediate();
  });
}

test("warns if LangChain's background callbacks write the output", async () => {
  const { warnings } = await run(streamWithCallback);
  await awaitAllCallbacks();
  expect(warnings).toHaveLength(1);
});

test("keeps every token if LangChain awaits its callbacks", async () => {
  vi.stubEnv("LANGCHAIN_CALLBACKS_BACKGROUND", "false");
  expect(await run(streamWithCallback)).toEqual({ texts: TENANTS.map(() => ANSWER), warnings: [] });
});

test("the LangChain example keeps every token of ten answers, beside a slow callback", async () => {
  const { db, spy } = fixture;
  const model = new FakeListChatModel({ responses: [ANSWER], sleep: 1, callbacks: [slowCallback] });
  const ids: number[] = [];
  while (ids.length < 10) ids.push((await example.queue.enqueueNow(db, "answer", "Why?")).id);
  const handlers = example.createHandlers(db, model);
  const queue = { ...example.queue, instrumentation: spy.listener };
  await drainJobs({ queue, db, handlers, concurrency: 10, ...DRAIN });
  await awaitAllCallbacks();
  expect(await readTexts(ids)).toEqual(ids.map(() => ANSWER + ANSWER));
  expect(spy.all("handler.context_lost")).toEqual([]);
});

test.for([
  ["inside the limiter keeps its slot", "handler", 1],
  ["frees the slot if around uses the limiter", "around", 0],
] as const)("a sleep %s", async ([, place, pending]) => {
  const limiter = new PQueue({ concurrency: 1 });
  const limitIn = <T>(here: string, task: () => Promise<T>) =>
    here === place ? limiter.add(task) : task();
  const { db, spy } = fixture;
  await example.queue.enqueueNow(db, "answer", "Why?");
  const worker = createWorker({
    queue: example.queue,
    db,
    instrumentation: spy.listener,
    around: (_, runJob) => limitIn("around", () => runJob()),
    handlers: { answer: ({ step }) => limitIn("handler", () => step.sleep("nap", { hours: 1 })) },
  });
  await worker.start();
  await spy.next("job.waits");
  await worker.stop();
  expect(limiter.pending).toBe(pending);
});
