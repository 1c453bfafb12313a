import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { admin, openShop, queue, type Shop } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const LATER = { delay: { milliseconds: 30 * 86_400_000 } };

/** Runs a job during a simulated outage so that it fails, then clears the outage. */
async function createFailedJob(shop: Shop, name: "holding" | "effect" | "numbered", input: string) {
  shop.down.add(input);
  const id = await shop.add(name, input);
  await shop.drain();
  shop.down.clear();
  return id;
}

describe("a requeued job with an ordering key", () => {
  test.for(["holding", "effect"] as const)(
    "a requeued '%s' job runs before a newer job that has not started",
    async (name) => {
      const shop = openShop(fixture);
      const id = await createFailedJob(shop, name, "ada: first");
      const later = await shop.add("effect", "ada: later", LATER);
      expect(await admin.requeue(fixture.db, id)).toBe("requeued");
      await shop.drain();
      expect(shop.effects).toEqual(["ada: first"]);
      await admin.runNow(fixture.db, later);
      await shop.drain();
      expect(shop.effects).toEqual(["ada: first", "ada: later"]);
    },
  );

  test.for([
    ["7", ["5"], true],
    ["3", [], false],
  ] as const)(
    "the job with the lower sequence number goes first (requeued: 5, waiting: %s)",
    async ([other, expectedEffects, isBlocked]) => {
      const shop = openShop(fixture);
      const id = await createFailedJob(shop, "numbered", "5");
      const waiting = await shop.add("numbered", other, LATER);
      await shop.drain();
      await admin.requeue(fixture.db, id);
      expect(await admin.getJob(fixture.db, waiting)).toMatchObject({ isBlocked });
      await shop.drain();
      expect(shop.effects).toEqual(expectedEffects);
    },
  );

  test("the requeued job waits for a newer job that has already started", async () => {
    const shop = openShop(fixture);
    const id = await createFailedJob(shop, "effect", "ada: first");
    await shop.run(({ step }) => step.sleep("long", { days: 1 }), "ada");
    expect(await admin.requeue(fixture.db, id)).toBe("requeued");
    await shop.drain();
    expect(await admin.getJob(fixture.db, id)).toMatchObject({ status: "queued", isBlocked: true });
  });

  test("requeue returns 'busy' while a newer job with the key is uncommitted or locked", async () => {
    const shop = openShop(fixture);
    const id = await createFailedJob(shop, "holding", "ada: first");
    await fixture.db.transaction(async (tx) => {
      await queue.enqueue(tx, "holding", "ada: later", LATER);
      expect(await admin.requeue(fixture.db, id)).toBe("busy");
    });
    await fixture.db.transaction(async (tx) => {
      await tx.execute("select from queue_jobs where status = 'queued' for update");
      expect(await admin.requeue(fixture.db, id)).toBe("busy");
    });
  });

  test("the requeued job stays ahead of a job that is enqueued before the requeue commits", async () => {
    const shop = openShop(fixture);
    const id = await createFailedJob(shop, "holding", "ada: first");
    await fixture.db.transaction(async (tx) => {
      await admin.requeue(tx, id);
      await shop.add("holding", "ada: later", LATER);
    });
    await shop.drain();
    expect(shop.effects).toEqual(["ada: first"]);
  });
});

describe("ordering key deadlocks caused by a requeue", () => {
  /**
   * Runs a job under one account's ordering key that waits for a child with the other account's
   * key.
   */
  const transfer = (shop: Shop, from: string, to: string) =>
    shop.run(({ step }) => step.job("effect", `${to}: credit`), from);
  const listErrors = async () =>
    (await admin.listJobs(fixture.db, { status: "failed" })).jobs.map(({ lastError }) => lastError);

  test("breaks the deadlock by failing one of the two jobs that wait for each other", async () => {
    const shop = openShop(fixture, "ada: credit", "ben: credit");
    // Both transfers are older than both children, so each is first in its ordering key.
    const early = await shop.run(async ({ step }) => {
      await step.sleep("night", { days: 1 });
      await step.job("effect", "ben: credit");
    }, "ada");
    await admin.cancel(fixture.db, early);
    const ids = [early, await transfer(shop, "ben", "ada")];
    await fixture.rows("update queue_steps set due_at = now() where kind = 'sleep'");
    await admin.requeue(fixture.db, early);
    await shop.drain();
    await shop.requeueAll();
    expect(await admin.listJobIds(fixture.db, { status: "queued" })).toEqual([]);
    expect(await listErrors()).toContainEqual(expect.stringContaining("causing a deadlock"));
    await shop.requeueAll();
    expect(await Promise.all(ids.map(shop.statusOf))).toEqual(["done", "done"]);
    expect(shop.effects.toSorted()).toEqual(["ada: credit", "ben: credit"]);
  });

  test("fails a parent with a deadlock error if requeueing its child makes two jobs wait for each other", async () => {
    const shop = openShop(fixture, "ben: credit");
    const waitsForBoth = await shop.run(
      ({ step }) => step.jobs("effect", ["ben: credit", "fee"], LATER),
      "ada",
    );
    // The first child fails, and the second keeps the step unfinished.
    await admin.runNow(fixture.db, await shop.idOf("ben: credit"));
    await shop.drain();
    const other = await transfer(shop, "ben", "ada");
    await shop.requeueAll();
    expect(await listErrors()).toEqual([expect.stringContaining("causing a deadlock")]);
    expect(await Promise.all([waitsForBoth, other].map(shop.statusOf))).toEqual(["failed", "done"]);
  });
});
