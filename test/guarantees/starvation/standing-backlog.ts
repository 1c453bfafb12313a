/**
 * Runs one watched job while the queue never empties: each job of the backlog enqueues another
 * when it starts. The measure is how many newer jobs start first, so it does not depend on speed.
 */
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { BACKLOGS, type Case, RUNNERS } from "./cases.js";

/** How long workers may take to notice that a job is eligible. */
const NOTICE_MS = 2_000;
const DELAY_MS = 300;
const delay = { seconds: DELAY_MS / 1_000 };

function planLoad({ backlog, runner, pace }: Case) {
  const { batchSize = 1, limitKey } = BACKLOGS[backlog];
  const { count, concurrency } = RUNNERS[runner];
  const isQuick = pace === "quick";
  // A worker prefetches 200 ms of work, which is 20 of these quick calls.
  const handlerMs = isQuick ? 10 * concurrency : 800;
  const claimSize = count * (concurrency + (isQuick ? 20 : 0)) * batchSize;
  const backlogSize = 3 * claimSize;
  // A round serves the keys that waited when it began, and those that arrived meanwhile.
  const roundSize = limitKey === undefined ? 0 : 2 * backlogSize;
  return {
    handlerMs,
    backlogSize,
    warmUpStarts: isQuick ? 4 * claimSize : 1,
    /** The bound of guarantee 5: two claims of each worker, and under `perKey` two rounds. */
    maxOvertakers: 2 * claimSize + 2 * roundSize,
  };
}

/** Counts overtakers. A job that leads up to the watched one, such as its child, is watched too. */
function createWatch(maxOvertakers: number) {
  const end = createGate();
  let wait: { dueAtMs: number; eligibleAtMs: number; overtakers: number } | undefined;
  const result = { hasRun: false, overtakers: 0, maxOvertakers };
  return {
    result: end.opened.then(() => ({ ...result })),
    expectStartIn(delayMs: number, dueAtMs = performance.now() + delayMs) {
      wait = { dueAtMs, eligibleAtMs: performance.now() + delayMs, overtakers: 0 };
    },
    onBacklogStart(enqueuedAtMs: number) {
      if (wait === undefined || enqueuedAtMs < wait.dueAtMs) return;
      if (performance.now() < wait.eligibleAtMs + NOTICE_MS) return;
      wait.overtakers += 1;
      result.overtakers = Math.max(result.overtakers, wait.overtakers);
      if (result.overtakers > maxOvertakers) end.open();
    },
    finish() {
      result.hasRun = true;
      end.open();
    },
  };
}

function defineQueue({ backlog, runner }: Case) {
  const { queue = "main", hasQueueLimit, limitKey } = BACKLOGS[backlog];
  const { count, concurrency } = RUNNERS[runner];
  const common = {
    queue: "main",
    payload: z.null(),
    ...(limitKey && { limitKey: () => String(limitKey(0)) }),
  };
  const jobs = {
    backlog: defineJob({
      queue,
      payload: z.object({ nth: z.int(), enqueuedAtMs: z.number() }),
      ...(limitKey && { limitKey: ({ nth }: { nth: number }) => String(limitKey(nth)) }),
    }),
    plain: defineJob(common),
    failsOnce: defineJob({ ...common, backoff: delay }),
    sleeper: defineJob(common),
    parent: defineJob(common),
    child: defineJob(common),
    fails: defineJob({ ...common, whenFailed: { job: "followUp" } }),
    followUp: defineJob({ ...common, payload: failedJob(z.null()) }),
    head: defineJob({ ...common, orderingKey: () => "account" }),
    successor: defineJob({ ...common, orderingKey: () => "account" }),
  };
  const limits = {
    ...(hasQueueLimit && { main: { running: Math.ceil(count * concurrency * 0.6) } }),
    ...(limitKey && { main: { perKey: { running: 2 } } }),
  };
  return createQueue({ jobs, limits });
}

