/** Checks what the payment recipe really charges, ships and refunds. */
import { createHash, randomUUID } from "node:crypto";
import { rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test, vi } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { SEED } from "../../support/seed.js";
import { waitUntil } from "../../support/wait-until.js";
import { crash, db, start, useDatabase } from "./app.js";
import { type Ledger, openLedger } from "./ledger.js";
import { CREATE_ORDERS, SKIP_IDS } from "./payment-sql.js";

vi.mock("../../../examples/recipes/db.js", () => import("./app.js"));

const fixture = await openFixture();
await fixture.rows(CREATE_ORDERS);
useDatabase(fixture);
const { queue, handlers, orders, services } = await import(
  "../../../examples/recipes/payment-key.js"
);
const admin = createAdmin({ queue });
afterAll(() => fixture.close());

const SHIPPED = ["charge ch_1", "ship ch_1"];
const REFUNDED = ["charge ch_1", "refund ch_1"];
const PAID_AGAIN = [...REFUNDED, "charge ch_2", "ship ch_2"];
const TABLES = ["orders", "abandoned_charges", "queue_jobs", "queue_steps"];
const file = join(tmpdir(), `ledger-${randomUUID()}.json`);
let ledger: Ledger;

beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate orders, abandoned_charges");
  ledger = openLedger(file);
  Object.assign(services, ledger.services);
  return () => rmSync(file, { force: true });
});

const loseReply = (): Promise<never> => Promise.reject(new Error("Timed out."));

async function placeOrder(id = "A7"): Promise<number> {
  const order = { tenant: "acme", id };
  await db.insert(orders).values({ ...order, paymentNumber: 1 });
  return (await queue.enqueueNow(db, "checkout", { order, cents: 500 })).id;
}

/** Runs a worker until all jobs have finished, skipping backoffs. Returns their statuses by name. */
async function finish(): Promise<Record<string, string>> {
  const stop = await start("worker", { queue, handlers });
  const statuses = await waitUntil("all jobs have finished", async () => {
    const jobs = await fixture.rows<{
      id: string;
      name: string;
      status: string;
      finished_at: unknown;
    }>("select id, name, status, finished_at from queue_jobs");
    const open = jobs.filter((job) => job.finished_at === null);
    for (const { id } of open) await admin.runNow(db, Number(id));
    if (open.length > 0) return undefined;
    return Object.fromEntries(jobs.map(({ name, status }) => [name, status]));
  });
  await stop();
  return statuses;
}

async function findFailedJob(name: string): Promise<number> {
  const [id] = await admin.listJobIds(db, { name, status: "failed" });
  if (id === undefined) throw new Error(`No ${name} job has failed.`);
  return id;
}

function recoverDaysLater(): void {
  ledger.faults = {};
  ledger.lookups = "current";
  ledger.forgetKeys();
}

/** Copies the tables in one snapshot, which works while a handler runs. */
async function backUp(): Promise<void> {
  const copies = TABLES.map((table) => `create table backup.${table} as table ${table}`);
  await db.execute(`set transaction isolation level repeatable read;
    drop schema if exists backup cascade; create schema backup; ${copies.join(";")}`);
}

async function restore(): Promise<void> {
  await fixture.clear();
  await db.execute("truncate orders, abandoned_charges");
  for (const table of TABLES)
    await db.execute(`insert into ${table} overriding system value table backup.${table}`);
  await db.execute(SKIP_IDS);
  await db.execute(
    "update queue_jobs set lease_until = now() - interval '1 minute' where status = 'running'",
  );
}

