import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { WorkerSettings } from "drizzle-queue/worker";
import { z } from "zod";
import { createEventSpy } from "../support/events.js";
import type { Release } from "./releases.js";

const DAY = { days: 1 };

/** The application table that the shop's durable functions write to in `step.commit`. */
export const CREATE_BOOKINGS_SQL = "create table bookings (booking text not null)";

const keyedPayload = z.object({ key: z.string(), n: z.number().default(0) });
const keyOf = ({ key }: z.output<typeof keyedPayload>): string => key;

/** What an order does between its first step, `book`, and its last, `pay`. */
const order = z.enum([
  "sleeps",
  "waits",
  "has its message",
  "has a child",
  "has a failed child",
  "fans out",
  "is abandoned",
  "retries",
  "fails",
  "does all",
]);
export type Order = z.output<typeof order>;

/** Creates an app with durable functions, messages and every kind of key. */
export function createShop({ queue: api }: Release) {
  const { createQueue, defineJob, defineJobs, failedJob } = api;
  const jobs = defineJobs({
    order: defineJob({ payload: order, result: z.unknown(), backoff: DAY }),
    pack: defineJob({ payload: z.enum(["quick", "slow", "broken"]), result: z.string() }),
    charge: defineJob({ payload: keyedPayload, idempotencyKey: keyOf, result: z.number() }),
    sync: defineJob({ payload: keyedPayload, queue: "fair", limitKey: keyOf }),
    post: defineJob({
      payload: keyedPayload,
      orderingKey: keyOf,
      holdKeyWhenFailed: true,
      whenFailed: "alarm",
    }),
    alarm: defineJob({ payload: failedJob(keyedPayload) }),
    apply: defineJob({ payload: keyedPayload, orderingKey: keyOf, sequenceNumber: ({ n }) => n }),
    index: defineJob({
      payload: keyedPayload,
      orderingKey: keyOf,
      debounce: { delay: DAY, maxDelay: DAY },
    }),
    digest: defineJob({ payload: keyedPayload }),
  });
  const limits = { fair: { perKey: { running: 1 } } };
  return createQueue({ jobs, limits, messages: { approved: z.string() } });
}

/** State outside the shop's database, which survives a deploy. */
export interface ExternalState {
  /** While true, handlers fail, snooze or hang as their payload specifies. */
  isBroken: boolean;
  /** Each call of the payment service, with the key of its step. */
  readonly payments: { readonly order: Order; readonly key: string }[];
  /** One entry, such as `sync a 1`, when a keyed job starts, and another when it finishes. */
  readonly log: string[];
}

export const createExternalState = (): ExternalState => ({
  isBroken: false,
  payments: [],
  log: [],
});

type ShopJob = keyof ReturnType<typeof createShop>["jobs"];

/** Starts a worker of the shop on a release. */
export async function startShop(
  release: Release,
  db: NodePgDatabase,
  world: ExternalState,
  settings: WorkerSettings & { readonly only?: readonly ShopJob[] } = {},
) {
  const { FailJob, SnoozeJob } = release.queue;
  const spy = createEventSpy();
  const work = async (context: {
    job: { name: string };
    payload: z.output<typeof keyedPayload>;
  }) => {
    const { job, payload } = context;
    if (job.name === "post" && payload.n === 1 && world.isBroken) throw new FailJob("Refused.");
    world.log.push(`${job.name} ${payload.key} ${payload.n}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
    world.log.push(`${job.name} ${payload.key} ${payload.n}`);
  };
  const worker = release.worker.createWorker({
    queue: createShop(release),
    db,
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    ...settings,
    handlers: {
      async order({ payload, step, progress }) {
        const does = (part: Order): boolean => payload === part || payload === "does all";
        await step.commit("book", (tx) =>
          tx.execute(sql`insert into bookings values (${payload})`),
        );
        const results: unknown[] = [];
        if (does("sleeps") || payload === "has its message") await step.sleep("nap", { days: 1 });
        if (does("waits") || payload === "has its message")
          results.push(await step.waitFor("approved", payload, { days: 7 }));
        if (does("has a child")) results.push(await step.job("pack", "quick", { delay: DAY }));
        if (payload === "has a failed child") results.push(await step.job("pack", "broken"));
        if (payload === "fans out")
          for (const end of await step.jobs("pack", ["quick", "slow"]))
            results.push(end.status === "done" && end.result);
        await step("pay", async (key) => {
          world.payments.push({ order: payload, key });
          if (!world.isBroken) return;
          if (payload === "fails") throw new FailJob("The card is refused.");
          if (payload !== "is abandoned") throw new Error("The bank is away.");
          progress({ done: 1, of: 2, note: "Paying" });
          await new Promise(() => undefined);
        });
        return results;
      },
      pack({ payload }) {
        if (world.isBroken && payload === "slow") throw new SnoozeJob({ delay: DAY });
        if (world.isBroken && payload === "broken") throw new FailJob("It is broken.");
        return `packed ${payload}`;
      },
      charge: ({ payload }) => payload.n,
      alarm: () => undefined,
      sync: work,
      post: work,
      apply: work,
      index: work,
      digest: work,
    },
  });
  await worker.start();
  return { worker, spy, [Symbol.asyncDispose]: async () => void (await worker.stop()) };
}

/** Returns the expected log if these jobs ran one at a time, in this order. */
export const sequentialLog = (...jobs: readonly string[]): readonly string[] =>
  jobs.flatMap((job) => [job, job]);
