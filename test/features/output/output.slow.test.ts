import { Readable } from "node:stream";
import { setTimeout } from "node:timers/promises";
import { drizzle } from "drizzle-orm/pglite";
import {
  createQueue,
  defineJob,
  defineJobs,
  FailJob,
  type LogLine,
  type TxOf,
} from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type Handlers, type StepTry } from "drizzle-queue/worker";
import {
  afterAll,
  afterEach,
  beforeAll,
  describe,
  expect,
  expectTypeOf,
  onTestFinished,
  test,
} from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import { pruneOutput } from "../../../src/features/output/sql.js";
import { runDoctorChecks } from "../../../src/operator/doctor/run-checks.js";
import { createRandom } from "../../../tools/crash/plan/random.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { openPglite } from "../../support/pglite.js";
import { SEED } from "../../support/seed.js";
import { waitUntil } from "../../support/wait-until.js";

const settings = { payload: z.void(), backoff: { seconds: 0 }, maxAttempts: 3 };
const queue = createQueue({
  jobs: defineJobs({ tell: defineJob({ ...settings, output: z.string() }) }),
});
const logOnlyQueue = createQueue({ jobs: defineJobs({ note: defineJob(settings) }) });
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

type Handler = Handlers<typeof queue.jobs, TxOf<Fixture["db"]>>["tell"];

const startWorker = async (tell: Handler) => {
  const { db, spy } = fixture;
  const worker = createWorker({ queue, db, instrumentation: spy.listener, handlers: { tell } });
  await worker.start();
  return worker;
};
const enqueue = async () => (await queue.enqueueNow(fixture.db, "tell", undefined)).id;

type Row = { chunks_from: number | null; chunks: string; log: string | null; is_cut: boolean };
const OUTPUT_ROWS_SQL =
  "select * from queue_output where job_id = $1 order by lease_version, number";

/** Rebuilds a job's output and log from its `queue_output` rows, as a reader would. */
function parseOutputRows(rows: readonly Row[]) {
  const chunks: string[] = [];
  const splices = rows.filter((row) => row.chunks_from !== null);
  for (const row of splices)
    chunks.splice(Number(row.chunks_from), Infinity, ...JSON.parse(row.chunks));
  const lines = rows.flatMap(({ log }): LogLine[] => JSON.parse(log ?? "[]"));
  const log = lines.map(({ message }) => message);
  return { chunks, lines, log, isCut: splices.at(-1)?.is_cut, rows: rows.length };
}
const readOutput = async (id: number) =>
  parseOutputRows(await fixture.rows<Row>(OUTPUT_ROWS_SQL, [id]));
const waitForChunks = (id: number, ...chunks: string[]) =>
  waitUntil(
    `job ${id} shows ${chunks.join()}`,
    async () => (await readOutput(id)).chunks.join() === chunks.join(),
  );
const waitForStatus = (id: number, status = "done") =>
  waitUntil(`job ${id} is ${status}`, async () => (await fixture.job(id))?.status === status);

async function run(tell: Handler, status = "done") {
  const id = await enqueue();
  await using _ = await startWorker(tell);
  await waitForStatus(id, status);
  return { id, ...(await readOutput(id)) };
}

const REVOKE_LEASE_SQL = `
  update queue_jobs set status = 'queued', lease_version = lease_version + 1, lease_until = null, locked_by = null, available_at = now()
  where id = $1 and status = 'running'`;
const NEVER = new Promise<never>(() => {});

test("stores chunks verbatim while the job runs, in one row per flush", async () => {
  const gate = createGate();
  const id = await enqueue();
  const texts = ["a\0", "\ud83d", "\ude00", '"\\{}'];
  await using _ = await startWorker(async ({ output: { write } }) => {
    texts.forEach((text) => write(text));
    await gate.opened;
    write("last");
  });
  await waitForChunks(id, ...texts);
  gate.open();
  await waitForStatus(id);
  expect(await readOutput(id)).toMatchObject({ chunks: [...texts, "last"], rows: 2 });
});

