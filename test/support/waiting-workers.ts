import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { createWorker, type Worker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, beforeEach } from "vitest";
import { z } from "zod";
import { NEVER_MS } from "../support/timing.js";
import { waitUntil } from "../support/wait-until.js";
import { type Fixture, openFixture } from "./fixture.js";

const jobs = defineJobs({ note: defineJob({ payload: z.object({ n: z.number() }) }) });

/** Sets up a fixture for workers that idle until notified. Stops them after each test. */
export function useWaitingWorkers() {
  let fixture: Fixture;
  let pool: pg.Pool;
  let queue: ReturnType<typeof createQueue<typeof jobs>>;
  let workers: Worker[];
  /** The workers' LISTEN connections, in creation order. */
  const listeners: pg.Client[] = [];
  class RecordedClient extends pg.Client {
    constructor(config?: pg.ClientConfig) {
      super(config);
      if (config?.application_name === "drizzle-queue listen") listeners.push(this);
    }
  }

  beforeAll(async () => {
    fixture = await openFixture();
    pool = new pg.Pool({ connectionString: fixture.url, Client: RecordedClient });
  });
  beforeEach(() => {
    workers = [];
    queue = createQueue({ jobs, instrumentation: fixture.spy.listener });
  });
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 0 } })));
    await fixture.clear();
  });
  afterAll(async () => {
    await pool.end();
    await fixture.close();
  });

  /** After setting its `waiting` flag, a worker still polls for a second before it goes idle. */
  const waitUntilIdle = (worker: Worker) =>
    waitUntil("the worker waits to be woken", async () => {
      const [row] = await fixture.rows<{ quiet: boolean }>(
        `select bool_and(state = 'idle' and state_change < clock_timestamp() - interval '300 ms') as quiet
         from pg_stat_activity
         where datname = current_database() and application_name in ('drizzle-queue main', 'drizzle-queue listen')
           and exists (select from queue_workers where id = $1 and waiting)`,
        [worker.id],
      );
      return row?.quiet;
    });

  /**
   * Starts a worker whose poll interval outlasts the test. Pass `db` to connect through a proxy.
   */
  async function start(
    handler: (n: number) => Promise<void> | void = () => undefined,
    { concurrency = 10, db = drizzle(pool) } = {},
  ): Promise<Worker> {
    const worker = createWorker({
      queue,
      db,
      concurrency,
      pollInterval: { milliseconds: NEVER_MS },
      handlers: { note: ({ payload }) => handler(payload.n) },
    });
    workers.push(worker);
    await worker.start();
    return worker;
  }

  return {
    get fixture() {
      return fixture;
    },
    get queue() {
      return queue;
    },
    listeners,
    start,
    waitUntilIdle,
    /** Starts a worker and waits until it is idle. */
    async startWaiting(...args: Parameters<typeof start>): Promise<Worker> {
      const worker = await start(...args);
      await waitUntilIdle(worker);
      return worker;
    },
  };
}
