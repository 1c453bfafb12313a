import { drizzle } from "drizzle-orm/node-postgres";
import type * as present from "drizzle-queue";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import {
  createWorker,
  type Duration,
  type Worker,
  type WorkerSettings,
} from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach, expect, vi } from "vitest";
import { z } from "zod";
import { watchDbActivity } from "../../../src/db/destination.js";
import { PREVIOUS_VERSION } from "../../compatibility/versions.js";
import type { EventSpy } from "../../support/events.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";

const note = z.object({ n: z.number() });

/** Defines the test jobs with the given release of the library. */
const defineTestJobs = (release: { defineJob: typeof defineJob; defineJobs: typeof defineJobs }) =>
  release.defineJobs({
    note: release.defineJob({ payload: note, lease: { seconds: 2 } }),
    nap: release.defineJob({ payload: note }),
    ordered: release.defineJob({ payload: note, orderingKey: () => "one" }),
  });

const previousRelease: typeof present = await import(`drizzle-queue-${PREVIOUS_VERSION}`);
const previousQueue = previousRelease.createQueue({ jobs: defineTestJobs(previousRelease) });

/**
 * Makes `call` look like it comes from another process. While a second database is watched, a
 * worker only counts the use of its own `db` as local activity.
 */
const asAnotherProcess = <F extends (...args: never[]) => Promise<unknown>>(call: F): F =>
  ((...args: never[]) => {
    const unwatch = watchDbActivity({}, () => undefined);
    return call(...args).finally(unwatch);
  }) as F;

/** The enqueue functions of another process that still runs the previous release. */
const otherProcess = {
  enqueue: asAnotherProcess(previousQueue.enqueue),
  enqueueNow: asAnotherProcess(previousQueue.enqueueNow),
  enqueueMany: asAnotherProcess(previousQueue.enqueueMany),
};

const jobs = defineTestJobs({ defineJob, defineJobs });

/** A `letDatabaseSleep` interval with which a worker enters idle mode within a second or two. */
export const LONG_SLEEP: Duration = { seconds: 10 };

/** Waits for a job to be done, and fails if it took a timed poll to wake the worker. */
export async function expectDoneWithoutPoll(
  spy: EventSpy,
  matches: (done: { readonly jobId: number; readonly jobName: string }) => boolean = () => true,
): Promise<{ readonly jobId: number }> {
  const since = spy.all().length;
  const done = await spy.next("job.done", matches);
  const meanwhile = spy.all().slice(since, spy.all().indexOf(done));
  expect(meanwhile).not.toContainEqual(
    expect.objectContaining({ type: "worker.awake", by: "time" }),
  );
  return done;
}

/**
 * Gives the test file its own server, because an open transaction of any other test would keep
 * workers out of idle mode.
 */
export function useDedicatedServer(): () => Promise<Fixture> {
  let server: PostgresServer;
  beforeAll(async () => {
    server = await startPostgresServer();
  });
  afterAll(() => server.dispose());
  return () => openFixture(server.url);
}

/**
 * Sets up workers with `letDatabaseSleep`, records their statements and stops them after each test.
 */
export function useIdleWorkers() {
  const openDedicatedFixture = useDedicatedServer();
  let fixture: Fixture;
  let pool: pg.Pool;
  let workers: Worker[];
  /** The statements sent on the workers' own connections, in order. */
  let sent: string[];
  class RecordedClient extends pg.Client {
    constructor(config?: pg.ClientConfig) {
      super(config);
      if (config?.application_name?.startsWith("drizzle-queue") !== true) return;
      const query = this.query.bind(this) as (...args: unknown[]) => unknown;
      const record = (...args: unknown[]): unknown => {
        const [statement] = args as [string | { readonly text?: string; readonly name?: string }];
        sent.push(
          typeof statement === "string" ? statement : (statement.name ?? statement.text ?? ""),
        );
        return query(...args);
      };
      this.query = record as pg.Client["query"];
    }
  }

  beforeAll(async () => {
    fixture = await openDedicatedFixture();
    pool = new pg.Pool({ connectionString: fixture.url, Client: RecordedClient });
    pool.on("error", () => undefined);
  });
  beforeEach(() => {
    workers = [];
    sent = [];
    // Polls are aligned to multiples of their interval. Freeze the date so that no poll fires
    // early.
    vi.useFakeTimers({ toFake: ["Date"], now: Date.UTC(2026, 0, 1) });
  });
  afterEach(async () => {
    vi.useRealTimers();
    await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
    await fixture.clear();
  });
  afterAll(async () => {
    await pool.end();
    await fixture.close();
  });

  const queue = createQueue({ jobs });

  async function start(settings: WorkerSettings = {}): Promise<Worker> {
    const worker = createWorker({
      queue,
      db: drizzle(pool),
      letDatabaseSleep: LONG_SLEEP,
      // Frequent regular polls must not keep the worker awake.
      pollInterval: { milliseconds: 200 },
      instrumentation: fixture.spy.listener,
      handlers: {
        note: () => undefined,
        ordered: () => undefined,
        nap: ({ step }) => step.sleep("nap", { seconds: 8 }),
      },
      ...settings,
    });
    workers.push(worker);
    await worker.start();
    return worker;
  }

  return {
    get fixture() {
      return fixture;
    },
    get sent(): readonly string[] {
      return sent;
    },
    queue,
    /** Enqueues like another process that runs the previous release. */
    otherProcess,
    start,
    async startIdle(settings?: WorkerSettings): Promise<Worker> {
      const worker = await start(settings);
      await fixture.spy.next("worker.resting", ({ workerId }) => workerId === worker.id);
      return worker;
    },
    /** Terminates all worker connections, as a database does when it suspends. */
    async suspendDatabase(): Promise<void> {
      await fixture.pool.query(
        `select pg_terminate_backend(pid, 5000) from pg_stat_activity
         where datname = current_database() and application_name like 'drizzle-queue%'`,
      );
    },
    /** Counts the workers' open connections. */
    async countConnections(): Promise<number> {
      const [row] = await fixture.rows<{ count: number }>(
        `select count(*)::int as count from pg_stat_activity
         where datname = current_database() and application_name like 'drizzle-queue%'`,
      );
      return row?.count ?? 0;
    },
  };
}