describe.for([
  { operation: "charge", job: "checkout", key: "charge:acme:A7:1", effects: SHIPPED },
  { operation: "ship", job: "checkout", key: "ship:ch_1", effects: SHIPPED },
  { operation: "refund", job: "refund", key: "refund:ch_1", effects: REFUNDED },
] as const)("$operation happens once", ({ operation, job, key, effects }) => {
  beforeEach(() => {
    if (operation === "refund") ledger.faults.ship = "refusal";
  });

  test.for([
    { cause: "a lost reply", fault: loseReply, lookups: "current", requests: 1 },
    {
      cause: "a lost reply that the lookup misses",
      fault: loseReply,
      lookups: "stale",
      requests: 2,
    },
    { cause: "a 500 that is repeated for the key", fault: "500", lookups: "current", requests: 1 },
  ] as const)("after $cause", async ({ fault, lookups, requests }) => {
    ledger.faults[operation] = fault;
    ledger.lookups = lookups;
    await placeOrder();
    const statuses = await finish();
    expect(ledger.listEffects()).toEqual(effects);
    expect(statuses[job]).toBe("done");
    expect(ledger.keys.filter((sent) => sent === key)).toHaveLength(requests);
  });

  test("after kill -9, once the keys are forgotten", async () => {
    await crash("worker", "payment-ledger", fixture, file, operation);
    expect(ledger.listEffects().at(-1)).toBe(`${operation} ch_1`);
    recoverDaysLater();
    const statuses = await finish();
    expect(ledger.listEffects()).toEqual(effects);
    expect(statuses[job]).toBe("done");
  });

  test("after a restore to the middle of the call, once the keys are forgotten", async () => {
    ledger.faults[operation] = backUp;
    await placeOrder();
    await finish();
    await restore();
    expect(await admin.listJobIds(db, { name: job, status: "running" })).toHaveLength(1);
    recoverDaysLater();
    const statuses = await finish();
    expect(ledger.listEffects()).toEqual(effects);
    expect(statuses[job]).toBe("done");
  });

  test.for([{}, { fromStart: true }])(
    "after a 500 and a requeue with %o, once the keys are forgotten",
    async (options) => {
      ledger.faults[operation] = "500";
      ledger.lookups = "down after a 500";
      await placeOrder();
      await finish();
      recoverDaysLater();
      expect(await admin.requeue(db, await findFailedJob(job), options)).toBe("requeued");
      const statuses = await finish();
      expect(ledger.listEffects()).toEqual(effects);
      expect(statuses[job]).toBe("done");
    },
  );
});

describe.for(["remembered", "forgotten"])("with %s keys", (keys) => {
  function recover(): void {
    ledger.faults = {};
    if (keys === "forgotten") ledger.forgetKeys();
  }

  test.for([
    { order: "shipped", faults: {}, effects: SHIPPED },
    { order: "refunded", faults: { ship: "refusal" }, effects: REFUNDED },
  ] as const)(
    "a restore to before the checkout leaves a $order order as it is",
    async ({ faults, effects }) => {
      ledger.faults = faults;
      await placeOrder();
      await backUp();
      const statuses = await finish();
      await restore();
      recover();
      const restoredStatuses = await finish();
      expect(ledger.listEffects()).toEqual(effects);
      expect(restoredStatuses).toEqual(statuses);
    },
  );

  test("a declined card is tried once, and a requeue charges the next card once", async () => {
    ledger.faults.charge = "refusal";
    const id = await placeOrder();
    expect(await finish()).toEqual({ checkout: "failed" });
    expect(ledger.keys).toEqual(["charge:acme:A7:1"]);
    recover();
    await admin.requeue(db, id);
    await finish();
    expect(ledger.listEffects()).toEqual(keys === "forgotten" ? SHIPPED : []);
    await db.update(orders).set({ paymentNumber: 2 });
    await admin.requeue(db, id);
    expect(await finish()).toEqual({ checkout: "done" });
    expect(ledger.listEffects()).toEqual(SHIPPED);
  });

  test("after a refund, only a requeue from the start charges and ships", async () => {
    ledger.faults.ship = "refusal";
    const id = await placeOrder();
    await finish();
    recover();
    for (const options of [{}, { from: "ship" }]) {
      expect(await admin.requeue(db, id, options)).toBe("requeued");
      await finish();
      expect(ledger.listEffects()).toEqual(REFUNDED);
    }
    await admin.requeue(db, id, { fromStart: true });
    await finish();
    expect(ledger.listEffects()).toEqual(PAID_AGAIN);
  });

  test.for([
    { cause: "a decline", faults: { charge: "refusal" }, effects: SHIPPED },
    { cause: "a refund", faults: { ship: "refusal" }, effects: PAID_AGAIN },
    {
      cause: "a refund that the backup has yet to record",
      faults: { ship: "refusal", refund: backUp },
      effects: PAID_AGAIN,
    },
  ] as const)(
    "the payment after $cause survives a restore that corrects the number",
    async ({ faults, effects }) => {
      ledger.faults = faults;
      const id = await placeOrder();
      await backUp();
      await finish();
      recover();
      await db.update(orders).set({ paymentNumber: 2 });
      await admin.requeue(db, id, { fromStart: true });
      await finish();

      await restore();
      await db.update(orders).set({ paymentNumber: 2 });
      recover();
      await finish();
      await admin.requeue(db, id, { fromStart: true });
      expect(await finish()).toMatchObject({ checkout: "done" });
      expect(ledger.listEffects()).toEqual(effects);
    },
  );
});

