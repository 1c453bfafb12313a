/**
 * Crosses each interruption with each way in which a handler can react to it. The expectations are
 * the table "What uses an attempt" in docs/reference/guarantees.md, and are compared with what handlers did.
 */
import { once } from "node:events";
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { createGate } from "../support/fixture.js";
import {
  createSkippableClock,
  NEVER_MS,
  setTiming,
  withPatientShutdown,
} from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { openApp } from "../worker/sick-app.js";

const REACTIONS = ["throws", "returns early", "swallows errors", "ignores", "commits"] as const;
const KINDS = ["job", "step", "batch"] as const;
const CASES = KINDS.flatMap((kind) =>
  REACTIONS.flatMap((reaction) =>
    // Two jobs with several attempts, so that they form a batch.
    [1, 3, 4].map((maxAttempts) => ({ kind, reaction, maxAttempts })),
  ),
);
type Case = (typeof CASES)[number];
type Tx = TxOf<AppDatabase["db"]>;
type Signalled = { readonly signal: AbortSignal };

async function callService({ signal }: Signalled): Promise<boolean> {
  signal.throwIfAborted();
  return true;
}

/** What a handler does after the interruption. True if it goes on to finish its work. */
const FINISHES: Record<Case["reaction"], (context: Signalled) => boolean | Promise<boolean>> = {
  throws: callService,
  "returns early": ({ signal }) => !signal.aborted,
  "swallows errors": (context) => callService(context).catch(() => false),
  ignores: () => true,
  commits: (context) => callService(context).catch(() => true),
};

const HOUR_MS = 3_600_000;
const LEASE_MS = 4 * HOUR_MS;

const ONCE = "done after 1";
const AGAIN = "done after 2";
const FAILED = "failed after 1";
const CANCELLED = "cancelled after 1";

/** The ending of each of `REACTIONS`. */
interface Endings {
  readonly several: readonly string[];
  readonly single: readonly string[];
  /** If durable functions differ from `several`. */
  readonly singleSteps?: readonly string[];
}

const all = (ending: string) => REACTIONS.map(() => ending);
const AT_SHUTDOWN: Endings = {
  several: [AGAIN, AGAIN, AGAIN, ONCE, AGAIN],
  single: [FAILED, FAILED, FAILED, ONCE, ONCE],
};
/** These abort nothing by themselves, so only handlers that use the database notice them. */
const AT_DATABASE_FAULT: Endings = {
  several: [AGAIN, ONCE, AGAIN, ONCE, AGAIN],
  single: [FAILED, ONCE, ONCE, ONCE, ONCE],
};
const ENDINGS = {
  shutdown: AT_SHUTDOWN,
  // Each job has had the whole call, so an abort uses an attempt.
  deadline: { ...AT_SHUTDOWN, singleSteps: [FAILED, FAILED, FAILED, ONCE, FAILED] },
  timeout: {
    several: all(AGAIN),
    single: all(FAILED),
    singleSteps: all(FAILED),
  },
  cancel: { several: all(CANCELLED), single: all(CANCELLED) },
  "lost lease": {
    several: [AGAIN, AGAIN, AGAIN, ONCE, AGAIN],
    single: [FAILED, FAILED, FAILED, ONCE, FAILED],
  },
  "broken pool": AT_DATABASE_FAULT,
  "read-only server": AT_DATABASE_FAULT,
} satisfies Record<string, Endings>;
type Interruption = keyof typeof ENDINGS;

/** Whether `doneOnReturn` completes this job, although its handler has stopped early. */
const isDoneByOption = (interruption: Interruption, { kind, reaction }: Case) =>
  ["shutdown", "deadline", "lost lease"].includes(interruption) &&
  kind !== "step" &&
  (reaction === "returns early" ||
    reaction === "swallows errors" ||
    (reaction === "commits" && interruption !== "lost lease"));

function expectedEnding(interruption: Interruption, { kind, reaction, maxAttempts }: Case) {
  const { several, single, singleSteps = several }: Endings = ENDINGS[interruption];
  const ofSingle = kind === "step" ? singleSteps : single;
  return (maxAttempts === 1 ? ofSingle : several)[REACTIONS.indexOf(reaction)];
}