test("discards the output of a failed attempt but keeps its log", async () => {
  const result = await run(async ({ output, log, job }) => {
    log.info("begun", { size: 1n, error: new Error("why") });
    if (job.attempt === 3) return;
    output.write(`try ${job.attempt}`);
    await waitForChunks(job.id, `try ${job.attempt}`);
    throw new Error("no");
  });
  expect(result).toMatchObject({ chunks: [], log: ["begun", "begun", "begun"] });
  expect(result.lines[1]).toMatchObject({
    attempt: 2,
    fields: { size: "1" },
    error: expect.stringContaining("Error: why"),
  });
});

test("a failed job keeps the output of its last attempt until it is requeued", async () => {
  let isFixed = false;
  const id = await enqueue();
  await using _ = await startWorker(({ output, job }) => {
    if (isFixed) return;
    output.write(`sorry ${job.attempt}`);
    throw new Error("no");
  });
  await waitForStatus(id, "failed");
  expect((await readOutput(id)).chunks).toEqual(["sorry 3"]);
  isFixed = true;
  await admin.requeue(fixture.db, id);
  await waitForStatus(id);
  expect((await readOutput(id)).chunks).toEqual([]);
});

test.for([{}, { maxAttempts: 1 }])(
  "a failed step's output is kept only if its error fails the job (step options: %j)",
  async (options) => {
    let isFixed = false;
    const id = await enqueue();
    await using _ = await startWorker(async ({ output, step }) => {
      const makeWritingStep = (name: string) => (_: string, own: StepTry<string>) => {
        if (isFixed) return;
        own.output.write(name);
        throw new FailJob("no");
      };
      await step("head", (_, { output }) => output.write("head"));
      await step("first", makeWritingStep("first"), options).catch(() => undefined);
      await step("second", makeWritingStep("second"), options).catch(async (error) => {
        output.write("sorry");
        await waitForChunks(id, "head", "sorry");
        throw new FailJob("no", { cause: error });
      });
    });
    await waitForStatus(id, "failed");
    expect((await readOutput(id)).chunks).toEqual(["head", "second", "sorry"]);
    isFixed = true;
    await admin.requeue(fixture.db, id);
    await waitForStatus(id);
    expect((await readOutput(id)).chunks).toEqual(["head"]);
  },
);

test.for([
  [undefined, ["hi", "half"]],
  ["sorry", ["hi", "half", "sorry"]],
] as const)(
  "a failed job keeps its output in order if its catch writes %s before a step",
  async ([apology, chunks]) => {
    const id = await enqueue();
    await using _ = await startWorker(async ({ output, step }) => {
      output.write("hi");
      try {
        await step("talk", (_key, own) => {
          own.output.write("half");
          throw new FailJob("no");
        });
      } catch (error) {
        if (apology) output.write(apology);
        await step("unlock", () => undefined);
        throw error;
      }
    });
    await waitForStatus(id, "failed");
    expect((await readOutput(id)).chunks).toEqual(chunks);
  },
);

