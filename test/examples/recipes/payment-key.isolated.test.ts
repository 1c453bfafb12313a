import { sql } from "drizzle-orm";
import { FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { copyDatabase, createDatabase, type TestDatabase } from "../../support/database.js";
import type { AppDatabase } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { crash, db, SETUPS, start, useDatabase } from "./app.js";
import { CREATE_ORDERS, SKIP_IDS } from "./payment-sql.js";

vi.mock("../../../examples/recipes/db.js", () => import("./app.js"));

const fixture = await openFixture();
await fixture.rows(CREATE_ORDERS);
useDatabase(fixture);
const { queue, handlers, orders, services, abandon } = await import(
  "../../../examples/recipes/payment-key.js"
);
const admin = createAdmin({ queue });
afterAll(() => fixture.close());

/** The key of each request that the provider got. It acts once for each distinct key. */
let keys: string[];
const charge = vi.spyOn(services, "charge");
const refund = vi.spyOn(services, "refund");
const ship = vi.spyOn(services, "ship");
const hasShipped = vi.spyOn(services, "hasShipped");
const findCharge = vi.spyOn(services, "findCharge");
const tenant = "acme";
const FIRST = "charge:acme:A7:1";
const SECOND = "charge:acme:A7:2";
const REFUND = `refund:id of ${FIRST}`;

beforeEach(async () => {
  await fixture.clear();
  await fixture.rows("truncate orders, abandoned_charges");
  keys = [];
  charge.mockReset().mockImplementation(async (_, key) => (keys.push(key), `id of ${key}`));
  refund.mockReset().mockImplementation(async (_, key) => void keys.push(key));
  ship.mockReset().mockResolvedValue();
  hasShipped.mockResolvedValue(false);
  findCharge.mockImplementation(async (key) => (keys.includes(key) ? `id of ${key}` : undefined));
});

function loseResponse(_: unknown, key: string): never {
  keys.push(key);
  throw new Error("Timed out.");
}

const failShipping = (): unknown => ship.mockRejectedValueOnce(new FailJob("Out of stock."));
const enqueue = async (id = "A7", owner = tenant): Promise<number> =>
  (await queue.enqueueNow(db, "checkout", { order: { tenant: owner, id }, cents: 500 })).id;

async function placeOrder(id = "A7", paymentNumber: number | null = 1): Promise<number> {
  await db.insert(orders).values({ tenant, id, paymentNumber });
  return enqueue(id);
}

describe.for(SETUPS)("a payment key on a $runner with $driver", (setup) => {
  let app: AppDatabase;
  beforeAll(() => {
    app = setup.open(fixture.url);
    return () => app.close();
  });
  beforeEach(() => useDatabase(app));

  /** Runs jobs in a single slot until all have finished, skipping backoffs. */
  async function finish(id: number, code = handlers): Promise<string> {
    const stop = await start(setup.runner, { queue, handlers: code, concurrency: 1 });
    const status = await waitUntil("the job has finished", async () => {
      const job = await admin.getJob(db, id);
      const all = await db
        .select({
          id: sql<number>`id::int`,
          name: sql<string>`name`,
          open: sql<boolean>`finished_at is null`,
        })
        .from(sql`queue_jobs`);
      const open = all.filter((each) => each.open);
      for (const each of open)
        if ((await admin.getJob(db, each.id))?.waitsFor) await admin.runNow(db, each.id);
      const awaitsUndo =
        job?.status === "cancelled" && !all.some(({ name }) => name === "undoCheckout");
      return open.length > 0 || awaitsUndo ? undefined : job?.finishedAt && job.status;
    });
    await stop();
    return status;
  }

  async function on<T>({ url }: TestDatabase, action: () => Promise<T>): Promise<T> {
    const connected = setup.open(url);
    useDatabase(connected);
    try {
      return await action();
    } finally {
      await connected.close();
    }
  }

  test("differs between orders that wait for a slot, and repeats in a retry", async () => {
    charge.mockImplementationOnce(loseResponse);
    findCharge.mockResolvedValue(undefined); // the first request is still in flight
    for (const id of [await placeOrder("A7"), await placeOrder("B8")]) await finish(id);
    expect(keys.toSorted()).toEqual(["charge:acme:A7:1", "charge:acme:A7:1", "charge:acme:B8:1"]);
  });

  test("repeats after a crash", async () => {
    const printed = await crash(setup.runner, "payment-key", fixture);
    const [job] = await fixture.rows<{ id: string }>("select id from queue_jobs");
    expect(await finish(Number(job?.id))).toBe("done");
    expect(printed).toEqual(["Charged 500 with the key charge:acme:A7:1"]);
    expect(keys).toEqual(["charge:acme:A7:1"]);
  });

  test.for([{ fromStart: true }, { from: "charge" }])(
    "is new after a refund and a requeue with %o",
    async (options) => {
      const id = await placeOrder();
      await db.insert(orders).values({ tenant: "other", id: "A7", paymentNumber: 1 });
      failShipping();
      refund.mockImplementationOnce(loseResponse);
      expect(await finish(id)).toBe("failed");
      await admin.requeue(db, id, options);
      expect(await finish(id)).toBe("done");
      expect(keys).toEqual([FIRST, REFUND, REFUND, SECOND]);
      expect(await db.select().from(orders)).toContainEqual({
        tenant: "other",
        id: "A7",
        paymentNumber: 1,
      });
    },
  );

  test("repeats if the job starts over without a refund", async () => {
    const id = await placeOrder();
    failShipping();
    refund.mockRejectedValueOnce(new FailJob("Refused."));
    await finish(id);
    await admin.requeue(db, id, { fromStart: true });
    expect(await finish(id)).toBe("failed");
    expect(keys).toEqual([FIRST]);
    expect(findCharge).toHaveBeenLastCalledWith(FIRST);
    expect(ship).toHaveBeenCalledOnce();
  });

  test("differs between tenants with the same order id", async () => {
    await db.insert(orders).values({ tenant: "other", id: "A7", paymentNumber: 1 });
    await enqueue("A7", "other");
    await finish(await placeOrder());
    expect(keys.toSorted()).toEqual([FIRST, "charge:other:A7:1"]);
  });

  test.for(["a failure", "a cancel while charging", "a cancel while shipping"])(
    "is refunded after %s, and only a new charge ships",
    async (cause) => {
      const id = await placeOrder();
      if (cause === "a failure") failShipping();
      else if (cause === "a cancel while charging")
        charge.mockImplementationOnce((_, key) =>
          admin.cancel(db, id).then(() => loseResponse(_, key)),
        );
      else
        ship.mockImplementationOnce(() =>
          admin.cancel(db, id).then(() => Promise.reject(new Error("Down."))),
        );
      await finish(id);
      expect(keys).toEqual([FIRST, REFUND]);
      ship.mockClear();
      for (const fromStart of [false, true]) {
        await admin.requeue(db, id, { fromStart });
        await finish(id);
      }
      expect(keys).toEqual([FIRST, REFUND, SECOND]);
      expect(ship.mock.calls).toEqual([
        [{ tenant, id: "A7" }, `id of ${SECOND}`, `ship:id of ${SECOND}`],
      ]);
    },
  );

  test("is not refunded while its checkout is shipping", async ({ onTestFinished }) => {
    const id = await placeOrder();
    const shipping = createGate();
    ship.mockReturnValueOnce(shipping.opened);
    const stop = await start(setup.runner, { queue, handlers, concurrency: 3 });
    onTestFinished(() => shipping.open());
    await waitUntil("the order is shipping", () => ship.mock.calls.length === 1);
    await db.transaction((tx) => abandon(tx, { tenant, id: "A7" }, `id of ${FIRST}`));
    await placeOrder("B8");
    await waitUntil("a later order is shipping", () => ship.mock.calls.length === 2);
    hasShipped.mockResolvedValue(true);
    shipping.open();
    await stop();
    expect(await finish(id)).toBe("done");
    expect(refund).not.toHaveBeenCalled();
  });

  test("is not refunded if the order shipped despite an error", async () => {
    failShipping();
    hasShipped.mockImplementation(async () => ship.mock.calls.length > 0);
    expect(await finish(await placeOrder())).toBe("failed");
    expect(keys).toEqual([FIRST]);
  });

  test("stays the step's key for an order that was in flight at the switch", async () => {
    const id = await placeOrder("A7", null);
    const oldCode: typeof handlers = {
      ...handlers,
      checkout: ({ step }) => step("charge", (key) => loseResponse(500, key)),
    };
    const stop = await start(setup.runner, { queue, handlers: oldCode });
    await waitUntil("the old code has charged", () => keys.length > 0);
    await stop();
    const [oldKey] = keys.splice(0);
    failShipping();
    await finish(id);
    await admin.requeue(db, id, { fromStart: true });
    expect(await finish(id)).toBe("done");
    expect(keys[0]).toBe(oldKey);
    expect(new Set(keys).size).toBe(3);
  });

  test("repeats after a restore, unlike the step key of a job that is enqueued again", async ({
    onTestFinished,
  }) => {
    const original = await createDatabase();
    onTestFinished(() => original.drop());
    const backedUp = await on(original, async () => {
      await db.execute(CREATE_ORDERS);
      await db.insert(orders).values([
        { tenant, id: "later", paymentNumber: 1 },
        { tenant, id: "refunded", paymentNumber: 1 },
        { tenant, id: "old", paymentNumber: null },
      ]);
      return placeOrder();
    });
    const restored = await copyDatabase(original);
    onTestFinished(() => restored.drop());
    const work = async (): Promise<string[]> => {
      await finish(backedUp);
      for (const order of ["later", "old", "refunded"]) await finish(await enqueue(order));
      return keys.splice(0);
    };
    ship.mockImplementation(async (order) => {
      if (order.id === "refunded") throw new FailJob("Out of stock.");
    });
    const lost = await on(original, work);

    ship.mockResolvedValue();
    await restored.pool.query(SKIP_IDS);
    const refunded = "id of charge:acme:refunded:1";
    const repeated = await on(restored, async () => {
      await finish(backedUp);
      findCharge.mockResolvedValueOnce(refunded);
      await db.transaction((tx) => abandon(tx, { tenant, id: "refunded" }, refunded));
      return work();
    });
    expect(repeated.splice(1, 1)).toEqual([`refund:${refunded}`]);

    const same = ["charge:acme:A7:1", "charge:acme:later:1", expect.any(String)];
    expect(lost).toEqual([...same, "charge:acme:refunded:1", `refund:${refunded}`]);
    expect(repeated).toEqual([...same, "charge:acme:refunded:2"]);
    expect(repeated[2]).not.toBe(lost[2]);
  });
});
