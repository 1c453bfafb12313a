/** An app in which one job of each tenant runs at the same time. */
import { AsyncLocalStorage } from "node:async_hooks";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createWorker, type HandlerContext } from "drizzle-queue/worker";
import { expect } from "vitest";
import { z } from "zod";
import { createEventSpy } from "../../support/events.js";
import { queryRows } from "../../support/roles.js";
import { TENANTS } from "./limiters.js";

export type Db = NodePgDatabase;
export type Tx = TxOf<Db>;
type Jobs = typeof queue.jobs;
export type Args = HandlerContext<Jobs["work"], "work", Tx, Jobs>;

const schema = z.object({ tenant: z.string().optional() });
export const requests = new AsyncLocalStorage<z.input<typeof schema>>();

const payload = z.string();
export const queue = createQueue({
  jobs: {
    work: defineJob({ payload, output: z.string(), maxAttempts: 1 }),
    bulk: defineJob({ payload }),
    shared: defineJob({ payload, sharedKeys: true, maxAttempts: 1 }),
    mail: defineJob({ payload }),
    monthly: defineJob({ payload, idempotencyKey: () => "2027-01", comparePayloads: false }),
    subscriber: defineJob({ on: "signedUp", payload }),
  },
  messages: { signedUp: payload },
  context: { schema, tenant: ({ tenant }) => tenant, current: () => requests.getStore() },
});

interface Scenario {
  readonly name?: "work" | "bulk" | "shared";
  readonly hasTenant?: boolean;
  readonly worker?: object;
}

/** Runs `handler` once for each tenant, whose name is the payload. Returns the worker's events. */
export async function runForEachTenant(
  db: Db,
  handler: ((args: Args) => unknown) | object,
  { name = "work", hasTenant = true, worker: options }: Scenario = {},
) {
  await db.execute(sql`delete from queue_jobs`);
  await db.execute(sql`delete from queue_processed_keys`);
  await db.execute(sql`delete from queue_user_schedules`);
  for (const tenant of TENANTS)
    await queue.enqueueNow(db, name, tenant, { context: hasTenant ? { tenant } : {} });
  const spy = createEventSpy();
  const worker = createWorker({
    queue,
    db,
    only: [name, "mail"],
    handlers: { [name]: handler, mail: () => undefined } as never,
    around: ({ context }, run) => requests.run(context, run),
    pollInterval: { milliseconds: 20 },
    instrumentation: spy.listener,
    ...options,
  });
  await worker.start();
  const ended = () =>
    [...spy.all("job.done"), ...spy.all("job.failed")].filter(({ jobName }) => jobName === name);
  await expect.poll(ended, { timeout: 20_000, interval: 10 }).toHaveLength(TENANTS.length);
  await worker.stop();
  expect(spy.all("job.failed").map(({ error }) => error.message)).toEqual([]);
  return spy;
}

/** Lists the jobs or schedules that the handlers have added, as "payload as tenant". */
export async function listAdded(db: Db): Promise<unknown[]> {
  const rows = await queryRows(
    db,
    `select concat(payload #>> '{}', ' as ', context ->> 'tenant') as line from (
       select payload::jsonb, context::jsonb from queue_jobs where name not in ('work', 'bulk', 'shared')
       union all select payload::jsonb, settings::jsonb -> 'context' from queue_user_schedules
     ) as added order by 1`,
  );
  return rows.map(({ line }) => line);
}

export const EACH_AS_ITSELF = TENANTS.map((tenant) => `${tenant} as ${tenant}`);