describe("the output of a failed step", () => {
  type Context = Parameters<Handler>[0];
  const readAllWrittenChunks = async (id: number) =>
    (await fixture.rows<Row>(OUTPUT_ROWS_SQL, [id])).flatMap(({ chunks }) =>
      JSON.parse(chunks ?? "[]"),
    );
  const makeWritingStep =
    ({ job }: Context, error: Error) =>
    async (_: unknown, { output }: StepTry<string>): Promise<void> => {
      output.write("half");
      await waitForChunks(job.id, "half");
      throw error;
    };

  test.for<[string, Handler]>([
    ["with FailJob", (run) => run.step("talk", makeWritingStep(run, new FailJob("no")))],
    [
      "in its last attempt",
      (run) => run.step("talk", makeWritingStep(run, new Error("no")), { maxAttempts: 1 }),
    ],
    ["in step.commit", (run) => run.step.commit("talk", makeWritingStep(run, new FailJob("no")))],
    [
      "with steps in finally",
      async (run) => {
        try {
          await run.step("talk", makeWritingStep(run, new FailJob("no")));
        } finally {
          await run.step("unlock", () => undefined);
          await run.step.commit("note", () => undefined);
        }
      },
    ],
  ])("is kept without being stored twice if the step fails the job %s", async ([, tell]) => {
    const { id, chunks } = await run(tell, "failed");
    expect([chunks, await readAllWrittenChunks(id)]).toEqual([["half"], ["half"]]);
  });

  test("is kept without being stored twice if the handler writes more and rethrows", async () => {
    const { id, chunks } = await run(async (context) => {
      try {
        await context.step("talk", makeWritingStep(context, new FailJob("no")));
      } catch (error) {
        await context.step("unlock", () => undefined);
        context.output.write("sorry");
        throw error;
      }
    }, "failed");
    expect(chunks).toEqual(["half", "sorry"]);
    expect(await readAllWrittenChunks(id)).toEqual(chunks);
  });

  test("is discarded as soon as a catch block pipes a fallback", async () => {
    const { id } = await run(async (context) => {
      await context
        .step("talk", makeWritingStep(context, new Error("no")))
        .catch(() => context.output.pipe(Readable.from(["fallback"])));
      await waitForChunks(context.job.id, "fallback");
    });
    expect(await readAllWrittenChunks(id)).toEqual(["half", "fallback"]);
  });

  test("is not stored twice if the step fails in the job's last attempt", async () => {
    const { id } = await run(
      (context) =>
        context.step("talk", (key, thisTry) =>
          context.job.isLastAttempt
            ? makeWritingStep(context, new Error("no"))(key, thisTry)
            : Promise.reject(new Error("no")),
        ),
      "failed",
    );
    expect(await readAllWrittenChunks(id)).toEqual(["half"]);
  });

  test("is not stored twice if a parallel step keeps writing", async () => {
    const { id } = await run(async ({ step, job }) => {
      await Promise.all([
        step("talk", async (_, { output }) => {
          output.write("half");
          await waitForChunks(job.id, "half", "one");
          throw new FailJob("no");
        }),
        step("other", async (_, { output }) => {
          output.write("one");
          await fixture.spy.next("step.errored");
          output.write("two");
        }),
      ]);
    }, "failed");
    expect(await readAllWrittenChunks(id)).toEqual(["half", "one", "two"]);
  });

  test.for<[string, (context: Context) => Promise<unknown> | undefined]>([
    ["returns", () => undefined],
    ["commits", ({ commit }) => commit(() => undefined)],
    ["calls the step again", ({ step }) => step("talk", () => undefined)],
    ["throws an unrelated error", () => Promise.reject(new FailJob("other"))],
  ])("is discarded if the handler catches the error and %s", async ([how, proceed]) => {
    const { chunks } = await run(
      async (context) => {
        await context
          .step("talk", makeWritingStep(context, new Error("no")))
          .catch(() => proceed(context));
      },
      how === "throws an unrelated error" ? "failed" : "done",
    );
    expect(chunks).toEqual([]);
  });
});

test.for(["errors", "is lost"])(
  "a retry logs again only the lines after the last completed step or sleep (the attempt %s)",
  async (how) => {
    const result = await run(async ({ log, step, job }) => {
      log.info("begun");
      await step("a", () => 1);
      log.info("tired");
      await step.sleep("nap", { seconds: 0.03 });
      log.info("calling");
      if (job.attempt === 3) return;
      if (how === "errors") throw new Error("503");
      const isStored = async () => (await readOutput(job.id)).log.length === 2 + job.attempt;
      await waitUntil("the log line is stored", isStored);
      await fixture.rows(REVOKE_LEASE_SQL, [job.id]);
    });
    expect(result.log).toEqual(["begun", "tired", "calling", "calling", "calling"]);
  },
);