async function createScene(
  interruption: Interruption,
  open: (typeof DRIVERS)[number]["open"],
  doneOnReturn?: true,
) {
  const { fixture, role, url } = await openApp();
  const pool = open(url);
  const { db } = pool;
  const isFault = ENDINGS[interruption] === AT_DATABASE_FAULT;
  const [interrupted, mayQuery] = [createGate(), createGate()];
  if (!isFault) mayQuery.open();
  const runs = CASES.map((each) => ({ ...each, id: 0, starts: 0, ends: 0, isComplete: false }));
  type Run = (typeof runs)[number];
  let waiting = 0;

  async function work(own: readonly Run[], context: Signalled) {
    const [{ reaction, starts }] = own as [Run];
    waiting += own.length;
    await interrupted.opened;
    if (reaction === "throws" && isFault && starts === 1)
      await mayQuery.opened.then(() => db.execute(sql`delete from effects where false`));
    if (await FINISHES[reaction](context)) for (const run of own) run.isComplete = true;
  }

  const writes = ({ reaction }: Case) =>
    reaction === "commits" || (isFault && reaction === "swallows errors");

  async function handle(
    indexes: readonly number[],
    doWork: (own: readonly Run[]) => Promise<unknown>,
    commit: (write: (tx: Tx) => Promise<void>) => Promise<unknown>,
  ) {
    const own = indexes.map((index) => runs[index]) as [Run];
    for (const run of own) run.starts += 1;
    try {
      await doWork(own);
      await mayQuery.opened;
      if (writes(own[0]))
        await commit(async (tx) => {
          for (const { id } of own) await tx.execute(sql`insert into effects values (${id})`);
        });
    } catch (error) {
      if (own[0].reaction !== "swallows errors") throw error;
    } finally {
      for (const run of own) run.ends += 1;
    }
  }

  const job = defineJob({
    payload: z.number(),
    doneOnReturn,
    lease: { milliseconds: LEASE_MS },
    timeout: interruption === "timeout" ? { hours: 1 } : null,
    backoff: { seconds: 0 },
    // Any other error that uses an attempt fails the job.
    retryIf: (error) => Object(error).code === "ATTEMPT_TIMED_OUT",
  });
  const eachBatch = <T>(value: T) =>
    Object.fromEntries(REACTIONS.map((name) => [name, value])) as Record<Case["reaction"], T>;
  const jobs = { job, step: job, batch: job, sentinel: job };
  const queue = createQueue({ jobs: { ...jobs, ...eachBatch(job) } });
  const { batch, ...single } = defineHandlers(createQueue({ jobs }), db, {
    job: (context) => handle([context.payload], (own) => work(own, context), context.commit),
    step: (context) =>
      handle(
        [context.payload],
        (own) => context.step("work", () => work(own, context)),
        (write) => context.step.commit("write", write),
      ),
    batch: {
      batch: { max: 10 },
      run: ({ jobs: members, commit }) =>
        handle(
          members.map(({ payload }) => payload),
          // A loop that stops at its first job reads no other job's signal.
          (own) => work(own, members[0] as Signalled),
          commit,
        ),
    },
    // Tells the others of the abort, so that they need not read their own signals.
    async sentinel({ signal }) {
      if (isFault || runs.some(({ ends }) => ends > 0)) return;
      await once(signal, "abort");
      interrupted.open();
    },
  });
  await queue.enqueueNow(fixture.db, "sentinel", 0, { maxAttempts: 1 });
  for (const [index, run] of runs.entries()) {
    const name = run.kind === "batch" ? run.reaction : run.kind;
    const { maxAttempts } = run;
    run.id = (await queue.enqueueNow(fixture.db, name as "job", index, { maxAttempts })).id;
  }
  // An aborted handler's commit gives up unless it begins within one pause, which a busy machine
  // can miss. sick-workers.test.ts tests that ending.
  if (!isFault) setTiming({ poolPauseMs: NEVER_MS });

  const handlers = { ...single, batch, ...eachBatch(batch as never) };
  const options = { queue, db, handlers, concurrency: 100, instrumentation: fixture.spy.listener };
  const workers = [createWorker(options), createWorker(options)] as const;
  onTestFinished(async () => {
    await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
    await pool.close();
  });
  const allWaiting = () => waitUntil("every handler is half done", () => waiting === runs.length);
  return { fixture, role, runs, writes, options, workers, interrupted, mayQuery, allWaiting };
}