function createApp(testCase: Case, db: Fixture["db"]) {
  const queue = defineQueue(testCase);
  const { batchSize } = BACKLOGS[testCase.backlog];
  const load = planLoad(testCase);
  const watch = createWatch(load.maxOvertakers);
  const warm = createGate();
  const refills: Promise<unknown>[] = [];
  let enqueued = 0;
  let isStanding = true;

  const enqueueBacklog = (length: number) => {
    const jobs = Array.from({ length }, () => {
      enqueued += 1;
      const payload = { nth: enqueued, enqueuedAtMs: performance.now() };
      return { name: "backlog", payload } as const;
    });
    return db.transaction((tx) => queue.enqueueMany(tx, jobs));
  };

  const runBacklog = async (jobs: readonly { payload: { enqueuedAtMs: number } }[]) => {
    if (!isStanding) return;
    for (const { payload } of jobs) watch.onBacklogStart(payload.enqueuedAtMs);
    refills.push(enqueueBacklog(jobs.length));
    if (enqueued >= load.backlogSize + load.warmUpStarts) warm.open();
    // An earlier refill is awaited, so that a slow database neither lengthens each handler nor
    // lets the backlog run out.
    await Promise.all([sleep(load.handlerMs), refills.at(-10)]);
  };

  const handlers = defineHandlers(queue, db, {
    backlog: batchSize
      ? { batch: { max: batchSize }, run: ({ jobs }) => runBacklog(jobs) }
      : ({ payload }) => runBacklog([{ payload }]),
    plain: () => watch.finish(),
    failsOnce({ job }) {
      if (job.attempt > 1) return watch.finish();
      watch.expectStartIn(DELAY_MS);
      throw new Error("The first attempt fails.");
    },
    async sleeper({ step }) {
      watch.expectStartIn(1_500);
      await step.sleep("nap", { seconds: 1.5 });
      watch.finish();
    },
    async parent({ step }) {
      watch.expectStartIn(0);
      await step.job("child", null);
      watch.finish();
    },
    child: () => watch.expectStartIn(0),
    fails() {
      watch.expectStartIn(0);
      throw new FailJob("This job has a follow-up.");
    },
    followUp: () => watch.finish(),
    head: () => watch.expectStartIn(0),
    successor: () => watch.finish(),
  });

  return {
    queue,
    db,
    handlers,
    watch,
    warm: warm.opened,
    startBacklog: () => enqueueBacklog(load.backlogSize),
    async endBacklog() {
      isStanding = false;
      await Promise.all(refills);
    },
  };
}

type App = ReturnType<typeof createApp>;

/** Returns a function that stops the workers, or the repeated calls of the drain. */
async function startRunner({ runner }: Case, { queue, db, handlers }: App) {
  const { count, concurrency } = RUNNERS[runner];
  const options = { queue, db, handlers, concurrency, instrumentation: { event() {} } };
  if (runner !== "a drain") {
    const workers = Array.from({ length: count }, () => createWorker(options));
    await Promise.all(workers.map((worker) => worker.start()));
    return () => Promise.all(workers.map((worker) => worker.stop()));
  }
  const drain = createDrain({ ...options, maxDuration: { seconds: 10 } });
  const stop = new AbortController();
  const calls = (async () => {
    while (!stop.signal.aborted) await drain.now();
  })();
  return () => {
    stop.abort();
    return calls;
  };
}

/** Leaves a row as a killed worker does. Returns a function that makes its lease expire. */
async function storeCrashedJob({ queue, db, watch }: App, crashes: number) {
  const { id } = await queue.enqueueNow(db, "plain", null);
  const dueAtMs = performance.now();
  await db.execute(sql`
    update queue_jobs set status = 'running', locked_by = 'killed', started_at = now(),
      attempts = ${crashes}, lease_version = ${crashes}, expired_leases = ${crashes - 1},
      lease_until = now() + interval '1 hour'
    where id = ${id}`);
  return async () => {
    watch.expectStartIn(0, dueAtMs);
    await db.execute(sql`update queue_jobs set lease_until = now() where id = ${id}`);
  };
}

const FIRST_JOBS = {
  new: ["plain"],
  "a retry": ["failsOnce"],
  delayed: ["plain"],
  "a woken sleep": ["sleeper"],
  "a woken parent": ["parent"],
  "a follow-up": ["fails"],
  "the next of an ordering key": ["head", "successor"],
} as const;

/** Returns the function that sets the watched job on its way. */
async function prepareWatchedJob({ watched }: Case, app: App): Promise<() => Promise<void>> {
  if (watched === "crashed once") return storeCrashedJob(app, 1);
  if (watched === "crashed twice") return storeCrashedJob(app, 2);
  const isDelayed = watched === "delayed";
  return () =>
    app.db.transaction(async (tx) => {
      for (const name of FIRST_JOBS[watched])
        await app.queue.enqueue(tx, name, null, isDelayed ? { delay } : {});
      app.watch.expectStartIn(isDelayed ? DELAY_MS : 0);
    });
}

/** Resolves when the watched job has run, or too many newer jobs have overtaken it. */
export async function runUnderStandingBacklog(testCase: Case) {
  const fixture = await openFixture();
  const app = createApp(testCase, fixture.db);
  const releaseWatchedJob = await prepareWatchedJob(testCase, app);
  await app.startBacklog();
  const stopRunner = await startRunner(testCase, app);
  try {
    await app.warm;
    await releaseWatchedJob();
    return await app.watch.result;
  } finally {
    await app.endBacklog();
    await stopRunner();
    await fixture.close();
  }
}