test("a resumed handler that writes different output outside steps replaces its earlier output", async () => {
  let runs = 0;
  const result = await run(async ({ output, step }) => {
    output.write("same");
    output.write(`run ${(runs += 1)}`);
    await step.sleep("nap", { seconds: 0.05 });
  });
  expect(result.chunks).toEqual(["same", `run ${runs}`]);
  expect(runs).toBeGreaterThan(1);
});

test("a cancelled handler can still log, but its output is ignored", async () => {
  const id = await enqueue();
  await using _ = await startWorker(async ({ output, log }) => {
    output.write("so far");
    await waitForStatus(id, "cancelled");
    await fixture.spy.next("job.cancelled");
    output.write("late");
    log.info("cleaned up");
  });
  await waitForChunks(id, "so far");
  await admin.cancel(fixture.db, id);
  await waitUntil("the log line is stored", async () => (await readOutput(id)).log.length > 0);
  expect(await readOutput(id)).toMatchObject({ chunks: ["so far"], log: ["cleaned up"] });
});

test("retrying one of two parallel steps neither duplicates nor loses the job's other output", async () => {
  const result = await run(async ({ output, log, step, job }) => {
    output.write("head");
    log.info("begun", { at: performance.now() });
    await Promise.all([
      step(
        "flaky",
        async (_, { attempt, output }) => {
          output.write(`flaky ${attempt}`);
          log.warn("tried");
          if (attempt > 1) return;
          await waitForChunks(job.id, "head", "flaky 1", "sound");
          throw new Error("no");
        },
        { maxAttempts: 2 },
      ),
      step("sound", (_, { output }) => output.write("sound")),
    ]);
    output.write("middle");
    await step.sleep("nap", { seconds: 0.03 });
    output.write("tail");
  });
  expect(result.chunks).toEqual(["head", "sound", "flaky 2", "middle", "tail"]);
  expect(result.log).toEqual(["begun", "tried", "tried"]);
});

test("ignores output from a step attempt that has timed out", async () => {
  const gate = createGate();
  const result = await run(async ({ step }) => {
    const write = async (_: string, { attempt, output }: StepTry<string>) => {
      if (attempt === 2) gate.open();
      await gate.opened;
      output.write(`try ${attempt}`);
    };
    await step("slow", write, { timeout: { milliseconds: 50 }, maxAttempts: 2 });
  });
  expect(result.chunks).toEqual(["try 2"]);
});

test("step.restart keeps the earlier output and log", async () => {
  let rounds = 0;
  const result = await run(async ({ output, log, step }) => {
    output.write("round");
    log.info("round");
    if ((await step("count", (_, { output }) => (output.write("step"), (rounds += 1)))) < 2)
      return step.restart(undefined);
  });
  expect(result).toMatchObject({
    chunks: ["round", "step", "round", "step"],
    log: ["round", "round"],
  });
});

test("a job that restarts repeatedly keeps its latest output and log in a bounded number of rows", async () => {
  let round = 0;
  const result = await run(async ({ log, step }) => {
    await step("talk", (_, { output }) => {
      round += 1;
      // The first round reaches the size limits of both the output and the log.
      const times = round === 1 ? 300 : 100;
      for (let count = 0; count < times; count += 1) log.info(`${round} `.padEnd(4_000));
      for (let count = 0; count < times; count += 1)
        output.write(`${round} `.padEnd(round === 1 ? 30_000 : 4_000));
    });
    if (round < 10) return step.restart(undefined);
  });
  for (const texts of [result.chunks, result.log]) {
    const rounds = texts.map((text) => Number.parseInt(text, 10));
    expect(rounds.slice(-300)).toEqual([8, 9, 10].flatMap((nth) => Array(100).fill(nth)));
    expect(rounds.length).toBeLessThan(600);
  }
  expect(result.isCut).toBe(false);
  expect(result.rows).toBeLessThan(50);
});

