import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { awaitAllCallbacks, consumeCallback } from "@langchain/core/callbacks/promises";
import { FakeListChatModel } from "@langchain/core/utils/testing";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, type Output } from "drizzle-queue/worker";
import PQueue from "p-queue";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import * as example from "../../../examples/langchain/answer.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import type { Args } from "./app.js";
import { createLimiter, createPQueue, LIBRARIES, type Limiter, TENANTS } from "./limiters.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const DRAIN = { runsScheduled: true, timeout: { seconds: 25 } };
const admin = createAdmin({ queue: example.queue });
const readTexts = (ids: readonly number[]) =>
  Promise.all(ids.map(async (id) => (await admin.readOutput(fixture.db, id))?.chunks.join("")));

const answer = defineJob({ payload: z.string(), output: z.string() });
const jobs = { answer, other: answer };

/** Runs `write` in three jobs, which then sleep and are replayed. `names` are those of the jobs. */
async function run(write: (args: Args) => unknown, names: readonly (keyof typeof jobs)[] = []) {
  const { db, spy } = fixture;
  const queue = createQueue({ jobs, instrumentation: spy.listener });
  const ids: number[] = [];
  for (const [at, tenant] of TENANTS.entries())
    ids.push((await queue.enqueueNow(db, names[at] ?? "answer", tenant)).id);
  const handler = async (args: Args) => {
    await write(args);
    await args.step.sleep("pause", { hours: 1 });
  };
  const handlers = { answer: handler, other: handler } as never;
  await drainJobs({ queue, db, handlers, concurrency: 3, ...DRAIN });
  const failures = spy.all("job.failed").map(({ error }) => error.code);
  return { ids, texts: await readTexts(ids), failures };
}

const WHOLE = { texts: TENANTS, failures: [] };
const REFUSED = { failures: TENANTS.map(() => "STEP_MISUSED") };

async function* streamOf(text: string) {
  yield await Promise.resolve(text);
}

test.for(Object.entries(LIBRARIES))("a step keeps what it writes inside %s", async ([, create]) => {
  const limit = createLimiter(create(fixture.pool));
  const result = await run(({ payload, step }) =>
    step("ask", (_key, { output }) =>
      limit(() => {
        output.write(payload.slice(0, 2));
        return output.pipe(streamOf(payload.slice(2)));
      }),
    ),
  );
  expect(result).toMatchObject(WHOLE);
});

test.for(["write", "pipe"])(
  "every job is refused whose step calls the handler's output.%s in a limiter",
  async (way) => {
    const limit = createPQueue();
    const result = await run(({ payload, step, output }) =>
      step("ask", () =>
        limit(() => (way === "write" ? output.write(payload) : output.pipe(streamOf(payload)))),
      ),
    );
    expect(result).toMatchObject(REFUSED);
  },
);

const HEALTHY: Record<string, (args: Args, limit: Limiter) => Promise<unknown>> = {
  "calls the step inside the limiter": ({ payload, step }, limit) =>
    limit(() => step("ask", (_key, { output }) => output.write(payload))),
  "writes in the limiter, between its steps": async ({ payload, step, output }, limit) => {
    await step("ask", () => payload);
    await limit(() => output.write(payload));
  },
  "pipes outside a step while a step uses the limiter": ({ payload, step, output }, limit) =>
    Promise.all([output.pipe(streamOf(payload)), step("ask", () => limit(() => sleep(5)))]),
};

test.for(Object.entries(HEALTHY))("keeps the output of a job that %s", async ([, handler]) => {
  const limit = createPQueue();
  expect(await run((args) => handler(args, limit))).toMatchObject(WHOLE);
});

test("a handler may write in the context of a finished step, while another step runs", async () => {
  const result = await run(async ({ payload, step, output }) => {
    const limiter = new PQueue({ concurrency: 1 });
    const hasWritten = createGate();
    const slow = step("slow", () => hasWritten.opened);
    const isQueued = createGate();
    await step("ask", () => void limiter.add(() => isQueued.opened));
    const written = limiter.add(() => output.write(payload));
    isQueued.open();
    await Promise.all([written.finally(hasWritten.open), slow]);
  });
  expect(result).toMatchObject(WHOLE);
});

