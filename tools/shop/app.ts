/**
 * The shop's jobs, limits and schedules. It imports only packages, because the dashboard's benchmark
 * copies it into an app for `drizzle-queue check`.
 */
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { z } from "zod";

/** The tenants that have two thirds of the orders. The others are `shop-0` to `shop-199`. */
export const LARGE_TENANTS = ["acme", "globex", "initech", "umbrella", "hooli", "stark"] as const;

const orderId = z.int();
const email = z.string();
const twoQuickAttempts = { maxAttempts: 2, backoff: () => 200 } as const;

export const queue = createQueue({
  jobs: defineJobs({
    fulfilOrder: defineJob({
      payload: z.object({ orderId, cents: z.int(), email }),
      idempotencyKey: (order) => `order-${order.orderId}`,
    }),
    bookLedger: defineJob({
      payload: z.object({ account: z.string(), cents: z.int() }),
      orderingKey: ({ account }) => account,
      holdKeyWhenFailed: true,
      ...twoQuickAttempts,
    }),
    resizeImage: defineJob({ payload: z.object({ file: z.string() }), ...twoQuickAttempts }),
    cleanUp: defineJob({ payload: z.object({ what: z.string() }) }),
    nightlyBilling: defineJob({ payload: z.object({ day: z.string() }) }),
    rebillAccounts: defineJob({ payload: z.object({ day: z.string() }) }),
    importProduct: defineJob({ payload: z.object({ sku: z.string() }) }),

    sendReceipt: defineJob({
      queue: "mails",
      payload: z.object({ orderId, to: email, totalCents: z.int() }),
      idempotencyKey: (receipt) => `receipt-${receipt.orderId}`,
      ...twoQuickAttempts,
    }),
    sendWelcome: defineJob({ queue: "mails", payload: z.object({ userId: z.int(), email }) }),
    sendDigest: defineJob({ queue: "mails", payload: z.object({ userId: z.int() }) }),
    sendNewsletter: defineJob({
      queue: "mails",
      payload: z.object({ campaign: z.string(), to: email }),
      priority: 8,
    }),

    chargeCard: defineJob({
      queue: "payments",
      payload: z.object({ orderId, cents: z.int(), customer: z.object({ email }) }),
      result: z.object({ chargeId: z.string() }),
      idempotencyKey: (charge) => `charge-${charge.orderId}`,
      ...twoQuickAttempts,
    }),
    refundOrder: defineJob({ queue: "payments", payload: z.object({ orderId }) }),
    billAccount: defineJob({
      queue: "payments",
      payload: z.object({ account: z.string() }),
      ...twoQuickAttempts,
    }),

    deliverWebhook: defineJob({
      queue: "webhooks",
      payload: z.object({
        path: z.string(),
        event: z.string(),
        data: z.object({ reference: z.string() }),
      }),
      limitKey: (_, { tenant }) => tenant,
      maxAttempts: 6,
      backoff: { base: { minutes: 20 }, max: { hours: 2 } },
    }),
    syncCrm: defineJob({
      queue: "webhooks",
      payload: z.object({ contact: z.object({ name: z.string(), email }) }),
      limitKey: (_, { tenant }) => tenant,
      ...twoQuickAttempts,
    }),

    buildReport: defineJob({
      queue: "reports",
      payload: z.object({ kind: z.string() }),
      ...twoQuickAttempts,
    }),
    exportCsv: defineJob({
      queue: "reports",
      payload: z.object({ rows: z.int() }),
      timeout: { hours: 2 },
    }),
  }),
  messages: { approved: z.object({ by: z.string() }) },
  context: { schema: z.object({ tenant: z.string() }).optional(), tenant: ({ tenant }) => tenant },
  limits: {
    mails: { starts: { count: 5, per: { seconds: 1 } } },
    payments: { running: 5 },
    webhooks: { running: 10, perKey: { running: 2 } },
  },
});

export const schedules = {
  billing: {
    job: "nightlyBilling",
    cron: "30 2 * * *",
    payload: ({ dueAt }: { readonly dueAt: Date }) => ({ day: dueAt.toISOString().slice(0, 10) }),
  },
  "purge-sessions": { job: "cleanUp", cron: "*/5 * * * *", payload: { what: "sessions" } },
  "purge-carts": { job: "cleanUp", cron: "0 * * * *", payload: { what: "carts" } },
  "weekly-report": {
    job: "buildReport",
    cron: "0 7 * * MON",
    timeZone: "America/New_York",
    payload: { kind: "weekly" },
  },
} as const;

/** The enqueue options of a job that belongs to a tenant. */
export const forTenant = (tenant: string) => ({ context: { tenant } });