test("step.restart trims old log lines even if the restarting run logs nothing", async () => {
  const { id } = await logOnlyQueue.enqueueNow(fixture.db, "note", undefined);
  let round = 0;
  await using worker = createWorker({
    queue: logOnlyQueue,
    db: fixture.db,
    pollInterval: { milliseconds: 20 },
    handlers: {
      async note({ log, step }) {
        await step("poll", () => {
          round += 1;
          for (let count = 0; count < 200; count += 1) log.info(`${round} `.padEnd(4_000));
        });
        await step.sleep("nap", { seconds: 0.02 });
        if (round < 5) return step.restart(undefined);
      },
    },
  });
  await worker.start();
  await waitForStatus(id);
  const rounds = (await readOutput(id)).log.map((text) => Number.parseInt(text, 10));
  expect(rounds.slice(-400)).toEqual([4, 5].flatMap((nth) => Array(200).fill(nth)));
  expect(rounds.length).toBeLessThan(700);
});

test.for([
  [{}, "a 1,between,b 1"],
  [{ from: "b" }, "a 1,between,b 2"],
  [{ fromStart: true }, "a 2,between,b 2"],
] as const)(
  "a requeue with %j replaces the chunks of the steps that run again",
  async ([how, all]) => {
    let generation = 1;
    const id = await enqueue();
    await using _ = await startWorker(async ({ output, step }) => {
      await step("a", (_, { output }) => output.write(`a ${generation}`));
      output.write("between");
      await step("b", (_, { output }) => output.write(`b ${generation}`));
      if (generation === 1) throw new Error("no");
    });
    await waitForStatus(id, "failed");
    generation = 2;
    await admin.requeue(fixture.db, id, how);
    await waitForStatus(id);
    expect((await readOutput(id)).chunks.join()).toBe(all);
  },
);

test("output written inside commit is committed with it, and only logging is allowed afterwards", async () => {
  let atCommit: unknown;
  const result = await run(async ({ output, log, commit, step, job }) => {
    const failingCommit = step.commit("refused", (_, { output }) => {
      output.write("rolled back");
      throw new Error("no");
    });
    await failingCommit.catch(() => undefined);
    await commit(() => output.write("saved"));
    atCommit = (await readOutput(job.id)).chunks;
    log.info("after");
    output.write("too late");
  });
  expect(atCommit).toEqual(["saved"]);
  expect((await readOutput(result.id)).log).toEqual(["after"]);
  expect((await fixture.spy.next("handler.errored_after_commit")).error.code).toBe(
    "INVALID_OPTION",
  );
});

test("cancelling a job closes the stream that it is piping, and keeps the output so far", async () => {
  const gate = createGate();
  let isClosed = false;
  const id = await enqueue();
  const stream = new ReadableStream<string>({
    async start(controller) {
      controller.enqueue("so");
      await gate.opened;
      controller.enqueue("far");
    },
    cancel: () => void (isClosed = true),
  });
  await using _ = await startWorker(({ step }) =>
    step("talk", (_, { output }) => output.pipe(stream)),
  );
  await waitForChunks(id, "so");
  await fixture.rows("update queue_jobs set cancel_requested_at = now()");
  gate.open();
  await waitForStatus(id, "cancelled");
  expect({ isClosed, ...(await readOutput(id)) }).toMatchObject({
    isClosed: true,
    chunks: ["so", "far"],
  });
});

test("a worker that lost its lease writes no output or log", async () => {
  const gate = createGate();
  const id = await enqueue();
  await using _ = await startWorker(async ({ output, log }) => {
    await gate.opened;
    output.write("stale");
    log.info("stale");
  });
  await waitForStatus(id, "running");
  await fixture.rows("update queue_jobs set lease_version = lease_version + 1");
  gate.open();
  await fixture.spy.next("lease.lost");
  expect((await readOutput(id)).rows).toBe(0);
});

