import { expect } from "vitest";
import { waitUntil } from "../../../support/wait-until.js";
import {
  createExternalState,
  createShop,
  type ExternalState,
  type Order,
  sequentialLog,
  startShop,
} from "../../shop.js";
import { type Deployment, defineTopic } from "../topic.js";

const LONG_TIMEOUT = { timeout: 30_000 };
const CHARGE_SQL = `select queue_enqueue('charge', '{"key": "sql", "n": 19.90}', idempotency_key => 'sql')::int as id`;

function open({ release }: Deployment) {
  const shop = createShop(release);
  return { shop, admin: release.admin.createAdmin({ queue: shop }) };
}

/**
 * Moves two jobs with idempotency keys to the journal. A third job fails, blocks its ordering key
 * and gets a follow-up.
 */
async function addFinishedJobs(writer: Deployment, world: ExternalState) {
  const { release, db, pool } = writer;
  const { shop } = open(writer);
  const { id: charged } = await shop.enqueueNow(db, "charge", { key: "app", n: 19.9 });
  const { rows } = await pool.query<{ id: number }>(CHARGE_SQL);
  const { id: holder } = await shop.enqueueNow(db, "post", { key: "a", n: 1 });
  await shop.enqueueNow(db, "post", { key: "a", n: 2 });
  await using deployed = await startShop(release, db, world, { retention: { done: "journal" } });
  await deployed.spy.next("job.done", ({ jobName }) => jobName === "alarm");
  const moved = "select from queue_journal where name = 'charge'";
  await waitUntil(
    "both charges are in the journal",
    async () => (await pool.query(moved)).rowCount === 2,
  );
  return { charged, chargedFromSql: rows[0]?.id ?? 0, holder };
}

/** Runs each order until it suspends, fails or hangs. */
async function beginOrders(writer: Deployment, world: ExternalState) {
  const { release, db } = writer;
  const { shop, admin } = open(writer);
  const { worker, spy } = await startShop(release, db, world);
  const begin = async (
    order: Order,
    until: "job.started" | "job.waits" | "job.failed" | "attempt.errored",
  ): Promise<number> => {
    const { id } = await shop.enqueueNow(db, "order", order);
    await spy.next(until, ({ jobId }) => jobId === id);
    return id;
  };
  const orders = {
    "is abandoned": await begin("is abandoned", "job.started"),
    sleeps: await begin("sleeps", "job.waits"),
    waits: await begin("waits", "job.waits"),
    "has its message": await begin("has its message", "job.waits"),
    "has a child": await begin("has a child", "job.waits"),
    "fans out": await begin("fans out", "job.waits"),
    "has a failed child": await begin("has a failed child", "job.failed"),
    retries: await begin("retries", "attempt.errored"),
    fails: await begin("fails", "job.failed"),
  };
  await spy.next("job.snoozed");
  await spy.next("job.done", ({ jobName }) => jobName === "pack");
  await db.transaction((tx) => shop.send(tx, "approved", "has its message", "early"));
  await admin.requeue(db, orders.fails, { fromStart: true });
  await spy.next("job.failed", ({ jobId }) => jobId === orders.fails);
  await waitUntil("the hanging job's progress is stored", async () =>
    Boolean((await admin.getJob(db, orders["is abandoned"]))?.progress),
  );
  // One handler never returns, so stopping abandons its job as a crash would.
  await worker.stop({ gracePeriod: { seconds: 0 } });
  return orders;
}

async function addUnstartedJobs(writer: Deployment) {
  const { db, pool } = writer;
  const { shop, admin } = open(writer);
  await admin.pauseQueue(db, "fair");
  for (const n of [1, 2, 3]) await shop.enqueueNow(db, "sync", { key: "a", n });
  for (const n of [3, 1, 2]) await shop.enqueueNow(db, "apply", { key: "b", n });
  await shop.enqueueNow(db, "index", { key: "c", n: 1 });
  const { id: debounced } = await shop.enqueueNow(db, "index", { key: "c", n: 2 });
  await pool.query(`select queue_enqueue('digest', '{"key": "sql"}')`);
  return { debounced };
}

