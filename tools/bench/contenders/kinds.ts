import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, defineJobs, type Instrumentation } from "drizzle-queue";
import { createWorker, defineHandlers, type Worker } from "drizzle-queue/worker";
import { z } from "zod";
import type { Contender, ContenderOptions } from "../contender.js";
import type { JobWorkload } from "../entries.js";
import { openDatabase } from "./database.js";
import { type BenchQueue, openQueue, payload } from "./drizzle-queue.js";

/** The app's pool size, independent of the worker's concurrency. */
const POOL_SIZE = 26;

const UNFINISHED_JOB_SQL =
  "select from queue_jobs where finished_at is null and fair_key not like '%closed' limit 1";

/** Assigns keys round robin. Jobs with negative numbers share the extra key "slow". */
const roundRobinKey =
  (keys: number) =>
  ({ n }: { readonly n: number }): string =>
    n < 0 ? "slow" : `key ${n % keys}`;

const createWorkloadQueue = ({ limit, limitKeys, orderingKeys }: JobWorkload) =>
  createQueue({
    jobs: defineJobs({
      bench: defineJob({
        payload,
        ...(limitKeys !== undefined && { limitKey: roundRobinKey(limitKeys) }),
        ...(orderingKeys !== undefined && { orderingKey: roundRobinKey(orderingKeys) }),
      }),
      child: defineJob({ payload: z.object({}) }),
    }),
    messages: { go: z.object({}) },
    ...(limit !== undefined && { limits: { default: limit } }),
  });

/** Opens drizzle-queue for one `Kind`. Each job calls the benchmark's handler last. */
export function open(options: ContenderOptions): Contender {
  const { url, concurrency, settings } = options;
  const kind: JobWorkload = settings;
  const queue = createWorkloadQueue(kind);
  const plain = openQueue(queue as unknown as BenchQueue, options);
  const { db, pool, end } = openDatabase(url, POOL_SIZE, settings);
  const checkOrder =
    kind.orderingKeys === undefined ? undefined : createOrderCheck(kind.orderingKeys);
  let worker: Worker | undefined;

  /** Sends each message only once its job is waiting, so that every job really suspends. */
  const sender: Instrumentation = {
    event(event) {
      if (event.type === "job.waits")
        void db.transaction((tx) => queue.send(tx, "go", String(event.jobId), {}));
    },
  };

  const handlersFor = (handler: (number: number) => Promise<void> | void) =>
    defineHandlers(queue, db, {
      async bench(context) {
        const { n } = context.payload;
        // Negative numbers form a backlog that outlasts the benchmark.
        if (n < 0) return sleep(100);
        checkOrder?.(n);
        if (kind.does === "three steps")
          for (const name of ["a", "b", "c"]) await context.step(name, () => ({ n }));
        if (kind.does === "sleep") await context.step.sleep("nap", { seconds: 0.01 });
        if (kind.does === "message") await context.step.waitFor("go", String(context.job.id));
        if (kind.does === "child") await context.step.job("child", {});
        return handler(n);
      },
      child: () => undefined,
    });

  return {
    ...plain,
    ...(kind.hasClosedKeys === true && {
      isUnfinished: async () => (await pool.query(UNFINISHED_JOB_SQL)).rowCount === 1,
    }),
    async start(handler) {
      worker = createWorker({
        queue,
        db,
        concurrency,
        handlers: handlersFor(handler),
        ...(kind.does === "message" && { instrumentation: sender }),
        ...(settings["done"] === 0 && { retention: { done: 0 } }),
      });
      await worker.start();
    },
    async stop() {
      await worker?.stop({ gracePeriodMs: 2_000 });
      await end();
      await plain.stop();
    },
  };
}

/** Returns a check that exits the process if jobs of an ordering key start out of order. */
function createOrderCheck(keys: number): (n: number) => void {
  const next = Array.from({ length: keys }, (_, key) => key);
  return (n) => {
    if (next[n % keys] !== n) {
      process.stderr.write(`Job ${n} started out of order; expected job ${next[n % keys]}.\n`);
      process.exit(1);
    }
    next[n % keys] = n + keys;
  };
}