test("a job whose worker dies in the last attempt keeps that attempt's output", async () => {
  const id = await enqueue();
  await fixture.rows(`
    with lost as (
      update queue_jobs set status = 'running', attempts = 3, lease_version = 1, locked_by = 'dead', started_at = now(), lease_until = now()
      returning id, created_at
    )
    insert into queue_output (job_id, job_created_at, lease_version, number, chunks_from, chunk_count, is_cut, chunks)
    select id, created_at, 1, 0, 0, 1, false, '["half"]' from lost`);
  await using _ = await startWorker(() => NEVER);
  await waitForStatus(id, "failed");
  expect(await readOutput(id)).toMatchObject({ chunks: ["half"], rows: 1 });
});

test.for([
  ["a step", "head,step"],
  ["a wait", "head,step,before the wait"],
] as const)(
  "after a lost lease, the retry discards output written since the last step or sleep (%s)",
  async ([last, kept]) => {
    const gate = createGate();
    const id = await enqueue();
    await using _ = await startWorker(async ({ output, step, job }) => {
      output.write("head");
      await step("talk", (_, { output }) => output.write("step"));
      if (last === "a wait") {
        output.write("before the wait");
        if (job.attempt === 1) await waitForChunks(id, kept);
        await step.sleep("nap", { seconds: 0.03 });
      }
      if (job.attempt > 1) throw new FailJob("no");
      output.write("half");
      await gate.opened;
    });
    await waitForChunks(id, kept, "half");
    await fixture.rows(REVOKE_LEASE_SQL, [id]);
    gate.open();
    await waitForStatus(id, "failed");
    expect((await readOutput(id)).chunks.join()).toBe(kept);
  },
);

test("step.commit waits for an unawaited output.pipe before it records the step", async () => {
  async function* words() {
    yield "a";
    await setTimeout(50);
    yield "b";
  }
  let atRecord: unknown;
  await run(async ({ step, job }) => {
    await step.commit("talk", async (_, { output }) => void output.pipe(words()));
    atRecord = (await readOutput(job.id)).chunks;
  });
  expect(atRecord).toEqual(["a", "b"]);
});

test("after random crashes and errors, only the output of successful attempts remains", async () => {
  const randomByJob = new Map<number, () => number>();
  const expectedChunks = new Map<number, string[]>();
  let tries = 0;
  const jobs = defineJobs({
    tell: defineJob({ ...settings, maxAttempts: 99, output: z.string() }),
  });
  const retryingQueue = createQueue({ jobs });
  for (let seed = 1; seed <= 20; seed += 1)
    randomByJob.set(
      (await retryingQueue.enqueueNow(fixture.db, "tell", undefined)).id,
      createRandom(SEED * 100 + seed).next,
    );
  await using worker = createWorker({
    queue: retryingQueue,
    db: fixture.db,
    concurrency: 20,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: {
      async tell({ output, step, commit, job }) {
        const injectFault = async (): Promise<void> => {
          const roll = Number(randomByJob.get(job.id)?.());
          if (roll < 0.4) await setTimeout(45);
          // Simulate a crash: without its lease, the run can write nothing more.
          if (roll < 0.07) await fixture.rows(REVOKE_LEASE_SQL, [job.id]);
          if (roll < 0.14) throw new Error("no");
        };
        const makeWritingStep =
          (name: string) =>
          async (_?: unknown, own = { output }) => {
            const chunk = `${name} ${(tries += 1)}`;
            own.output.write(chunk);
            await injectFault();
            own.output.write(chunk);
            return chunk;
          };
        const head = `head ${(tries += 1)}`;
        output.write(head);
        const pair = await Promise.all([
          step("a", makeWritingStep("a")),
          step("b", makeWritingStep("b"), {}),
        ]);
        output.write("middle");
        await injectFault();
        await step.sleep("nap", { seconds: 0.01 });
        const last = await step.commit("c", makeWritingStep("c"));
        await commit(async () => {
          const result = await makeWritingStep("end")();
          expectedChunks.set(job.id, [
            head,
            ...pair,
            ...pair,
            "middle",
            last,
            last,
            result,
            result,
          ]);
        });
      },
    },
  });
  await worker.start();
  // The two parallel steps may have written in any order.
  const normalizeOrder = (all: string[] = []) => [
    all[0],
    ...all.slice(1, 5).toSorted(),
    ...all.slice(5),
  ];
  for (const id of randomByJob.keys()) {
    await waitForStatus(id);
    expect(normalizeOrder((await readOutput(id)).chunks)).toEqual(
      normalizeOrder(expectedChunks.get(id)),
    );
  }
});

