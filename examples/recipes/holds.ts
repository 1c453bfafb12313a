/** Holds a tenant in every queue, where `admin.setThrottle` cannot. */
import { and, eq, gt, sql } from "drizzle-orm";
import { pgTable, text, timestamp } from "drizzle-orm/pg-core";
import { createQueue, defineJob, SnoozeJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const holds = pgTable("job_holds", {
  tenant: text("tenant").primaryKey(),
  until: timestamp("until", { withTimezone: true }).notNull(),
});

/** Replace this with your own code. */
export const services = {
  charge: async (invoice: string): Promise<void> => console.log(invoice),
};

export const queue = createQueue({
  context: {
    schema: z.object({ tenant: z.string() }).optional(),
    tenant: (context) => context?.tenant ?? null,
  },
  jobs: {
    charge: defineJob({ payload: z.string(), queue: "payments" }),
    wakeHeld: defineJob({ payload: z.string() }),
  },
  limits: { payments: { starts: { count: 100, per: { minutes: 1 } } } },
});
const admin = createAdmin({ queue });

/** List every job that has `startWithin`, since a snooze would remove its deadline. */
const neverHeld = new Set(["loginCode"]);

export async function snoozeIfHeld(name: string, tenant: string | undefined) {
  if (tenant === undefined || neverHeld.has(name)) return;
  const [held] = await db
    .select()
    .from(holds)
    .where(and(eq(holds.tenant, tenant), gt(holds.until, sql`now()`)));
  if (held === undefined) return;
  const milliseconds = Math.max(1_000, held.until.getTime() - Date.now());
  throw new SnoozeJob({ delay: { milliseconds } });
}

/** Starts or extends a hold. To shorten one, release it first. */
export const hold = (tenant: string, until: Date) =>
  db
    .insert(holds)
    .values({ tenant, until })
    .onConflictDoUpdate({
      target: holds.tenant,
      set: { until: sql`greatest(${holds.until}, excluded.until)` },
    });

export const release = (tenant: string) =>
  db.transaction(async (tx) => {
    await tx.delete(holds).where(eq(holds.tenant, tenant));
    await queue.enqueue(tx, "wakeHeld", tenant, { context: null });
    // A worker may have read the hold just now, and store its snooze after the first wake-up.
    await queue.enqueue(tx, "wakeHeld", tenant, { context: null, delay: { minutes: 1 } });
  });

export const handlers = defineHandlers(queue, db, {
  charge: ({ payload }) => services.charge(payload),
  wakeHeld: async ({ payload: tenant }) => {
    const ids: number[] = [];
    let after: string | undefined;
    do {
      const filter = { status: "queued", phase: "scheduled", limit: 1_000, after } as const;
      const page = await admin.listJobs(db, filter);
      // Wake only snoozed jobs, because `runNowMany` would also end delays and sleeps.
      for (const { id, tags, waitsFor } of page.jobs)
        if (waitsFor === "snooze" && tags["tenant"] === tenant) ids.push(id);
      after = page.next ?? undefined;
    } while (after !== undefined);
    await admin.runNowMany(db, ids);
  },
});

/** Every worker and drain needs this hook. */
export const createHoldingWorker = () =>
  createWorker({
    queue,
    db,
    handlers,
    around: async ({ job, context }, run) => {
      await snoozeIfHeld(job.name, context?.tenant);
      return run();
    },
  });
