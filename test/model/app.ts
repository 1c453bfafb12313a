import { AsyncLocalStorage } from "node:async_hooks";
import { type } from "arktype";
import { sql } from "drizzle-orm";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Duration, Schema } from "drizzle-queue";
import type { Hooks } from "drizzle-queue/worker";
import * as v from "valibot";
import { z } from "zod";
import type { Ledger } from "./ledger.js";
import type * as entryPoints from "./library.js";
import { createObserver, tenants } from "./observer.js";

/**
 * Each `commit` records its effect as a row. There is no unique constraint, so duplicates show up.
 */
export const CREATE_EFFECTS_TABLE_SQL =
  "create table effects (ref text not null, what text not null)";

/** A scenario's delays either elapse almost at once or last until the operator calls `runNow`. */
export const SHORT_DELAY_MS = 20;
export const LONG_DELAY_MS = 30 * 86_400_000;
const SHORT_DELAY: Duration = { milliseconds: SHORT_DELAY_MS };

export const QUEUES = ["default", "payments", "sync", "calls"] as const;

const RATE = { count: 2, per: { milliseconds: 100 } };
/** The default rate limit per tenant. `setLimit` overrides it for tenant "b". */
const TENANT_RATE = { count: 3, per: { milliseconds: 60 } };
export const TENANT_B_RATE = { count: 1, per: { milliseconds: 40 } };

/** Only `updateJob` sets a `revision`. */
const refPayload = z.object({ ref: z.string(), revision: z.number().optional() });
type RefPayload = z.infer<typeof refPayload>;
const booking = refPayload.extend({ account: z.string(), turn: z.int().optional() });
const tenantPayload = refPayload.extend({ tenant: z.string() });
const announcement = booking.extend(tenantPayload.shape);
const productPayload = refPayload.extend({ product: z.string(), version: z.int() });
const order = refPayload.extend({
  /** If set, the order's child job uses this as its ref and idempotency key. */
  key: z.string().optional(),
  ifUnpaid: z.enum(["fail", "invoice"]),
  waits: z.enum(["no", "briefly", "a month", "for approval", "in a race"]),
});

/** Tags every job with a shared tag and with its ref, the label used in payloads and effects. */
export function buildTags(payload: object): { readonly app: string; readonly ref: string } {
  const { ref = "none", payload: before } = payload as { ref?: string; payload?: object };
  return before === undefined ? { app: "model", ref } : buildTags(before);
}

const context = z.object({ ref: z.string(), tenant: z.string() });
type Context = z.infer<typeof context>;
const requests = new AsyncLocalStorage<Context>();

/**
 * The context of the request `ref`, such as `r7`. The refs of the request's jobs have that prefix.
 */
export const requestContext = (ref: string): Context => ({
  ref,
  tenant: `${Number(/\d+/.exec(ref)) % 2}`,
});

export const withRequestContext = <T>(ref: string, call: () => T): T =>
  requests.run(requestContext(ref), call);

export type Order = z.infer<typeof order>;

/** postgres.js returns the rows themselves. */
export const rowsOf = <Row>(result: { rows: Row[] } | Row[]): Row[] =>
  Array.isArray(result) ? result : result.rows;

/** Payments use other schema libraries than zod. */
const paymentSchemas: { payload: Schema<RefPayload, RefPayload>; result: Schema<string, string> } =
  {
    payload: v.object({ ref: v.string(), revision: v.optional(v.number()) }),
    result: type("string"),
  };

/** The source, or a mutant of it. */
export type Library = typeof entryPoints;

