/** A handler that may have swallowed an abort cannot complete its job through `commit`. */
import { once } from "node:events";
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runBatch, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { NEVER_MS, setTiming, skipTime, withPatientShutdown } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
await fixture.rows("create table imports (pages int)");
// An aborted handler's commit gives up unless it begins within one pause.
beforeEach(() => setTiming({ poolPauseMs: NEVER_MS }));
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from imports");
});
afterAll(() => fixture.close());

const HOUR_MS = 3_600_000;
type Db = Omit<AppDatabase["db"], "$client">;
type Settings = Partial<Parameters<typeof defineJob>[0]>;
type Context = {
  readonly signal: AbortSignal;
  commit(effect: (tx: Pick<Db, "execute">) => Promise<void>): Promise<unknown>;
};
/** Resolves once the first run has been aborted, and at once in later runs. */
type Pause = () => Promise<void>;

async function save(tx: Pick<Db, "execute">, pages: number) {
  await tx.execute(sql`insert into imports values (${pages})`);
}

async function readPages({ signal }: Context, pause: Pause) {
  let pages = 1;
  await pause();
  while (pages < 10 && !signal.aborted) pages += 1;
  return pages;
}

const STYLES = {
  async "stops its loop"(context: Context, pause: Pause) {
    const pages = await readPages(context, pause);
    await context.commit((tx) => save(tx, pages));
  },
  async "uses allSettled"({ signal, commit }: Context, pause: Pause) {
    const fetchPage = (_: unknown, page: number) =>
      page === 0 ? Promise.resolve() : pause().then(() => signal.throwIfAborted());
    const ends = await Promise.allSettled(Array.from({ length: 10 }, fetchPage));
    await commit((tx) => save(tx, ends.filter(({ status }) => status === "fulfilled").length));
  },
  async "loops inside the callback"(context: Context, pause: Pause) {
    await context.commit(async (tx) => save(tx, await readPages(context, pause)));
  },
  async "catches the refusal"(context: Context, pause: Pause) {
    const pages = await readPages(context, pause);
    await context.commit((tx) => save(tx, pages)).catch(() => undefined);
  },
  async "never reads its signal"({ commit }: Context, pause: Pause) {
    await pause();
    await commit((tx) => save(tx, 10));
  },
};
type Style = keyof typeof STYLES;
type Kind = "plain" | "durable" | "batch";

function createApp(db: Db, kind: Kind, style: Style, settings: Settings = {}) {
  const [paused, aborted] = [createGate(), createGate()];
  const pause = () => {
    paused.open();
    return aborted.opened;
  };
  const base = { payload: z.void(), lease: { hours: 4 }, timeout: null, backoff: () => 0 };
  const job = defineJob({ ...base, ...(settings as object) });
  const batch = defineJob(base);
  const sentinel = defineJob({ ...base, doneOnReturn: true });
  const queue = createQueue({
    jobs: { plain: job, durable: job, batch, sentinel },
    instrumentation: fixture.spy.listener,
  });
  const signals: AbortSignal[] = [];
  function run(context: Context) {
    if (settings.timeout) signals.push(context.signal);
    return STYLES[style](context, pause);
  }
  const handlers = defineHandlers(queue, db, {
    plain: run,
    durable: (context) => context.step("begin", () => 1).then(() => run(context)),
    batch: { batch: { max: 2 }, run },
    // Tells the other handler of the abort, so that it need not read its own signal.
    async sentinel({ signal }) {
      if (!signal.aborted) await once(signal, "abort");
      aborted.open();
    },
  });
  const setup = { queue, db, handlers };
  const enqueue = () => queue.enqueueNow(db, kind, undefined);

  async function interrupt(runner: "worker" | "drain", beforeStart?: () => Promise<unknown>) {
    await queue.enqueueNow(db, "sentinel", undefined);
    await enqueue();
    await beforeStart?.();
    const worker = runner === "worker" ? createWorker(setup) : undefined;
    const running = worker?.start() ?? createDrain({ ...setup, maxDuration: { hours: 1 } }).now();
    await paused.opened;
    if (runner === "drain") skipTime(HOUR_MS);
    await withPatientShutdown<unknown>(
      () => worker?.stop({ gracePeriod: { seconds: 0 } }) ?? running,
    );
  }
  return { setup, enqueue, interrupt, paused, aborted, signals };
}

const readState = async () => ({
  ...(await fixture.rows("select status from queue_jobs where name <> 'sentinel'"))[0],
  pages: (await fixture.rows("select pages from imports")).map(({ pages }) => pages),
});

