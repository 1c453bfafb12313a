import { Readable } from "node:stream";
import * as ai7 from "ai";
import { MockLanguageModelV3 } from "ai/test";
import * as ai6 from "ai-6";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createTestSteps, runHandler } from "drizzle-queue/testing";
import { createWorker, type HandlerContext, type Output } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import type { ModelPart } from "../../../examples/agent/model.js";
import { withResolvers } from "../../../src/base/with-resolvers.js";
import { DRIVERS } from "../../support/drivers.js";
import { openFixture } from "../../support/fixture.js";

const queue = createQueue({
  jobs: { tell: defineJob({ payload: z.void(), output: z.string(), backoff: () => 0 }) },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Db = typeof fixture.db;
type Args = HandlerContext<typeof queue.jobs.tell, "tell", TxOf<Db>, typeof queue.jobs>;
type Tell = (args: Args) => Promise<void>;
type Callback = (first: unknown, thisTry: { readonly output: Output<string> }) => unknown;

const job = { queue, db: fixture.db, name: "tell", payload: undefined } as const;
const runInKit = (tell: Tell, steps = createTestSteps(queue)) =>
  runHandler({ ...job, handlers: { tell }, steps });
const MISUSED = { code: "STEP_MISUSED", message: expect.stringContaining('Step "ask" used') };
const RETRIES = { maxAttempts: 2, backoff: { seconds: 0 } };

const STEPS: Record<string, (args: Args, callback: Callback) => Promise<unknown>> = {
  step: ({ step }, callback) => step("ask", callback),
  "a step with options": ({ step }, callback) => step("ask", callback, RETRIES),
  "a step in a race": ({ step }, callback) => step.race([step("ask", callback)]),
  "step.commit": ({ step }, callback) => step.commit("ask", callback),
  "step.commit with options": ({ step }, callback) => step.commit("ask", callback, RETRIES),
};

describe.for(Object.entries(STEPS))("%s", ([, ask]) => {
  test("keeps its output at a replay, wherever it was written", async () => {
    const called = withResolvers<Output<string>>();
    const written = called.promise.then((output) => output.write("whole"));
    const tell: Tell = async (args) => {
      await ask(args, (_, { output }) => (called.resolve(output), written));
      await args.step.sleep("nap", { days: 1 });
    };
    const steps = createTestSteps(queue);
    await runInKit(tell, steps);
    steps.pass({ days: 1 });
    expect(await runInKit(tell, steps)).toMatchObject({ kind: "done", output: ["whole"] });
  });

  test.for<[string, (write: () => Promise<void>) => Promise<unknown>]>([
    ["lets the error through", (write) => write()],
    ["swallows the error", (write) => write().catch(() => undefined)],
    ["throws another error", (write) => write().catch(() => Promise.reject(new Error("503")))],
  ])("fails the job if it uses the handler's output and %s", async ([, call]) => {
    let hasFallenBack = false;
    const end = await runInKit(async (args) => {
      await ask(args, () => call(async () => args.output.write("lost"))).catch(() =>
        args.step("fallback", () => (hasFallenBack = true)),
      );
    });
    expect(end).toMatchObject({ kind: "fail", error: MISUSED, output: [] });
    expect(hasFallenBack).toBe(false);
  });

  test.for<[string, (output: Output<string>) => unknown]>([
    ["write", (output) => output.write("lost")],
    ["pipe", (output) => output.pipe(Readable.from(["lost"]))],
  ])("fails the job, not the process, if a listener calls the handler's %s", async ([, use]) => {
    const uncaught: unknown[] = [];
    const listen = (output: Output<string>) =>
      new Promise((resolve) => {
        const stdout = Readable.from(["one", "two"]).on("end", resolve);
        stdout.on("data", () => {
          try {
            use(output);
          } catch (error) {
            uncaught.push(error);
          }
        });
      });
    const end = await runInKit(async (args) => void (await ask(args, () => listen(args.output))));
    expect(uncaught).toEqual([]);
    expect(end).toMatchObject({ kind: "fail", error: MISUSED, output: [] });
  });
});

test("the test kit refuses the handler's output in a step without a database too", async () => {
  const tell: Tell = ({ step, output }) => step("ask", () => output.write("lost"));
  const end = await runHandler({ ...job, db: undefined, handlers: { tell: tell as never } });
  expect(end).toMatchObject({ kind: "fail", error: MISUSED });
});

test.for([false, true])(
  "a step's output names the missing schema of a job that has none (it has logged: %s)",
  async (hasLogged) => {
    const end = await runHandler({
      queue: createQueue({ jobs: { mute: defineJob({ payload: z.void() }) } }),
      name: "mute",
      payload: undefined,
      handlers: {
        async mute({ step, log }) {
          if (hasLogged) log.info("Begun");
          await step("ask", (_key, { output }) => output.write("text" as never));
        },
      },
    });
    const message = expect.stringContaining('Job "mute" has no output');
    expect(end).toMatchObject({ error: { code: "INVALID_OPTION", message } });
  },
);

describe.for([
  ["AI SDK 6", ai6.streamText as never as typeof ai7.streamText],
  ["AI SDK 7", ai7.streamText],
] as const)("in the callbacks of %s", ([, streamText]) => {
  async function ask(output: Output<string>): Promise<void> {
    const chunks = [
      { type: "text-start", id: "text" },
      { type: "text-delta", id: "text", delta: "whole" },
      { type: "text-end", id: "text" },
      {
        type: "finish",
        finishReason: { unified: "stop" },
        usage: { inputTokens: {}, outputTokens: {} },
      },
    ] as ModelPart[];
    const stream = ai7.simulateReadableStream({ chunks, chunkDelayInMs: null });
    await streamText({
      model: new MockLanguageModelV3({ doStream: { stream } }),
      prompt: "Hi",
      onFinish: ({ text }) => output.write(text),
    }).consumeStream();
  }

  test("a step writes to its own output", async () => {
    const end = await runInKit(({ step }) => step("ask", (_key, { output }) => ask(output)));
    expect(end).toMatchObject({ kind: "done", output: ["whole"] });
  });

  test("the handler's output fails the job, although the SDK swallows the error", async () => {
    const end = await runInKit(({ step, output }) => step("ask", () => ask(output)));
    expect(end).toMatchObject({ kind: "fail", error: MISUSED });
  });
});

const RUNNERS: Record<string, (db: Db, tell: Tell) => Promise<unknown>> = {
  async worker(db, tell) {
    const instrumentation = fixture.spy.listener;
    const ended = () => fixture.spy.all("job.done").length + fixture.spy.all("job.failed").length;
    const before = ended();
    await using worker = createWorker({ queue, db, instrumentation, handlers: { tell } });
    await worker.start();
    await expect.poll(ended, { interval: 10, timeout: 20_000 }).toBe(before + 1);
  },
  drain: (db, tell) =>
    createDrain({
      queue,
      db,
      instrumentation: fixture.spy.listener,
      handlers: { tell },
      maxDuration: { seconds: 30 },
    }).now(),
};

describe.for(DRIVERS)("on $driver", ({ open }) => {
  test.for(Object.entries(RUNNERS))(
    "a %s rolls back a refused step.commit, and finishes the job after the fix and a requeue",
    async ([, runJobs]) => {
      const app = open(fixture.url);
      onTestFinished(app.close);
      const db = app.db as never as Db;
      await fixture.rows("drop table if exists refunds; create table refunds ()");
      const tell =
        (isFixed: boolean): Tell =>
        async ({ step, output }) => {
          output.write("head");
          await step.commit("ask", async (tx, own) => {
            await tx.execute(sql`insert into refunds default values`);
            await Promise.allSettled([
              (async () => (isFixed ? own.output : output).write("body"))(),
            ]);
          });
        };
      const { id } = await queue.enqueueNow(db, "tell", undefined);
      await runJobs(db, tell(false));
      expect(fixture.spy.all("job.failed")).toMatchObject([{ error: MISUSED }]);
      await admin.requeue(db, id);
      await runJobs(db, tell(true));
      expect((await fixture.job(id))?.status).toBe("done");
      expect((await admin.readOutput(db, id))?.chunks).toEqual(["head", "body"]);
      expect(await fixture.rows("select from refunds")).toHaveLength(1);
    },
  );
});

describe("a step's output after its try has ended", () => {
  test("is dropped if the try threw, and kept at a replay if it returned", async () => {
    const outputs: Output<string>[] = [];
    const tell: Tell = async ({ step }) => {
      const ask: Callback = (_, { output }) => {
        if (outputs.push(output) === 1) throw new Error("503");
      };
      await step("ask", ask, { maxAttempts: 1 }).catch(() => step("ask", ask, { maxAttempts: 1 }));
      for (const [at, output] of outputs.splice(0).entries()) output.write(`try ${at + 1}`);
      await step.sleep("nap", { days: 1 });
    };
    const steps = createTestSteps(queue);
    await runInKit(tell, steps);
    steps.pass({ days: 1 });
    expect(await runInKit(tell, steps)).toMatchObject({ kind: "done", output: ["try 2"] });
  });

  test.for(["after its commit", "after its run"])(
    "is reported once, and does not throw, if the job is done (%s)",
    async (when) => {
      const { db, spy } = fixture;
      const outputs: Output<string>[] = [];
      const writeLate = () => outputs.forEach(({ write }) => ["a", "b"].forEach((it) => write(it)));
      const { id } = await queue.enqueueNow(db, "tell", undefined);
      await RUNNERS["worker"]?.(db, async ({ step, commit }) => {
        await step("ask", (_key, { output }) => void outputs.push(output));
        if (when === "after its commit") await commit(() => undefined).then(writeLate);
      });
      if (when === "after its run") writeLate();
      expect(spy.all("step.ignored")).toMatchObject([{ step: "ask" }]);
      expect((await admin.readOutput(db, id))?.chunks ?? []).toEqual([]);
    },
  );
});