/** Creates an app that combines the queue's features. */
export function createApp(
  library: Library,
  db: NodePgDatabase,
  ledger: Ledger,
  { hasContext, lease }: { readonly hasContext: boolean; readonly lease?: Duration | undefined },
) {
  const { createQueue, defineJob, defineJobs, failedJob } = library.queue;
  const { FailJob, JobFailedError, SnoozeJob } = library.queue;
  // Both tenants use the same accounts and products.
  const tagged = { tags: buildTags, ...(hasContext && { sharedKeys: true }), lease };
  const perTenant = hasContext && { sharedKeys: false };
  const defaults = { ...tagged, maxAttempts: 2, backoff: { base: SHORT_DELAY, max: SHORT_DELAY } };
  const payment = { ...defaults, ...paymentSchemas, queue: "payments" };
  const orderedByAccount = {
    ...defaults,
    orderingKey: ({ account }: { account: string }) => account,
  };
  const limitedByTenant = {
    ...defaults,
    queue: "sync",
    limitKey: ({ tenant }: { tenant: string }) => tenant,
  };
  const subscriber = { payload: announcement, on: "announced" as const };
  const ownRetention = (period: "keep" | 0) =>
    ({ retention: { done: period, failed: "keep", cancelled: "keep" } }) as const;

  const queue = createQueue({
    jobs: defineJobs({
      order: defineJob({ ...defaults, ...ownRetention("keep"), payload: order }),
      charge: defineJob({ ...payment, whenFailed: "alert" }),
      keyedCharge: defineJob({ ...payment, idempotencyKey: ({ ref }) => ref }),
      alert: defineJob({ ...tagged, payload: failedJob(refPayload) }),
      book: defineJob({
        ...orderedByAccount,
        payload: booking,
        whenFailed: { job: "digest", compensates: true },
      }),
      digest: defineJob({
        ...tagged,
        payload: failedJob(booking),
        orderingKey: () => "digest",
        debounce: { delay: { days: 1 }, maxDelay: { days: 1 } },
      }),
      deposit: defineJob({ ...orderedByAccount, payload: booking, holdKeyWhenFailed: true }),
      transfer: defineJob({ ...orderedByAccount, payload: booking.extend({ to: z.string() }) }),
      relay: defineJob({ ...defaults, payload: booking, maxAttempts: 20 }),
      numbered: defineJob({
        ...defaults,
        payload: refPayload.extend({ series: z.string(), number: z.int() }),
        orderingKey: () => "numbers",
        sequenceNumber: ({ number }) => number,
      }),
      index: defineJob({
        ...defaults,
        payload: productPayload,
        orderingKey: ({ product }) => product,
        debounce: { delay: SHORT_DELAY, maxDelay: { milliseconds: 5 * SHORT_DELAY_MS } },
      }),
      refresh: defineJob({
        ...defaults,
        payload: productPayload,
        idempotencyKey: ({ product }) => product,
        keepKey: "while open",
      }),
      answer: defineJob({
        ...defaults,
        payload: productPayload,
        orderingKey: ({ product }) => product,
        debounce: { cancelsRunning: true },
      }),
      fanOut: defineJob({
        ...defaults,
        payload: refPayload.extend({ of: z.enum(["sync", "mail"]) }),
      }),
      sync: defineJob({ ...limitedByTenant, payload: tenantPayload }),
      import: defineJob({ ...limitedByTenant, payload: tenantPayload }),
      mail: defineJob({ ...defaults, ...ownRetention(0), payload: tenantPayload }),
      call: defineJob({ ...defaults, payload: refPayload, queue: "calls" }),
      export: defineJob({
        ...defaults,
        ...perTenant,
        payload: refPayload.extend({ sleeps: z.boolean() }),
        idempotencyKey: ({ ref }) => ref,
      }),
      notice: defineJob({ ...orderedByAccount, ...subscriber }),
      audit: defineJob({
        ...limitedByTenant,
        ...subscriber,
        ...perTenant,
        idempotencyKey: ({ ref }) => ref,
      }),
    }),
    messages: { approved: z.object({}), announced: announcement },
    limits: {
      sync: { running: 2, perKey: { running: 1, starts: TENANT_RATE } },
      calls: { running: 1, starts: RATE },
    },
    ...(hasContext && {
      context: {
        schema: context,
        tenant: ({ tenant }: Context) => tenant,
        current: () => requests.getStore(),
      },
    }),
    instrumentation: { event: ledger.onEvent },
  });

  const observer = createObserver(ledger);
  type Tx = Pick<NodePgDatabase, "execute">;
  const effect =
    (ref: string, what = "done") =>
    async (tx: Tx) => {
      const result = await tx.execute(
        sql`insert into effects values (${ref}, ${what}) returning current_setting('model.tenant', true) as tenant`,
      );
      ledger.effectCalls.push(`${ref}: ${what}`);
      checkTenant(ref, rowsOf(result)[0]?.["tenant"]);
      return ref;
    };
  /** Skips children with an idempotency key, whose refs do not start with their request's ref. */
  const checkTenant = (ref: string, tenant: unknown): void => {
    if (hasContext && /^r\d/.test(ref))
      ledger.check("a job runs as its tenant", tenant === requestContext(ref).tenant, ref);
  };
  const hooks: Hooks<Tx, Context> = {
    async around(_, run) {
      ledger.aroundCallsInFlight += 1;
      return run().finally(() => (ledger.aroundCallsInFlight -= 1));
    },
    beforeCommit: (tx, { context: { tenant } }) =>
      tx.execute(sql`select set_config('model.tenant', ${tenant}, true)`),
  };
  /**
   * Fails permanently if the ref is marked as failing. Every third ref throws on its first attempt.
   */
  const mayFail = (ref: string, { attempt }: { attempt: number }): void => {
    if (ledger.failingRefs.has(ref)) throw new FailJob(`${ref} is broken`);
    if (attempt === 1 && Number(/\d+/.exec(ref)) % 3 === 0) throw new Error(`${ref} hiccups`);
  };
  /** The test kit ignores queue limits, but still enforces ordering keys. */
  const limits = { areEnforced: true };
  const workWithinLimits = (maxRunning: Record<string, number>) =>
    observer.simulateWork(limits.areEnforced ? maxRunning : {});

  const throttledCalls = new Set<string>();
  /** Simulates a service that returns 429 for the first call of each tenant and of some refs. */
  const callService = (id: number, ref: string, tenant: string, signal: AbortSignal): void => {
    if (limits.areEnforced)
      observer.checkRateLimit(tenant === "b" ? TENANT_B_RATE : TENANT_RATE, tenant);
    const call = ref.endsWith("1") ? ref : tenant;
    if (throttledCalls.has(call) || signal.aborted) return;
    throttledCalls.add(call);
    ledger.snoozed.add(id);
    observer.recordThrottle(tenant, 2 * SHORT_DELAY_MS);
    throw new SnoozeJob({ delay: { milliseconds: 2 * SHORT_DELAY_MS }, throttle: "limitKey" });
  };

  const handlers = library.worker.defineHandlers(queue, db, {
    order: ({ job, payload: { ref, revision, key, ifUnpaid, waits }, step, commit }) => {
      observer.recordStart(job, ref, revision);
      const pay = async () => {
        const paid =
          key === undefined
            ? step.job("charge", { ref: `${ref}/charge` })
            : step.job("keyedCharge", { ref: key });
        if (waits !== "in a race") return paid;
        return Promise.race([paid, step.sleep("patience", { days: 30 })]);
      };
      return tenants.run(ref, async () => {
        await step.commit("reserve", effect(ref, "reserved"));
        try {
          if ((await pay()) !== undefined) await step.commit("receipt", effect(ref, "receipt"));
        } catch (error) {
          if (!(error instanceof JobFailedError)) throw error;
          if (error.reason === "deleted") await step.commit("miss", effect(ref, "child deleted"));
          if (ifUnpaid === "fail") throw error;
          await step.commit("invoice", effect(ref, "invoice"));
        }
        if (waits === "briefly") await step.sleep("brief", new Date(Date.now() + SHORT_DELAY_MS));
        if (waits === "a month") await step.sleep("month", { days: 30 });
        if (waits === "for approval") await step.waitFor("approved", ref);
        if (ledger.failingRefs.has(ref)) throw new Error(`${ref} is broken`);
        await commit(effect(ref));
      });
    },
    charge: ({ job, payload: { ref, revision }, commit }) => {
      observer.recordStart(job, ref, revision);
      mayFail(ref, job);
      return commit(effect(ref));
    },
    keyedCharge: ({ job, payload: { ref, revision }, commit }) => {
      observer.recordStart(job, ref, revision);
      mayFail(ref, job);
      return commit(effect(ref));
    },
    alert: ({ job, payload: { id, payload }, context: jobContext, commit }) => {
      if (hasContext) checkTenant(payload?.ref ?? "", jobContext.tenant);
      observer.recordStart(job, `of ${id}`);
      return commit(effect(`alert ${job.id}`, `alert of ${id}`));
    },
    book: async ({ job, payload: { ref, revision, account, turn }, commit }) => {
      observer.recordStart(job, ref, revision);
      observer.checkKeyOrder(job, account, turn);
      await observer.simulateWork({ [account]: 1 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
    digest: ({ job }) => observer.recordStart(job, "digest"),
    deposit: async ({ job, payload: { ref, account, turn }, commit }) => {
      observer.recordStart(job, ref);
      observer.checkKeyOrder(job, account, turn);
      await observer.simulateWork({ [account]: 1 });
      if (ledger.failingRefs.has(ref)) ledger.blockingJobs.set(account, job.id);
      mayFail(ref, job);
      await commit(effect(ref));
    },
    transfer: async ({ job, payload: { ref, account, to, turn }, step, commit }) => {
      observer.recordStart(job, ref);
      observer.checkKeyOrder(job, account, turn);
      await step.commit("debit", effect(ref, "debit"));
      await step.job("book", { ref: `${ref}/credit`, account: to });
      await commit(effect(ref));
    },
    relay: async ({ job, payload: { ref, account }, context: jobContext, commit }) => {
      observer.recordStart(job, ref);
      const options = { idempotencyKey: ref, ...(hasContext && { context: jobContext }) };
      await db.transaction(
        (tx) => queue.enqueue(tx, "book", { ref: `${ref}/book`, account }, options),
        { isolationLevel: "serializable" },
      );
      await commit(effect(ref));
    },
    numbered: async ({ job, payload: { ref, series, number }, commit }) => {
      observer.recordStart(job, ref);
      if (!ledger.requeued.has(job.id)) observer.checkAscending(series, number);
      await observer.simulateWork({ numbers: 1 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
    index: async ({ job, payload: { ref, product, version }, commit }) => {
      observer.recordStart(job, ref);
      observer.checkAscending(product, version);
      mayFail(ref, job);
      await commit(effect(ref));
    },
    refresh: async ({ job, payload: { ref, product }, commit }) => {
      observer.recordStart(job, ref);
      observer.checkUniqueKey(job, job.idempotencyKey);
      await observer.simulateWork({ [product]: 1 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
    answer: async ({ job, payload: { ref, version }, step, commit }) => {
      observer.recordStart(job, ref);
      await step.commit("draft", effect(ref, "draft"));
      if (version % 2 === 0) await step.sleep("month", { days: 30 });
      await observer.simulateWork({});
      mayFail(ref, job);
      await commit(effect(ref));
    },
    fanOut: async ({ job, payload: { ref, of }, step, commit }) => {
      observer.recordStart(job, ref);
      const parts = ["a", "a", "b"].map((tenant, part) => ({ ref: `${ref}/${part}`, tenant }));
      const ends = await (of === "sync" ? step.jobs("sync", parts) : step.jobs("mail", parts));
      if (ends.some(({ status }) => status !== "done")) throw new FailJob("A part is missing.");
      await commit(effect(ref));
    },
    sync: async ({ job, payload: { ref, revision, tenant }, commit, signal }) => {
      observer.recordStart(job, ref, revision);
      callService(job.id, ref, tenant, signal);
      await workWithinLimits({ sync: 2, [`tenant ${tenant}`]: 1 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
    import: async ({ job, payload: { ref, tenant }, step, commit }) => {
      observer.recordStart(job, ref);
      await step("read", () => workWithinLimits({ sync: 2, [`tenant ${tenant}`]: 1 }));
      await step.job("fanOut", { ref: `${ref}/parts`, of: "sync" });
      await commit(effect(ref));
    },
    mail: {
      batch: { max: 4, ...(hasContext && { per: ["tenant"] as const }) },
      run: async ({ jobs, commit }) => {
        for (const { job, payload, reject } of jobs) {
          observer.recordStart(job, payload.ref);
          if (ledger.failingRefs.has(payload.ref)) reject(new FailJob(`${payload.ref} is broken`));
        }
        if (jobs.every(({ payload }) => ledger.failingRefs.has(payload.ref))) return;
        await commit(async (tx, leased) => {
          for (const { payload } of leased) await effect(payload.ref)(tx);
        });
      },
    },
    notice: async ({ job, payload: { ref, account, turn }, commit }) => {
      observer.recordStart(job, ref);
      observer.checkKeyOrder(job, account, turn);
      await observer.simulateWork({ [account]: 1 });
      mayFail(`${ref}/notice`, job);
      await commit(effect(`${ref}/notice`));
    },
    audit: async ({ job, payload: { ref, tenant }, commit }) => {
      observer.recordStart(job, ref);
      await workWithinLimits({ sync: 2, [`tenant ${tenant}`]: 1 });
      if (hasContext) checkTenant(ref, /^tenant:"(.*?)":/.exec(job.idempotencyKey ?? "")?.[1]);
      mayFail(`${ref}/audit`, job);
      await commit(effect(`${ref}/audit`));
    },
    export: async ({ job, payload: { ref, sleeps }, step, commit }) => {
      observer.recordStart(job, ref);
      await step.commit("collect", effect(ref, "collected"));
      if (sleeps) await step.sleep("month", { days: 30 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
    call: async ({ job, payload: { ref }, commit }) => {
      observer.recordStart(job, ref);
      if (limits.areEnforced) observer.checkRateLimit(RATE);
      await workWithinLimits({ calls: 1 });
      mayFail(ref, job);
      await commit(effect(ref));
    },
  });

  return {
    library,
    db,
    ledger,
    queue,
    handlers,
    hooks: hasContext ? hooks : {},
    hasContext,
    limits,
    admin: library.admin.createAdmin({ queue }),
  };
}

export type App = ReturnType<typeof createApp>;
