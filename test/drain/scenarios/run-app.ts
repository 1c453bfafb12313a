/** Runs the app of one scenario on a simulated clock, and records what its drains do. */

import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { onTestFinished, vi } from "vitest";
import { z } from "zod";
import { createRandom } from "../../../tools/crash/plan/random.js";
import type { AppDatabase, DriverUnderTest } from "../../support/drivers.js";
import { SEED } from "../../support/seed.js";
import { createRecorder, type Outcome, type Recorder } from "./recorder.js";
import type { JobKind, Scenario } from "./scenario.js";
import { type SimulatedClock, withSimulatedClock } from "./simulated-clock.js";
import { createWatchedProxy } from "./watched-proxy.js";

export interface Deployment {
  readonly driver: DriverUnderTest;
  /** A warm drain is created once, and a new one for each call. */
  readonly drain: "warm" | "new";
  /** How many drains are called at the same time. @default 1 */
  readonly instances?: number;
  readonly throughPooler?: boolean;
}

/** A call of this length starts no job after 118 seconds, and aborts its handlers after 120. */
const MAX_DURATION = { seconds: 123 };
const LAST_START_MS = 118_000;
const MID_CALL_MS = 48_000;

const defineKind = (
  { queue = "default", priority, maxAttempts, limitKeys, isRenamed }: JobKind,
  name: string,
) =>
  defineJob({
    ...(isRenamed && { earlierNames: [`old ${name}`] }),
    payload: z.number(),
    queue,
    priority,
    maxAttempts,
    lease: { days: 1 },
    timeout: null,
    backoff: { seconds: 0 },
    ...(limitKeys && { limitKey: (nth: number) => `key ${(nth - 1) % limitKeys}` }),
  });

interface Context {
  readonly payload: number;
  readonly signal: AbortSignal;
}

interface StepContext extends Context {
  readonly step: {
    (name: string, run: () => Promise<void>): Promise<unknown>;
    job(name: string, payload: number): PromiseLike<unknown>;
  };
}

function createHandler(name: string, kind: JobKind, clock: SimulatedClock, recorder: Recorder) {
  const { slow, batchSize, steps = 0, child } = kind;
  const work = async (nths: readonly number[], signal: AbortSignal, step?: number) => {
    recorder.onStart(name, nths, step);
    const isSlow = (step === undefined ? nths : [step + 1]).some((nth) => slow?.nths.includes(nth));
    const { seconds } = slow && isSlow ? slow : kind;
    if (seconds > 0) await clock.sleep(seconds * 1_000, signal);
    recorder.onSlotFreed();
  };
  if (batchSize !== undefined)
    return {
      batch: { max: batchSize },
      async run({ jobs, signal }: { jobs: readonly Context[]; signal: AbortSignal }) {
        const nths = jobs.map(({ payload }) => payload);
        await work(nths, signal);
        recorder.onFinish(name, nths);
      },
    };
  return async ({ payload, signal, step }: StepContext) => {
    if (child !== undefined) await step.job(child, 0);
    if (steps === 0) await work([payload], signal);
    for (let nth = 0; nth < steps; nth += 1)
      await step(`step ${nth}`, () => work([payload], signal, nth));
    recorder.onFinish(name, [payload]);
  };
}

const mapValues = <T, U>(record: Readonly<Record<string, T>>, map: (value: T, key: string) => U) =>
  Object.fromEntries(Object.entries(record).map(([key, value]) => [key, map(value, key)]));

