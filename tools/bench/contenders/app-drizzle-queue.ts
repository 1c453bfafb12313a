import { createQueue, defineJob, type QueueLimit } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { type BatchHandlerFor, createWorker, type HandlerFor } from "drizzle-queue/worker";
import { z } from "zod";
import { BATCH_SIZE, FLEET_DELAYED_JOBS } from "../app-entries.js";
import type { Contender, ContenderOptions } from "../contender.js";
import {
  type App,
  type Job,
  type Library,
  openApp,
  type RunJobs,
  type Transaction,
  writeBatch,
  writeEffect,
} from "./app.js";
import type { Database } from "./database.js";
import { open as openPlain } from "./drizzle-queue.js";

const payload = z.object({ n: z.int() });
const starts = { count: 100, per: { seconds: 1 } };

/** The limits of the first 5 in every 20 queues. */
const LIMITS: readonly QueueLimit[] = [
  { running: 5 },
  { running: 5 },
  { starts },
  { running: 5, starts },
  { perKey: { running: 3 } },
];

const MONTH_MS = 30 * 86_400_000;

/** Opens the app on drizzle-queue. */
export function open(options: ContenderOptions): Contender {
  const migrate = async (): Promise<void> => {
    const plain = openPlain(options);
    await plain.install();
    await plain.stop();
  };
  return openApp(options, (app) => createAdapter(app, migrate));
}

function createAppQueue({ names, settings: { queues, alwaysPrepares } }: App) {
  const limits: Record<string, QueueLimit> = {};
  const define = (index: number) => {
    if (queues === undefined) return defineJob({ payload });
    const queue = `queue${index % queues}`;
    const limit = LIMITS[index % 20];
    if (limit !== undefined) limits[queue] = limit;
    return defineJob({
      payload,
      queue,
      priority: ([2, 5, 8] as const)[index % 3] ?? 5,
      ...(limit?.perKey && { limitKey: ({ n }: Pick<Job, "n">) => `key ${n % 17}` }),
    });
  };
  const jobs = Object.fromEntries(names.map((name, index) => [name, define(index)]));
  return createQueue({
    jobs,
    ...(queues !== undefined && { limits }),
    ...(alwaysPrepares && { prepareBehindProxy: true }),
  });
}

/** An app creates its queue once, even if it opens a pool for each call. */
let sharedQueue: ReturnType<typeof createAppQueue> | undefined;

function createAdapter(app: App, migrate: Library["install"]): Library {
  const { db, names, concurrency, settings } = app;
  sharedQueue ??= createAppQueue(app);
  const queue = sharedQueue;
  const write = settings.awaitsInsert ? awaitEffect : writeEffect;
  const toEnqueueItem = ({ n, key, nameIndex }: Job) => ({
    name: names[nameIndex] ?? "",
    payload: { n },
    options: { idempotencyKey: key },
  });
  const single =
    (run: RunJobs): HandlerFor<typeof queue, string, Database> =>
    ({ payload: { n }, commit }) =>
      run([n], () => commit((tx) => write(tx, n)));
  return {
    async install() {
      await migrate();
      if (settings.queues === undefined) return;
      // Without delayed jobs, the index that claims scan would fit in a single page.
      const delayed = Array.from(
        { length: settings.delayedJobs ?? FLEET_DELAYED_JOBS },
        (_, n) => ({
          name: names[LIMITS.length + (n % 10)] ?? "",
          payload: { n },
          options: { runAt: new Date(Date.now() + MONTH_MS) },
        }),
      );
      await db.transaction((tx) => queue.enqueueMany(tx, delayed));
    },
    enqueue(tx, job) {
      const item = toEnqueueItem(job);
      return queue.enqueue(tx, item.name, item.payload, item.options);
    },
    enqueueMany: (jobs) => db.transaction((tx) => queue.enqueueMany(tx, jobs.map(toEnqueueItem))),
    createDrain(run) {
      const handlers = Object.fromEntries(names.map((name) => [name, single(run)]));
      const drain = createDrain({ queue, db, concurrency, handlers, maxDuration: { seconds: 55 } });
      return () => drain.now();
    },
    start(run) {
      const batch: BatchHandlerFor<typeof queue, string, Database> = {
        batch: { max: BATCH_SIZE },
        run: ({ jobs, commit }) =>
          run(jobNumbers(jobs), () => commit((tx, leased) => writeBatch(tx, jobNumbers(leased)))),
      };
      const handler = settings.batch === undefined ? single(run) : batch;
      const handlers = Object.fromEntries(names.map((name) => [name, handler]));
      if (settings.isUntuned) return createWorker({ queue, db, handlers }).start();
      const { pollIntervalMs: milliseconds } = settings;
      const pollInterval = milliseconds === undefined ? undefined : { milliseconds };
      return createWorker({ queue, db, concurrency, handlers, pollInterval }).start();
    },
  };
}

async function awaitEffect(tx: Transaction, n: number): Promise<void> {
  await writeEffect(tx, n);
}

const jobNumbers = (jobs: readonly { readonly payload: Pick<Job, "n"> }[]): readonly number[] =>
  jobs.map((job) => job.payload.n);
