import { setTimeout as sleep } from "node:timers/promises";
import { createQueue, defineJob, defineJobs, type EnqueueOptions } from "drizzle-queue";
import { createWorker, defineHandlers, type Worker } from "drizzle-queue/worker";
import { z } from "zod";
import type { Contender, ContenderOptions } from "../contender.js";
import type { JobWorkload, PriorityMix } from "../entries.js";
import { openDatabase } from "./database.js";
import { type BenchQueue, openQueue, payload } from "./drizzle-queue.js";

/** The app's pool size, independent of the worker's concurrency. */
const POOL_SIZE = 26;

const roundRobinKey =
  (keys: number) =>
  ({ n }: { readonly n: number }): string =>
    `key ${n % keys}`;

const isUrgent = (n: number, { urgentEvery }: PriorityMix): boolean => n % urgentEvery === 0;

const limitKeyByUrgency =
  (mix: PriorityMix) =>
  ({ n }: { readonly n: number }): string =>
    isUrgent(n, mix)
      ? `urgent ${(n / mix.urgentEvery) % mix.urgentKeys}`
      : `slow ${(n - Math.ceil(n / mix.urgentEvery)) % mix.slowKeys}`;

interface TenantContext {
  readonly tenant: string;
  readonly requestId: string;
}

const contextSchema: z.ZodType<TenantContext, TenantContext> = z.object({
  tenant: z.string(),
  requestId: z.string(),
});

const contextOf = (n: number, tenants: number): TenantContext => ({
  tenant: `tenant ${n % tenants}`,
  requestId: `request ${n}`,
});

const enqueueOptionsOf = (
  n: number,
  { priorities, tenants }: JobWorkload,
): EnqueueOptions<TenantContext> => ({
  ...(priorities !== undefined && { priority: isUrgent(n, priorities) ? 0 : 9 }),
  ...(tenants !== undefined && { context: contextOf(n, tenants) }),
});

const createWorkloadQueue = ({ limit, orderingKeys, priorities, tenants }: JobWorkload) =>
  createQueue({
    jobs: defineJobs({
      bench: defineJob({
        payload,
        ...(orderingKeys !== undefined && { orderingKey: roundRobinKey(orderingKeys) }),
        ...(priorities !== undefined && { limitKey: limitKeyByUrgency(priorities) }),
      }),
    }),
    ...(limit !== undefined && { limits: { default: limit } }),
    ...(tenants !== undefined && {
      context: { schema: contextSchema, tenant: ({ tenant }: TenantContext): string => tenant },
    }),
  });

/** Opens drizzle-queue for one workload. Each job calls the benchmark's handler last. */
export function open(options: ContenderOptions): Contender {
  const { url, concurrency, settings } = options;
  const kind: JobWorkload = settings;
  const queue = createWorkloadQueue(kind);
  const plain = openQueue(
    queue as unknown as BenchQueue,
    options,
    (n: number): EnqueueOptions => enqueueOptionsOf(n, kind) as EnqueueOptions,
  );
  const { db, end } = openDatabase(url, POOL_SIZE, settings);
  const checkOrder =
    kind.orderingKeys === undefined ? undefined : createOrderCheck(kind.orderingKeys);
  let worker: Worker | undefined;

  const handlersFor = (handler: (number: number) => Promise<void> | void) =>
    defineHandlers(queue, db, {
      async bench(context) {
        const { n } = context.payload;
        checkOrder?.(n);
        if (kind.tenants !== undefined) checkContext(n, kind.tenants, context.context);
        if (kind.priorities !== undefined && !isUrgent(n, kind.priorities))
          await sleep(kind.priorities.slowMs);
        if (kind.does === "three steps")
          for (const name of ["a", "b", "c"]) await context.step(name, () => ({ n }));
        return handler(n);
      },
    });

  return {
    ...plain,
    async start(handler) {
      worker = createWorker({
        queue,
        db,
        concurrency,
        handlers: handlersFor(handler),
      });
      await worker.start();
    },
    async stop() {
      await worker?.stop({ gracePeriod: { seconds: 2 } });
      await end();
      await plain.stop();
    },
  };
}

/** Exits the process unless the handler has the context with which its job was enqueued. */
function checkContext(n: number, tenants: number, actual: TenantContext | undefined): void {
  const { tenant, requestId } = contextOf(n, tenants);
  if (actual?.tenant === tenant && actual.requestId === requestId) return;
  process.stderr.write(`Job ${n} ran with the wrong context: ${JSON.stringify(actual)}.\n`);
  process.exit(1);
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