type Scene = Awaited<ReturnType<typeof createScene>>;

async function interrupt(interruption: Interruption, scene: Scene): Promise<unknown> {
  const { fixture, options, workers } = scene;
  const admin = createAdmin({ queue: options.queue });
  const clock = createSkippableClock(fixture.spy);
  const running =
    interruption === "deadline"
      ? createDrain({ ...options, maxDuration: { hours: 1 } }).now()
      : workers[0].start();
  await scene.allWaiting();
  switch (interruption) {
    case "shutdown":
      await withPatientShutdown(() => workers[0].stop({ gracePeriod: { seconds: 0 } }));
      return workers[1].start();
    case "deadline":
      clock.skip(HOUR_MS);
      await withPatientShutdown<unknown>(() => running);
      return workers[1].start();
    case "timeout":
      return clock.skip(HOUR_MS);
    case "cancel":
      await admin.cancelMany(
        fixture.db,
        scene.runs.map(({ id }) => id),
      );
      await clock.passLeases(0.5, LEASE_MS);
      return admin.cancel(fixture.db, 1);
    case "lost lease":
      return clock.skip(LEASE_MS);
    case "broken pool":
      return duringFault(scene, "password 'new'", "password 'old'", async () => {
        await fixture.spy.next("pool.unavailable");
        await clock.passLeases(1.5, LEASE_MS);
      });
    case "read-only server": {
      const setting = "default_transaction_read_only";
      return duringFault(scene, `set ${setting} = on`, `reset ${setting}`, async () => {});
    }
  }
}

/** Keeps the role broken until only the commits of plain jobs with a single attempt are waiting. */
async function duringFault(scene: Scene, fault: string, cure: string, wait: () => Promise<void>) {
  const { fixture, role, runs } = scene;
  await fixture.rows(`alter role ${role} ${fault}`);
  scene.interrupted.open();
  // Otherwise storing these steps would race with the worker noticing the fault.
  for (const { kind, reaction } of runs)
    if (kind === "step" && reaction !== "throws") await fixture.spy.next("step.done");
  scene.mayQuery.open();
  await wait();
  const others = runs.filter(
    (run) => run.kind === "step" || run.maxAttempts > 1 || !scene.writes(run),
  );
  await waitUntil("the other handlers have ended", () => others.every(({ ends }) => ends > 0));
  await fixture.rows(`alter role ${role} ${cure}`);
}

async function findProblems(...args: Parameters<typeof createScene>) {
  const [interruption, , doneOnReturn] = args;
  const scene = await createScene(...args);
  await interrupt(interruption, scene);
  const readJobs = () =>
    scene.fixture.rows<{ status: string; effects: number }>(`
        select status, (select count(*)::int from effects where n = job.id) as effects
        from queue_jobs as job where name <> 'sentinel' order by id`);
  await waitUntil("every job has finished", async () =>
    (await readJobs()).every(({ status }) => !/queued|running/.test(status)),
  );
  const rows = await readJobs();
  return scene.runs.flatMap((run, index) => {
    const { status, effects } = rows[index] ?? {};
    const isTrusted = doneOnReturn && isDoneByOption(interruption, run);
    const [ending, expected] = [
      `${status} after ${run.starts}`,
      isTrusted ? ONCE : expectedEnding(interruption, run),
    ];
    return [
      status === "done" && !run.isComplete && !isTrusted && "is done, but was cut short",
      effects !== Number(status === "done" && scene.writes(run)) && `has ${effects} effects`,
      ending !== expected && `is ${ending} starts, not ${expected}`,
    ].flatMap((text) =>
      text ? `a ${run.kind} of ${run.maxAttempts} that ${run.reaction} ${text}` : [],
    );
  });
}

describe.for(DRIVERS)("on $driver", ({ open }) => {
  test.for(Object.keys(ENDINGS) as Interruption[])(
    "every reaction to a %s",
    async (interruption) => {
      expect(await findProblems(interruption, open)).toEqual([]);
    },
  );

  test.for(["shutdown", "deadline", "timeout", "cancel", "lost lease"] as const)(
    "every reaction to a %s, with doneOnReturn",
    async (interruption) => {
      expect(await findProblems(interruption, open, true)).toEqual([]);
    },
  );
});
