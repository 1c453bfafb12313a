import type { Admin } from "drizzle-queue/admin";
import { BACKDATE_SQL, PAST_YEARS_CRON } from "../features/schedules/user-schedules-fixture.js";
import { waitUntil } from "../support/wait-until.js";
import { createReleasedTables, type ReleasedTables } from "./released-tables.js";
import { importRelease, printReleasedSql, type Release, type Version } from "./releases.js";
import {
  CREATE_BOOKINGS_SQL,
  createExternalState,
  createShop,
  type ExternalState,
  type Order,
  startShop,
} from "./shop.js";

/** The release that populates the database, with its shop queue and admin API. */
interface Writer {
  readonly release: Release;
  readonly shop: ReturnType<typeof createShop>;
  readonly admin: Admin;
}

/**
 * Returns a release's output of `drizzle-queue sql --enqueue`. An upgrade leaves this SQL function
 * installed.
 */
export const releasedEnqueueSql = (version: Version = "0.2.0"): string =>
  printReleasedSql(version, "--enqueue");

/** A database with every kind of row that 0.2.0 writes, and the ids of its jobs. */
export interface Database020 extends ReleasedTables {
  readonly world: ExternalState;
  readonly orders: ReadonlyMap<Order, number>;
  readonly ids: Awaited<ReturnType<typeof addFinishedJobs>> &
    Awaited<ReturnType<typeof addUnstartedJobs>>;
}

/** Populates a database using 0.2.0 or a later release, while the external services are failing. */
export async function createDatabase020(version: Version = "0.2.0"): Promise<Database020> {
  const release = await importRelease(version);
  const shop = createShop(release);
  const writer: Writer = { release, shop, admin: release.admin.createAdmin({ queue: shop }) };
  const database = await createReleasedTables(version);
  await database.pool.query(CREATE_BOOKINGS_SQL);
  await database.pool.query(releasedEnqueueSql(version));
  const world = { ...createExternalState(), isBroken: true };
  const ended = await addFinishedJobs(writer, database, world);
  const orders = await beginOrders(writer, database, world);
  await storeSchedules(writer, database);
  return {
    ...database,
    world,
    orders,
    ids: { ...ended, ...(await addUnstartedJobs(writer, database)) },
  };
}

/**
 * Moves two jobs with idempotency keys to the journal. A third job fails, blocks its ordering key
 * and gets a follow-up.
 */
async function addFinishedJobs(
  { release, shop }: Writer,
  { db, pool }: ReleasedTables,
  world: ExternalState,
) {
  const { id: charged } = await shop.enqueueNow(db, "charge", { key: "app", n: 19.9 });
  const { rows } = await pool.query<{ id: number }>(
    `select queue_enqueue('charge', '{"key": "sql", "n": 19.90}', idempotency_key => 'sql')::int as id`,
  );
  const { id: holder } = await shop.enqueueNow(db, "post", { key: "a", n: 1 });
  const { id: held } = await shop.enqueueNow(db, "post", { key: "a", n: 2 });
  await using deployed = await startShop(release, db, world, { retention: { done: "journal" } });
  await deployed.spy.next("job.done", ({ jobName }) => jobName === "alarm");
  const moved = "select from queue_journal where name = 'charge'";
  await waitUntil(
    "both charges are in the journal",
    async () => (await pool.query(moved)).rowCount === 2,
  );
  return { charged, chargedFromSql: rows[0]?.id ?? 0, holder, held };
}

/** Runs each order until it suspends, fails or hangs. */
async function beginOrders(
  { release, shop, admin }: Writer,
  { db }: ReleasedTables,
  world: ExternalState,
): Promise<Map<Order, number>> {
  const { worker, spy } = await startShop(release, db, world);
  const orders = new Map<Order, number>();
  const begin = async (order: Order): Promise<number> => {
    const { id } = await shop.enqueueNow(db, "order", order);
    orders.set(order, id);
    return id;
  };
  const until = (type: "job.waits" | "job.failed" | "attempt.errored", id: number) =>
    spy.next(type, ({ jobId }) => jobId === id);
  const abandoned = await begin("is abandoned");
  for (const order of ["sleeps", "waits", "has its message", "has a child", "fans out"] as const)
    await until("job.waits", await begin(order));
  await spy.next("job.snoozed");
  await spy.next("job.done", ({ jobName }) => jobName === "pack");
  await db.transaction((tx) => shop.send(tx, "approved", "has its message", "early"));
  await until("job.failed", await begin("has a failed child"));
  await until("attempt.errored", await begin("retries"));
  const failed = await begin("fails");
  await until("job.failed", failed);
  await admin.requeue(db, failed, { anew: true });
  await until("job.failed", failed);
  await waitUntil("the hanging job's progress is stored", async () =>
    Boolean((await admin.getJob(db, abandoned))?.progress),
  );
  // One handler never returns, so stopping abandons its job as a crash would.
  await worker.stop({ gracePeriodMs: 0 });
  return orders;
}

/**
 * A user schedule that has missed five years, and two schedules in code, of which one is paused.
 */
async function storeSchedules(
  { release, shop, admin }: Writer,
  { db, pool }: ReleasedTables,
): Promise<void> {
  const yearly = { job: "digest", cron: "0 0 0 1 1 * 2070", payload: { key: "all" } } as const;
  const schedules = { yearly, paused: yearly };
  await using scheduler = release.scheduler.createScheduler({ queue: shop, db, schedules });
  await scheduler.start();
  await admin.pauseSchedule(db, "paused");
  const options = { key: "ada", cron: PAST_YEARS_CRON, missed: "all", maxMissed: 3 } as const;
  await db.transaction((tx) => shop.schedule(tx, "digest", { key: "ada" }, options));
  await pool.query(BACKDATE_SQL);
}

async function addUnstartedJobs({ shop, admin }: Writer, { db, pool }: ReleasedTables) {
  await admin.pauseQueue(db, "fair");
  for (const n of [1, 2, 3]) await shop.enqueueNow(db, "sync", { key: "a", n });
  for (const n of [3, 1, 2]) await shop.enqueueNow(db, "apply", { key: "b", n });
  await shop.enqueueNow(db, "index", { key: "c", n: 1 });
  const { id: debounced } = await shop.enqueueNow(db, "index", { key: "c", n: 2 });
  const { rows } = await pool.query<{ id: number }>(
    `select queue_enqueue('digest', '{"key": "sql"}')::int as id`,
  );
  return { debounced, fromSql: rows[0]?.id ?? 0 };
}
