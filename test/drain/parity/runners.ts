/** The four ways to run the app that the table compares. They live in `host-process.ts`. */
import { setTimeout as sleep } from "node:timers/promises";
import { drizzle as drizzleNodePostgres } from "drizzle-orm/node-postgres";
import { drizzle as drizzlePostgresJs } from "drizzle-orm/postgres-js";
import type { QueueEvent } from "drizzle-queue";
import { createDrain, type DrainResult } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import postgres from "postgres";
import { quickSingleAttempts } from "../../support/longest-run.js";
import { waitUntil } from "../../support/wait-until.js";
import { createApp, type VersionName, type Versions } from "./app.js";
import { type ClockKind, replaceClocks } from "./clock.js";

/** Both drains are warm: they are created once, and called many times. */
export type RunnerKind = "worker" | "sleeping worker" | "cron drain" | "nextDueAt drain";
export type Driver = "node-postgres" | "postgres.js";

export interface RunnerSetup {
  readonly kind: RunnerKind;
  readonly driver: Driver;
  readonly url: string;
  readonly versions: Versions;
  readonly startedAtMs: number;
  /** Applies to a drain, which then needs a process of its own. */
  readonly clock?: ClockKind | undefined;
  /** A drain's `maxDuration`. */
  readonly callSeconds: number;
}

export interface RunnerReport {
  /** The errors with which calls of a drain were rejected. */
  readonly failedCalls: readonly string[];
  /** What may help to explain a failed cell. */
  readonly details: object;
}

export interface Runner {
  /** Sets the versions that run. Drains take turns, and stay in memory while they get no calls. */
  deploy(names: readonly VersionName[]): Promise<void>;
  /** Calls a nextDueAt drain once, as the manual advises after a change. The others are not told. */
  notify(): Promise<void>;
  /** Resolves when each deployed version has seen the tables as they are, and is idle. */
  settle(): Promise<void>;
  report(): Promise<RunnerReport>;
  stop(): Promise<void>;
}

/** A cron service does not wait for the previous call to return. */
const CRON_INTERVAL_MS = 2_000;
/** The time between those calls on replaced clocks. */
const SIMULATED_CRON_INTERVAL_MS = 60_000;
const LET_DATABASE_SLEEP = { seconds: 10 };
/** A worker polls every second, and begins its first pruning within a second of its start. */
const TWO_POLLS_MS = 2_000;
const MAX_TIMER_MS = 2 ** 31 - 1;

const realNowMs = Date.now;

export const createRunner = (setup: RunnerSetup): Runner =>
  setup.kind.endsWith("drain") ? createDrainRunner(setup) : createWorkerRunner(setup);

function openApp({ driver, url, versions, startedAtMs }: RunnerSetup) {
  const db =
    driver === "postgres.js"
      ? drizzlePostgresJs({ client: postgres(url, { max: 3, onnotice: () => undefined }) })
      : drizzleNodePostgres({
          client: new pg.Pool({ connectionString: url, max: 3 }).on("error", () => undefined),
        });
  const errors = new Set<string>();
  const event = (event: QueueEvent): void => {
    if (event.type === "statement.errored")
      errors.add(`${event.statement}: ${event.error.message}`);
  };
  const getOptions = (name: VersionName) => ({
    ...createApp(versions[name], startedAtMs),
    db,
    instrumentation: { event },
  });
  return { getOptions, errors, close: () => db.$client.end() };
}

function createWorkerRunner(setup: RunnerSetup): Runner {
  const { getOptions, errors, close } = openApp(setup);
  const sleeps = setup.kind === "sleeping worker";
  const letDatabaseSleep = sleeps ? LET_DATABASE_SLEEP : undefined;
  const workers = new Map<VersionName, ReturnType<typeof createWorker>>();
  const getStatuses = () => [...workers.values()].map((worker) => worker.health().status);

  const deploy: Runner["deploy"] = async (names) => {
    for (const [name, worker] of workers) {
      if (names.includes(name)) continue;
      workers.delete(name);
      await worker.stop({ gracePeriod: { seconds: 0 } });
    }
    for (const name of names.filter((name) => !workers.has(name))) {
      const worker = createWorker({ ...getOptions(name), letDatabaseSleep });
      workers.set(name, worker);
      await worker.start();
    }
  };

  return {
    deploy,
    async notify() {},
    async settle() {
      await sleep(TWO_POLLS_MS);
      if (sleeps)
        await waitUntil("the workers rest", () => getStatuses().every((is) => is === "resting"));
    },
    report: async () => ({
      failedCalls: [],
      details: { statuses: getStatuses(), errors: [...errors] },
    }),
    stop: () => deploy([]).then(close),
  };
}

function createDrainRunner(setup: RunnerSetup): Runner {
  const { getOptions, errors, close } = openApp(setup);
  const isCron = setup.kind === "cron drain";
  const clock = setup.clock && replaceClocks(setup.clock);
  const maxDuration = { seconds: setup.callSeconds };
  const create = (name: VersionName) => {
    const options = getOptions(name);
    return createDrain({ ...options, maxDuration, longestRun: quickSingleAttempts(options.queue) });
  };
  const drains = { old: create("old"), new: create("new") };
  const pending = new Set<Promise<void>>();
  const failedCalls: string[] = [];
  let deployed: readonly VersionName[] = [];
  let isSettling = false;
  let calls = 0;
  let nextDueAt: Date | null = null;
  let dueTimer: NodeJS.Timeout | undefined;

  const awaitNextDue = (): void => {
    clearTimeout(dueTimer);
    if (isCron || nextDueAt === null || deployed.length === 0) return;
    const delayMs = Math.max(0, nextDueAt.getTime() - realNowMs());
    dueTimer = setTimeout(callNext, Math.min(delayMs, MAX_TIMER_MS));
  };

  const onResult = (result: DrainResult): void => {
    ({ nextDueAt } = result);
    awaitNextDue();
  };

  const call = (name: VersionName): Promise<void> => {
    calls += 1;
    clearTimeout(dueTimer);
    // nextDueAt is on the database's clock, so its caller has to wait for it in real time.
    if (pending.size === 0) clock?.endIdle(isCron ? SIMULATED_CRON_INTERVAL_MS : 0);
    const returned = drains[name]
      .now()
      .then(onResult, (error: unknown) => void failedCalls.push(String(error)))
      .then(() => {
        pending.delete(returned);
        if (pending.size === 0) clock?.beginIdle();
      });
    pending.add(returned);
    return returned;
  };

  const callNext = (): void => {
    const name = deployed[calls % deployed.length];
    if (name !== undefined && !isSettling) void call(name);
  };
  const cronTimer = isCron ? setInterval(callNext, CRON_INTERVAL_MS) : undefined;

  const deploy: Runner["deploy"] = async (names) => {
    deployed = [];
    clearTimeout(dueTimer);
    await Promise.all(pending);
    deployed = names;
  };

  return {
    deploy,
    async notify() {
      if (!isCron) callNext();
    },
    async settle() {
      // Other calls could keep extending the round.
      isSettling = true;
      await Promise.all(pending);
      for (const name of deployed) await call(name);
      isSettling = false;
      awaitNextDue();
    },
    report: async () => ({ failedCalls, details: { calls, nextDueAt, errors: [...errors] } }),
    async stop() {
      clearInterval(cronTimer);
      await deploy([]).then(close);
    },
  };
}