describe.each(DRIVERS)("on $driver", ({ open }) => {
  const { db, close } = open(fixture.url);
  afterAll(close);

  test.each([
    ["worker", "plain", "stops its loop"],
    ["worker", "plain", "uses allSettled"],
    ["worker", "plain", "loops inside the callback"],
    ["worker", "plain", "catches the refusal"],
    ["worker", "durable", "stops its loop"],
    ["worker", "durable", "loops inside the callback"],
    ["worker", "batch", "stops its loop"],
    ["worker", "batch", "loops inside the callback"],
    ["drain", "plain", "stops its loop"],
    ["drain", "batch", "uses allSettled"],
  ] as const)("a stopping %s runs a %s job again if it %s", async (runner, kind, style) => {
    const { setup, interrupt } = createApp(db, kind, style);
    await interrupt(runner);
    expect(await readState()).toEqual({ status: "queued", pages: [] });
    await drainJobs({ ...setup, runsScheduled: true });
    expect(await readState()).toEqual({ status: "done", pages: [10] });
  });

  test("a callback that stops at its timeout commits nothing", async () => {
    const settings = { timeout: { hours: 1 }, retryIf: () => false };
    const app = createApp(db, "plain", "loops inside the callback", settings);
    const { id } = await app.enqueue();
    await using worker = createWorker(app.setup);
    await worker.start();
    await app.paused.opened;
    skipTime(HOUR_MS);
    await waitUntil("the timeout", () => app.signals[0]?.aborted === true);
    app.aborted.open();
    await expect.poll(readState).toEqual({ status: "failed", pages: [] });
    await createAdmin({ queue: app.setup.queue }).requeue(db, id);
    await expect.poll(readState, { timeout: 10_000 }).toEqual({ status: "done", pages: [10] });
  });
});

test.each<[Style, Settings, string, number[]]>([
  ["never reads its signal", {}, "done", [10]],
  ["stops its loop", { doneOnReturn: true }, "done", [1]],
  ["stops its loop", { maxAttempts: 1 }, "done", [1]],
  ["stops its loop", { maxAttempts: 1, doneOnReturn: false }, "failed", []],
  ["stops its loop", { retryIf: () => false }, "queued", []],
])("at a deploy, a job that %s with %o is %s", async (style, settings, status, pages) => {
  const { setup, interrupt, aborted } = createApp(fixture.db, "plain", style, settings);
  await interrupt("worker");
  expect(await readState()).toEqual({ status, pages });
  aborted.open();
  const { kind } = await runHandler({
    ...setup,
    name: "plain",
    payload: undefined,
    abort: "WORKER_STOPPING",
  });
  expect(kind).toBe({ done: "done", failed: "fail", queued: "release" }[status]);
});

test("a refused commit does not use the job's last attempt", async () => {
  const { interrupt } = createApp(fixture.db, "plain", "stops its loop", { maxAttempts: 2 });
  await interrupt("worker", () => fixture.rows("update queue_jobs set attempts = 1"));
  expect(
    await fixture.rows("select status, attempts from queue_jobs where name = 'plain'"),
  ).toEqual([{ status: "queued", attempts: 1 }]);
});

test("the refusal says what to do, also in the test kit's batches", async () => {
  const queue = createQueue({ jobs: { batch: defineJob({ payload: z.void() }) } });
  let refusal: unknown;
  const handlers = defineHandlers(queue, fixture.db, {
    batch: {
      batch: { max: 2 },
      async run({ jobs, commit }) {
        const { signal } = jobs[0] as Pick<Context, "signal">;
        if (!signal.aborted) await once(signal, "abort");
        await commit(() => undefined).catch((error: unknown) => (refusal = error));
      },
    },
  });
  const payloads = [undefined, undefined];
  const ends = await runBatch({
    queue,
    db: fixture.db,
    handlers,
    name: "batch",
    payloads,
    abort: "WORKER_STOPPING",
  });
  expect(ends.map(({ kind }) => kind)).toEqual(["release", "release"]);
  expect(refusal).toMatchObject({
    name: "AttemptError",
    code: "WORKER_STOPPING",
    message: expect.stringContaining("set doneOnReturn: true"),
  });
});

test("the cancel of one job does not undo the commit of its batch", async () => {
  const job = defineJob({ payload: z.void(), lease: { hours: 4 } });
  const queue = createQueue({
    jobs: { batch: job, bystander: job },
    instrumentation: fixture.spy.listener,
  });
  const { db } = fixture;
  const { id } = await queue.enqueueNow(db, "batch", undefined);
  await queue.enqueueNow(db, "batch", undefined);
  const bystander = await queue.enqueueNow(db, "bystander", undefined);
  const sizes: number[] = [];
  const handlers = defineHandlers(queue, db, {
    bystander: ({ signal }) => once(signal, "abort").then(() => undefined),
    batch: {
      batch: { max: 2 },
      async run({ jobs, signal, commit }) {
        sizes.push(jobs.length);
        signal.throwIfAborted();
        await fixture.rows("update queue_jobs set cancel_requested_at = now() where id = $1", [id]);
        await commit(async (tx) => {
          await save(tx, jobs.length);
          // The worker looks for cancels only now, when the batch has locked its jobs.
          await createAdmin({ queue }).cancel(db, bystander.id);
          const cancelled = jobs.find((each) => each.job.id === id)?.signal;
          if (cancelled?.aborted === false) await once(cancelled, "abort");
        });
      },
    },
  });
  await using worker = createWorker({ queue, db, handlers });
  await worker.start();
  await fixture.spy.next("job.done");
  expect(sizes).toEqual([2]);
});