describe("while the services are unreliable", () => {
  const unavailable = (): Promise<never> => Promise.reject(new Error("Unavailable."));

  function failCalls(shouldFail: (name: string, key: string) => boolean): void {
    for (const [name, call] of Object.entries(ledger.services))
      Object.assign(services, {
        [name]: (...args: unknown[]): unknown =>
          shouldFail(name, String(args.at(-1)))
            ? unavailable()
            : Reflect.apply(call, undefined, args),
      });
  }

  async function runUntilShippingWaits(code = handlers): Promise<void> {
    const instrumentation = fixture.spy.listener;
    const stop = await start("worker", { queue, handlers: code, instrumentation });
    await fixture.spy.next("job.waits");
    await stop();
  }

  test("every paid order ships once and none is refunded, if 30 % of all calls fail", async () => {
    // Each call has its own sequence, so the order in which jobs run does not change the result.
    const counts = new Map<string, number>();
    failCalls((name, key) => {
      const call = `${name} ${key}`;
      counts.set(call, (counts.get(call) ?? 0) + 1);
      const hash = createHash("sha256").update(`${SEED} ${call} ${counts.get(call)}`);
      return hash.digest().readUInt32BE() / 2 ** 32 < 0.3;
    });
    for (let order = 1; order <= 40; order += 1) await placeOrder(`A${order}`);
    await finish();
    // About one checkout in 800 runs out of attempts before it has charged anything.
    const paid = new Set(ledger.keys.filter((key) => key?.startsWith("charge:")));
    expect(paid.size).toBeGreaterThan(36);
    const expected = [...paid].flatMap((_, index) => [
      `charge ch_${index + 1}`,
      `ship ch_${index + 1}`,
    ]);
    expect(ledger.listEffects().toSorted()).toEqual(expected.toSorted());
  });

  test.for([
    { service: "provider", call: "hasRefunded" },
    { service: "warehouse", call: "ship" },
  ])("an order ships after the $service has failed 20 times in a row", async ({ call }) => {
    let failures = 0;
    failCalls((name) => name === call && (failures += 1) <= 20);
    await placeOrder();
    await finish();
    expect(ledger.listEffects()).toEqual(SHIPPED);
  });

  test("an order is refunded if the warehouse never recovers", async () => {
    services.ship = unavailable;
    await placeOrder();
    await finish();
    expect(ledger.listEffects()).toEqual(REFUNDED);
  });

  test("an order that the warehouse refuses is refunded without another try", async () => {
    ledger.faults.ship = "refusal";
    await placeOrder();
    await finish();
    expect(ledger.keys).toEqual(["charge:acme:A7:1", "ship:ch_1", "refund:ch_1"]);
  });

  test("an order that is cancelled between two tries is refunded", async () => {
    services.ship = unavailable;
    const id = await placeOrder();
    await runUntilShippingWaits();
    Object.assign(services, ledger.services);
    expect(await admin.cancel(db, id)).toBe("cancelled");
    await drainJobs({ queue, db, handlers, timeout: { minutes: 1 } });
    expect(ledger.listEffects()).toEqual(REFUNDED);
  });

  test("an order that began shipping with a limit of three tries gets the new limit", async () => {
    await placeOrder();
    await runUntilShippingWaits({
      ...handlers,
      checkout: async ({ step }) => {
        await step("charge", () => services.charge(500, "charge:acme:A7:1"));
        await step("ship", unavailable, { maxAttempts: 3 });
      },
    });
    ledger.lookups = "stale"; // only the stored step can prevent another request to charge
    let failures = 0;
    failCalls((name) => name === "ship" && (failures += 1) <= 5);
    await finish();
    expect(ledger.keys).toEqual(["charge:acme:A7:1", "ship:ch_1"]);
  });
});
