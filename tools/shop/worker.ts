/** The shop's handlers and workers. Their only requests go to a mock that this file starts. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { FailJob } from "drizzle-queue";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { forTenant, LARGE_TENANTS, queue, schedules } from "./app.js";
import type { ShopDatabase } from "./database.js";

/** The amount that the card processor declines. */
export const DECLINED_CENTS = 666;
/** Larger orders wait for a person's approval. */
export const APPROVAL_CENTS = 100_000;
/** The queues that `--waiting` fills. */
export const IMPORT_QUEUES: readonly string[] = Array.from(
  { length: 200 },
  (_, nth) => `imports-${String(nth).padStart(3, "0")}`,
);

const ORDER_EVERY_MS = 3_000;

/** Replaces the local project path in a stack trace, to keep it out of screenshots. */
function anonymizeStack(error: Error): Error {
  error.stack = error.stack?.replaceAll(process.cwd(), "/app") ?? "";
  return error;
}

/** Stands in for the tenants' servers: `/hooks/503` gets the status 503, and `/hooks/ok` 200. */
async function startMock() {
  const server = createServer((request, response) => {
    response.statusCode = Number(/\/([45]\d\d)$/.exec(request.url ?? "")?.[1] ?? 200);
    setTimeout(() => response.end(), 40);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return {
    /** Returns the status. An operator can edit `path`, so it must not be able to name a host. */
    async post(path: string): Promise<number> {
      const response = await fetch(`${origin}/${path.replace(/^\//, "")}`, { method: "POST" });
      await response.text();
      return response.status;
    },
    close: () => server.close().closeAllConnections(),
  };
}

function createHandlers(db: ShopDatabase, post: (path: string) => Promise<number>) {
  const accounts = Array.from({ length: 24 }, (_, nth) => ({ account: `acct-${nth}` }));
  return defineHandlers(queue, db, {
    fulfilOrder: async ({ payload: { orderId, cents, email }, step }) => {
      await step("reserve stock", () => sleep(150, { warehouse: "B" }));
      await step.job("chargeCard", { orderId, cents, customer: { email } });
      if (cents > APPROVAL_CENTS) await step.waitFor("approved", String(orderId), { days: 30 });
      await step("ship", () => sleep(200));
      await step.job("sendReceipt", { orderId, to: email, totalCents: cents });
    },
    bookLedger: ({ payload: { account, cents }, commit }) =>
      commit(async (tx) => {
        await tx.execute(sql`insert into shop_ledger values (${account}, ${cents})`);
      }),
    resizeImage: () => sleep(70),
    cleanUp: () => sleep(300),
    nightlyBilling: async ({ step }) => {
      await step.jobs("billAccount", accounts.slice(0, 5));
    },
    rebillAccounts: async ({ step }) => {
      const children = await step.jobs("billAccount", await step("list accounts", () => accounts));
      if (children.some(({ status }) => status !== "done"))
        throw anonymizeStack(new FailJob("Not every account was billed."));
    },
    importProduct: () => sleep(500),
    sendReceipt: async ({ payload: { orderId, to }, log }) => {
      log.info(`Rendering the receipt of order ${orderId}`, { to });
      await sleep(70);
    },
    sendWelcome: () => sleep(70),
    sendDigest: () => sleep(70),
    sendNewsletter: () => sleep(70),
    chargeCard: async ({ payload: { orderId, cents } }) => {
      await sleep(300);
      if (cents === DECLINED_CENTS) throw anonymizeStack(new FailJob("Your card was declined."));
      return { chargeId: `ch_${orderId}` };
    },
    refundOrder: () => sleep(70),
    billAccount: async ({ payload: { account } }) => {
      await sleep(70);
      if (account === "acct-7") throw anonymizeStack(new Error("No payment method on file"));
    },
    deliverWebhook: async ({ payload: { path } }) => {
      const status = await post(path);
      if (status !== 200) throw anonymizeStack(new Error(`Webhook failed: ${status}`));
    },
    syncCrm: async ({ payload: { contact } }) => {
      if (contact.email === "")
        throw anonymizeStack(new FailJob(`Contact ${contact.name} has no email address`));
      await sleep(1_500);
    },
    buildReport: () => sleep(4_000),
    exportCsv: async ({ payload: { rows }, progress, signal, log }) => {
      for (let done = 0; done < rows; done += 1) {
        progress({ done, of: rows, note: "Writing rows" });
        if (done % 60 === 0) log.info(`Wrote ${done} rows`);
        await sleep(1_000, undefined, { signal });
      }
    },
  });
}

/** Starts the worker, and a second one if the queues of `--waiting` have jobs. */
export async function startWorkers(db: ShopDatabase): Promise<AsyncDisposable> {
  const mock = await startMock();
  const shared = {
    queue,
    db,
    handlers: createHandlers(db, mock.post),
    // The history must outlast the time for which a filled database is reused.
    retention: { done: { days: 30 } },
    instrumentation: [],
  };
  const workers = [createWorker({ ...shared, schedules, userSchedules: true, concurrency: 20 })];
  const imports = await db.$client.query(
    "select from queue_jobs where queue = $1 and finished_at is null and blockers < 1 limit 1",
    [IMPORT_QUEUES[0]],
  );
  if (imports.rows.length > 0)
    workers.push(createWorker({ ...shared, queues: IMPORT_QUEUES, concurrency: 10 }));
  for (const worker of workers) await worker.start();
  return {
    async [Symbol.asyncDispose]() {
      await Promise.all(workers.map((worker) => worker.stop({ gracePeriod: { seconds: 2 } })));
      mock.close();
    },
  };
}

/** Starts the workers, and places an order every few seconds. */
export async function runLive(db: ShopDatabase): Promise<AsyncDisposable> {
  const workers = await startWorkers(db);
  const placeOrder = async (): Promise<void> => {
    // Taken from the clock, so that a later run repeats no idempotency key.
    const orderId = Math.floor(Date.now() / 1_000);
    const order = { orderId, cents: 1_000 + (orderId % 9_000), email: "live@example.com" };
    const tenant = LARGE_TENANTS[Math.floor(orderId / 3) % LARGE_TENANTS.length] ?? "acme";
    await queue.enqueueNow(db, "fulfilOrder", order, forTenant(tenant));
  };
  const report = (error: unknown) => process.stderr.write(`An order failed: ${String(error)}\n`);
  const timer = setInterval(() => void placeOrder().catch(report), ORDER_EVERY_MS);
  return {
    async [Symbol.asyncDispose]() {
      clearInterval(timer);
      await workers[Symbol.asyncDispose]();
    },
  };
}