test("a handler may write in the context of a step of another kind of job", async () => {
  const limit = createPQueue();
  const hasSlot = createGate();
  const replayed = new Set<string>();
  const isWaiting = TENANTS.slice(1).map(() => createGate());
  const result = await run(
    async ({ payload, step, output }) => {
      if (payload === "acme")
        return step("ask", async (_key, own) => {
          hasSlot.open();
          await limit(() => Promise.all(isWaiting.map(({ opened }) => opened)));
          own.output.write(payload);
        });
      await hasSlot.opened;
      const gate = isWaiting[TENANTS.indexOf(payload) - 1];
      // The replay has no limiter to wait for.
      const written = replayed.has(payload)
        ? output.write(payload)
        : limit(() => output.write(payload));
      replayed.add(payload);
      return step("ask", () => (gate?.open(), written));
    },
    ["other"],
  );
  expect(result).toMatchObject(WHOLE);
});

test("a line that a step logs in a limiter is not mistaken for the replay of an earlier one", async () => {
  const limiters = [createPQueue(), createPQueue()];
  const { ids } = await run(async ({ step, log }) => {
    for (const [round, limit] of limiters.entries()) {
      await step(`ask ${round}`, () => limit(() => log.info("Asked")));
      await step.sleep(`read ${round}`, { hours: 1 });
    }
  });
  const logs = await Promise.all(ids.map((id) => admin.readOutput(fixture.db, id)));
  expect(logs.map((each) => each?.log.length)).toEqual([2, 2, 2]);
});

const ANSWER = "The quick brown fox";
const ANSWERS = { texts: TENANTS.map(() => ANSWER), failures: [] };
const slowCallback = { handleLLMEnd: () => sleep(30) };

async function streamWithCallback(output: Output<string>, options = {}) {
  const model = new FakeListChatModel({ responses: [ANSWER], sleep: 1, callbacks: [slowCallback] });
  const callbacks = [{ ...options, handleLLMNewToken: (token: string) => output.write(token) }];
  for await (const _ of await model.stream("Why?", { callbacks })) await setImmediate();
}

test("keeps the tokens that LangChain's background queue delivers after their step", async () => {
  const stepsEnded = TENANTS.map(() => createGate());
  void consumeCallback(() => Promise.all(stepsEnded.map(({ opened }) => opened)), false);
  const result = await run(async ({ payload, step }) => {
    const ended = stepsEnded[TENANTS.indexOf(payload)];
    await step("ask", (_key, { output }) => streamWithCallback(output)).finally(ended?.open);
    await awaitAllCallbacks();
  });
  expect(result).toMatchObject(ANSWERS);
});

test("keeps every token of a callback with awaitHandlers, however late LangChain's queue is", async () => {
  const jobsEnded = createGate();
  void consumeCallback(() => jobsEnded.opened, false);
  const result = await run(({ step }) =>
    step("ask", (_key, { output }) => streamWithCallback(output, { awaitHandlers: true })),
  ).finally(jobsEnded.open);
  await awaitAllCallbacks();
  expect(result).toMatchObject(ANSWERS);
});

test("refuses the handler's output in a callback, although LangChain swallows the error", async () => {
  const warn = vi.spyOn(console, "warn").mockImplementation(() => undefined);
  onTestFinished(() => warn.mockRestore());
  const result = await run(({ step, output }) =>
    step("ask", () => streamWithCallback(output).then(awaitAllCallbacks)),
  );
  expect(result).toMatchObject(REFUSED);
});

test("the LangChain example keeps every token of ten answers, beside a slow callback", async () => {
  const { db } = fixture;
  const model = new FakeListChatModel({ responses: [ANSWER], sleep: 1, callbacks: [slowCallback] });
  const ids: number[] = [];
  while (ids.length < 10) ids.push((await example.queue.enqueueNow(db, "answer", "Why?")).id);
  const handlers = example.createHandlers(db, model);
  await drainJobs({ queue: example.queue, db, handlers, concurrency: 10, ...DRAIN });
  await awaitAllCallbacks();
  expect(await readTexts(ids)).toEqual(ids.map(() => ANSWER + ANSWER));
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