function createApp(scenario: Scenario, db: AppDatabase["db"], clock: SimulatedClock) {
  const { jobs, limits = {}, overrides = {}, slots = 10, ownSlots = {} } = scenario;
  const recorder = createRecorder(scenario);
  const queue = createQueue({ jobs: mapValues(jobs, defineKind), limits });
  const handlers = mapValues(jobs, (kind, name) => createHandler(name, kind, clock, recorder));

  async function enqueue(when: "atStart" | "perCall" | "midCall"): Promise<void> {
    for (const [name, kind] of Object.entries(jobs)) {
      const items = recorder.addJobs(name, kind[when] ?? 0).map((payload) => ({ name, payload }));
      if (items.length > 0) await db.transaction((tx) => queue.enqueueMany(tx, items));
    }
  }

  const admin = createAdmin({ queue });
  const stated = Object.entries(jobs).flatMap(([name, { longestRun: seconds }]) =>
    seconds === undefined ? [] : [[name, { seconds }] as const],
  );
  const hasSchedules = Object.values(jobs).some(({ scheduled }) => scheduled);

  return {
    recorder,
    enqueue,
    async makeSchedulesDue(): Promise<void> {
      if (!hasSchedules) return;
      for (const [name, { scheduled = 0 }] of Object.entries(jobs))
        for (const [key, payload] of recorder.addJobs(name, scheduled).entries())
          await db.transaction((tx) =>
            queue.schedule(tx, name, payload, { key, cron: "0 0 1 1 *" }),
          );
      await db.execute(
        sql`update queue_user_schedules set last_due_at = now() - interval '2 years', next_due_at = now()`,
      );
    },
    /** The database's clock is real, so this moves the jobs' times instead. */
    async passTenMinutes(): Promise<void> {
      if (scenario.bounds.late === undefined) return;
      const columns = ["created_at", "available_at", "started_at", "released_at", "cut_off_at"];
      const moved = columns.map((column) => `${column} = ${column} - interval '10 minutes'`);
      await db.execute(sql.raw(`update queue_jobs set ${moved.join(", ")}`));
    },
    async listLateNames(): Promise<string[]> {
      const problems = await admin.listProblems(db);
      return problems.flatMap(({ kind, jobName }) => (kind === "late" ? String(jobName) : []));
    },
    async prepareTables(): Promise<void> {
      // In an app that has run before, each limited queue has its row.
      for (const name of Object.keys(limits))
        await db.execute(sql`insert into queue_limits (queue) values (${name})`);
      for (const [name, limit] of Object.entries(overrides))
        await admin.setLimit(db, { queue: name }, limit);
      await enqueue("atStart");
      for (const [name, { isRenamed }] of Object.entries(jobs))
        if (isRenamed)
          await db.execute(sql`update queue_jobs set name = 'old ' || name where name = ${name}`);
      for (const [name, { hasCrashed }] of Object.entries(jobs))
        if (hasCrashed)
          await db.execute(sql`
            update queue_jobs set status = 'running', locked_by = 'killed', started_at = now(),
              attempts = 1, lease_version = 1, lease_until = now()
            where name = ${name}`);
    },
    createDrain: () =>
      createDrain({
        queue,
        db,
        handlers,
        concurrency: slots,
        queueConcurrency: ownSlots,
        maxDuration: MAX_DURATION,
        userSchedules: hasSchedules,
        ...(stated.length > 0 && { longestRun: Object.fromEntries(stated) }),
        instrumentation: recorder.listener,
      }),
  };
}

async function callDrains(
  scenario: Scenario,
  { drain, instances = 1 }: Deployment,
  db: AppDatabase["db"],
  clock: SimulatedClock,
): Promise<Outcome> {
  const app = createApp(scenario, db, clock);
  await app.prepareTables();
  const { callEverySeconds, bounds } = scenario;
  const processes = Array.from({ length: callEverySeconds ? 2 : 1 }, () =>
    Array.from({ length: instances }, app.createDrain),
  );
  const calls: Promise<unknown>[] = [];
  const hasMidCallJobs = Object.values(scenario.jobs).some(({ midCall }) => midCall);
  const firstDraw = createRandom(SEED).next();
  const random = vi.spyOn(Math, "random");
  onTestFinished(() => random.mockRestore());
  for (let call = 0; call < scenario.calls; call += 1) {
    // The draws of the calls are spread evenly, so that a fair lottery has no unlucky streak.
    random.mockReturnValue((firstDraw + call / scenario.calls) % 1);
    await app.enqueue("perCall");
    await app.makeSchedulesDue();
    app.recorder.onCall();
    clock.allowSkipsFor(LAST_START_MS);
    const warmDrains = processes[call % processes.length] ?? [];
    const drains = drain === "warm" ? warmDrains : warmDrains.map(app.createDrain);
    const ended = Promise.all([
      ...drains.map((each) => each.now()),
      call === 0 && hasMidCallJobs && clock.sleep(MID_CALL_MS).then(() => app.enqueue("midCall")),
    ]);
    calls.push(ended);
    await (callEverySeconds ? clock.sleep(callEverySeconds * 1_000) : ended);
    await app.passTenMinutes();
  }
  await Promise.all(calls);
  return { ...app.recorder.outcome(), late: bounds.late && (await app.listLateNames()) };
}

/** The database at `url` must have empty tables. */
export async function runApp(scenario: Scenario, deployment: Deployment, url: string) {
  const { driver, throughPooler = false } = deployment;
  const proxy = await createWatchedProxy(url);
  onTestFinished(() => proxy.close());
  return withSimulatedClock(proxy, async (clock) => {
    const { db, close } = driver.open(proxy.url, { throughPooler });
    try {
      return await callDrains(scenario, deployment, db, clock);
    } finally {
      await close();
    }
  });
}