test("truncates output and log at their size limits, reports the truncation and completes the job", async () => {
  const result = await run(async ({ output, log }) => {
    const circular: { self?: object } = {};
    log.debug("ring", Object.assign(circular, { self: circular }));
    for (let count = 0; count < 9; count += 1) output.write("x".repeat(1_000_000));
    output.write("small");
    for (let count = 0; count < 300; count += 1) log.info("y".repeat(10_000));
  });
  expect([result.chunks.length, result.isCut]).toEqual([8, true]);
  expect(result.log.filter((line) => line.includes("limit"))).toEqual([result.log.at(-1)]);
});

test("prunes output only once its job is deleted and the grace period has passed", async () => {
  const ids = [await enqueue(), await enqueue(), await enqueue()];
  await drainJobs({ queue, db: fixture.db, handlers: { tell: ({ output }) => output.write("a") } });
  await fixture.rows("delete from queue_jobs where id > $1", [ids[0]]);
  await fixture.rows("update queue_output set written_at = 'epoch' where job_id < $1", [ids[2]]);
  await pruneOutput(drizzleExecutor(fixture.db), tableNames(), 0);
  const remaining = await fixture.rows<{ id: number }>(
    "select job_id::int as id from queue_output order by 1",
  );
  expect(remaining.map(({ id }) => id)).toEqual([ids[0], ids[2]]);
});

test("a missing output table makes worker.start() reject only if a job has an output schema", async () => {
  const { db, spy } = fixture;
  await fixture.rows("alter table queue_output rename to away");
  try {
    await expect(startWorker(() => undefined)).rejects.toThrow(/lacks "public"."queue_output"/);
    const { id } = await logOnlyQueue.enqueueNow(db, "note", undefined);
    await using worker = createWorker({
      queue: logOnlyQueue,
      db,
      instrumentation: spy.listener,
      handlers: { note: ({ log, commit }) => (log.info("a"), commit(() => log.info("b"))) },
    });
    await worker.start();
    await waitForStatus(id);
    expect((await spy.next("statement.errored")).error.code).toBe("TABLES_MISSING");
    const { findings } = await runDoctorChecks(db, {
      tables: tableNames(),
      isPooled: false,
    });
    expect(findings.filter(({ level }) => level === "error")).toEqual([]);
  } finally {
    await fixture.rows("alter table away rename to queue_output");
  }
});

test("a batch handler can write job logs but not job output", async () => {
  const { id } = await logOnlyQueue.enqueueNow(fixture.db, "note", undefined);
  const batch = { max: 5 };
  await drainJobs({
    queue: logOnlyQueue,
    db: fixture.db,
    handlers: { note: { batch, run: ({ jobs }) => jobs.forEach(({ log }) => log.info("seen")) } },
  });
  expect((await readOutput(id)).log).toEqual(["seen"]);
  // @ts-expect-error -- The job has an output schema.
  expect(() => defineHandlers(queue, { tell: { batch, run() {} } })).toThrow(/output schema/);
});

test("output.pipe inside commit() stores a 300 kB chunk on PGlite", async () => {
  const lite = await openPglite();
  onTestFinished(lite.close);
  const db = drizzle(lite.client);
  const { id } = await queue.enqueueNow(db, "tell", undefined);
  const texts = ["a".repeat(300_000), "b"];
  async function* source() {
    yield* texts;
  }
  await drainJobs({
    queue,
    db,
    handlers: { tell: ({ output, commit }) => commit(() => output.pipe(source())) },
  });
  expect(parseOutputRows((await db.$client.query<Row>(OUTPUT_ROWS_SQL, [id])).rows).chunks).toEqual(
    texts,
  );
});