export const durableFunctions = defineTopic({
  title: "durable functions and keys",
  since: "0.2.0",
  async write(writer) {
    const world = { ...createExternalState(), isBroken: true };
    const finished = await addFinishedJobs(writer, world);
    const orders = await beginOrders(writer, world);
    const ids = { ...finished, ...(await addUnstartedJobs(writer)) };
    return { ids, orders, payments: world.payments };
  },
  tests: {
    async "the key of a job in the journal finds its duplicates, also from SQL"(upgraded, { ids }) {
      const { db, pool } = upgraded;
      const { shop } = open(upgraded);
      const again = await shop.enqueueNow(db, "charge", { key: "app", n: 19.9 });
      expect(again).toMatchObject({ id: ids.charged, created: false, status: "done" });
      expect(await shop.waitForJob(db, again)).toMatchObject({ status: "done", result: 19.9 });
      const other = shop.enqueueNow(db, "charge", { key: "app", n: 20 });
      await expect(other).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
      expect((await pool.query(CHARGE_SQL)).rows).toEqual([{ id: ids.chargedFromSql }]);
    },

    async "a function shows its progress, or that of its children"(upgraded, { orders }) {
      const { admin } = open(upgraded);
      const read = async (id: number) => (await admin.getJob(upgraded.db, id))?.progress;
      expect(await read(orders["is abandoned"])).toMatchObject({ done: 1, of: 2, note: "Paying" });
      expect(await read(orders["has a child"])).toMatchObject({ done: 0, of: 1 });
      expect(await read(orders["fans out"])).toMatchObject({ done: 1, of: 2 });
    },

    async "jobs obey their ordering, per-key limits and debouncing"(upgraded, { ids }) {
      const { release, db } = upgraded;
      const { shop, admin } = open(upgraded);
      const world = createExternalState();
      const filterLog = (name: string) => world.log.filter((line) => line.startsWith(name));
      const expectInTurn = (name: string, ...jobs: readonly string[]) =>
        expect.poll(() => filterLog(name), LONG_TIMEOUT).toEqual(sequentialLog(...jobs));
      const only = ["apply", "digest", "post", "sync", "index"] as const;
      await using _deployed = await startShop(release, db, world, { only });
      await expectInTurn("apply", "apply b 1", "apply b 2", "apply b 3");
      await expectInTurn("digest", "digest sql 0");
      expect([...filterLog("post"), ...filterLog("sync"), ...filterLog("index")]).toEqual([]);

      expect(await admin.requeue(db, ids.holder)).toBe("requeued");
      await admin.resumeQueue(db, "fair");
      const latest = await shop.enqueueNow(db, "index", { key: "c", n: 3 });
      expect(latest).toMatchObject({ id: ids.debounced, created: false });
      await admin.runNow(db, ids.debounced);
      await expectInTurn("post", "post a 1", "post a 2");
      await expectInTurn("sync", "sync a 1", "sync a 2", "sync a 3");
      await expectInTurn("index", "index c 3");
    },

    async "each function resumes after its finished steps, with the same step keys"(
      upgraded,
      { orders, payments },
    ) {
      const { release, db, pool } = upgraded;
      const { shop, admin } = open(upgraded);
      const world = createExternalState();
      // Expire the dead worker's lease.
      await pool.query("update queue_jobs set lease_until = now() where lease_until is not null");
      await using _deployed = await startShop(release, db, world);
      const children = await admin.listOpenChildren(db, Object.values(orders));
      const asleep = [orders.sleeps, orders["has its message"], orders.retries];
      await admin.runNowMany(db, [...asleep, ...children]);
      await admin.requeueMany(db, [orders.fails, orders["has a failed child"]]);
      await db.transaction((tx) => shop.send(tx, "approved", "waits", "late"));

      const results: Record<string, unknown> = {};
      for (const [order, id] of Object.entries(orders)) {
        const end = await shop.waitForJob(db, { id, name: "order" }, { timeout: { seconds: 30 } });
        results[order] = end?.status === "done" ? end.result : end;
      }
      expect(results).toEqual({
        sleeps: [],
        waits: ["late"],
        "has its message": ["early"],
        "has a child": ["packed quick"],
        "has a failed child": ["packed broken"],
        "fans out": ["packed quick", "packed slow"],
        "is abandoned": [],
        retries: [],
        fails: [],
      });
      // The order that fails was requeued from the start, so it has booked twice.
      const { rows } = await pool.query<{ booking: string }>("select booking from bookings");
      expect(rows.map(({ booking }) => booking).sort()).toEqual(
        [...Object.keys(orders), "fails"].sort(),
      );
      expect((await pool.query("select from queue_jobs where name = 'pack'")).rowCount).toBe(4);

      const keysOf = (order: Order) =>
        [...payments, ...world.payments]
          .filter((each) => each.order === order)
          .map(({ key }) => key);
      for (const order of ["is abandoned", "retries"] as const)
        expect(keysOf(order)).toEqual([expect.any(String), keysOf(order)[0]]);
      const [beforeRequeue, afterRequeue] = keysOf("fails");
      expect(keysOf("fails")).toEqual([beforeRequeue, afterRequeue, afterRequeue]);
      expect(afterRequeue).not.toBe(beforeRequeue);
    },

    async "the journal and the activity grow from what they held"(upgraded, { ids }) {
      const { release, db } = upgraded;
      const { shop, admin } = open(upgraded);
      const { worker, spy } = await startShop(release, db, createExternalState(), {
        retention: { done: "journal" },
      });
      const { id } = await shop.enqueueNow(db, "charge", { key: "new" });
      await spy.next("job.done", ({ jobId }) => jobId === id);
      await expect.poll(() => admin.getJob(db, id), LONG_TIMEOUT).toBeUndefined();
      await worker.stop();
      const { entries } = await admin.listJournal(db, { name: "charge" });
      expect(entries.map((entry) => entry.id).sort((a, b) => a - b)).toEqual([
        ids.charged,
        ids.chargedFromSql,
        id,
      ]);
      const ran = await admin.activity(db, { period: "day" });
      expect(ran.find(({ name }) => name === "charge")).toMatchObject({ done: 3 });
    },
  },
});