describe("runHandler", () => {
  const job = { queue, name: "tell", payload: undefined } as const;

  test("returns the output and log lines written both before and after a step.sleep", async () => {
    async function* words() {
      await new Promise(setImmediate);
      yield* ["a", "b"];
    }
    const handlers = defineHandlers(queue, {
      async tell({ output, log, step }) {
        log.info("begun");
        await step("talk", (_, { output }) => void output.pipe(words()));
        await step.sleep("nap", { days: 1 });
        output.write("c");
      },
    });
    const steps = createTestSteps(queue);
    expect((await runHandler({ ...job, handlers, steps })).output).toEqual(["a", "b"]);
    steps.pass({ days: 1 });
    expect(await runHandler({ ...job, handlers, steps })).toMatchObject({
      output: ["a", "b", "c"],
      log: [{ level: "info", message: "begun" }],
    });
  });

  test("infers the chunk type when the steps option is passed", async () => {
    const steps = createTestSteps(queue);
    const tell: Handler = async ({ output, step }) => {
      output.write("head");
      await step.sleep("nap", { days: 1 });
    };
    const { db } = fixture;
    const job = { queue, db, name: "tell", payload: undefined } as const;
    const result = await runHandler({ ...job, handlers: { tell }, steps });
    expectTypeOf(result.output).toEqualTypeOf<readonly string[] | undefined>();
    expect([result.kind, result.output]).toEqual(["wait", ["head"]]);
  });

  test("fails the attempt if a chunk does not match the output schema", async () => {
    const result = await runHandler({
      ...job,
      // @ts-expect-error -- A chunk is a string.
      handlers: { tell: ({ output }) => output.write(1) },
    });
    expect(result).toMatchObject({ kind: "retry", error: { code: "INVALID_PAYLOAD" } });
    // @ts-expect-error -- Readers would get a string.
    defineJob({ ...settings, output: z.object({ at: z.date() }) });
    expectTypeOf(result.output).toEqualTypeOf<readonly string[] | undefined>();
  });

  test("logs an Error with its stack and cause, in any argument position", async () => {
    const err = new Error("why", { cause: new Error("deeper") });
    const handlers = defineHandlers(queue, {
      tell({ log }) {
        log.error("text", err);
        log.error(err, "text");
        log.error({ err, user: 1 }, "text");
        log.error(err);
        log.info({ user: 1 }, "text");
      },
    });
    const error = expect.stringMatching(/^Error: why\n +at .*\nCaused by Error: deeper\n +at /s);
    const { log = [] } = await runHandler({ ...job, handlers });
    expect(log.map((line) => [line.message, line.fields, line.error])).toEqual([
      ["text", undefined, error],
      ["text", undefined, error],
      ["text", { user: 1 }, error],
      ["why", undefined, error],
      ["text", { user: 1 }, undefined],
    ]);
  });

  test("lets an around hook wrap the job's logger", async () => {
    const lines: string[] = [];
    const result = await runHandler({
      ...job,
      around: ({ log }, call) =>
        call({ log: { ...log, info: (text: string) => (lines.push(text), log.info(text)) } }),
      handlers: { tell: ({ log }) => (log.info("both"), log.warn("one")) },
    });
    expect([lines, result.log?.map(({ message }) => message)]).toEqual([["both"], ["both", "one"]]);
  });

  test("lets a dependency named log override the built-in logger", async () => {
    const lines: string[] = [];
    await runHandler({
      ...job,
      around: (_, call) => call({ log: lines }),
      handlers: {
        tell({ log }) {
          expectTypeOf(log).toEqualTypeOf<string[]>();
          log.push("mine");
        },
      },
    });
    expect(lines).toEqual(["mine"]);
  });
});
