import { createAdmin } from "drizzle-queue/admin";
import { createDashboard } from "drizzle-queue/dashboard";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { queue } from "../../tools/shop/app.js";
import { DASHBOARD_OPTIONS } from "../../tools/shop/dashboard.js";
import {
  assertShop,
  connect,
  findLandmarks,
  type ShopDatabase,
} from "../../tools/shop/database.js";
import { fillShop } from "../../tools/shop/fill.js";
import { writeHistory } from "../../tools/shop/history.js";
import { createDatabase, createEmptyDatabase, type TestDatabase } from "../support/database.js";

let database: TestDatabase;
let db: ShopDatabase;

beforeAll(async () => {
  database = await createEmptyDatabase();
  db = connect(database.url);
  await fillShop(db, { jobs: 2_000, waiting: 400 });
}, 60_000);

afterAll(async () => {
  await db.$client.end();
  await database.drop();
});

async function openMigrated(): Promise<ShopDatabase> {
  const migrated = await createDatabase();
  const other = connect(migrated.url);
  onTestFinished(async () => {
    await other.$client.end();
    await migrated.drop();
  });
  return other;
}

async function count(condition: string, what = "*"): Promise<number> {
  const text = `select count(${what})::int from queue_jobs where ${condition}`;
  return (await db.$client.query(text)).rows[0].count;
}

test("has the requested number of jobs, and the waiting ones in 200 queues", async () => {
  const jobs = await count("name <> 'importProduct'");
  expect(jobs).toBeGreaterThanOrEqual(2_000);
  // Some schedules may have come due while the worker ran.
  expect(jobs).toBeLessThan(2_020);
  expect(await count("name = 'importProduct'")).toBe(400);
  expect(await count("name = 'importProduct'", "distinct queue")).toBe(200);
});

test("has the errors that are hard to group, worded as a worker stores them", async () => {
  expect(await count("last_error like 'TypeError: Cannot read%'")).toBe(328);
  expect(await count("last_error like 'FailJob: Contact%'", "distinct last_error")).toBe(116);
  expect(await count("last_error = 'Error: Webhook failed: 410'")).toBe(40);
  // The five are history, whereas a real worker ran the 41.
  expect(await count("last_error = 'Error: Webhook failed: 503' and outcome = 'failed'")).toBe(5);
  expect(await count("last_error = 'Error: Webhook failed: 503' and outcome is null")).toBe(41);
});

test("stores the last nightly job with its schedule, as a scheduler does", async () => {
  const schedules = await createAdmin({ queue }).listSchedules(db);
  const billing = schedules.find(({ name }) => name === "billing");
  const text =
    "select id::int from queue_jobs where name = 'nightlyBilling' order by created_at desc";
  const lastJobId = (await db.$client.query(text)).rows[0].id;
  expect(billing).toMatchObject({ lastJobId, cron: "30 2 * * *" });
  expect(billing?.lastDueAt.toISOString()).toContain("T02:30:00.000Z");
});

test("scopes the keys of its history as an enqueue does", async () => {
  const receipt = { name: "sendReceipt", idempotencyKey: "receipt-8812" } as const;
  const job = await createAdmin({ queue }).findJob(db, { ...receipt, tenant: "acme" });
  expect(job?.id).toBe((await findLandmarks(db)).get("receipt of order 8812"));
});

test("opens the overview and the page of every landmark", async () => {
  const dashboard = createDashboard({ ...DASHBOARD_OPTIONS, db });
  const ids = [...(await findLandmarks(db)).values()];
  expect(ids).toHaveLength(9);
  for (const path of ["/", ...ids.map((id) => `/jobs/${id}`)])
    expect((await dashboard(new Request(`http://localhost${path}`))).status, path).toBe(200);
});

test("refuses to fill a database with jobs, and to reuse one that is not a shop", async () => {
  const other = await openMigrated();
  await queue.enqueueNow(other, "cleanUp", { what: "carts" });
  await expect(fillShop(other, { jobs: 2_000 })).rejects.toThrow("this one has queue_jobs");
  await expect(assertShop(other)).rejects.toThrow("not a completely filled shop");
  expect((await other.$client.query("select from queue_jobs")).rowCount).toBe(1);
  await expect(assertShop(db)).resolves.toBeUndefined();
});

test("writes the same history for the same seed", async () => {
  const historyOf = async (seed: number): Promise<string> => {
    const other = await openMigrated();
    await writeHistory(other, 1_000, seed);
    // The nightly job's place among the others depends on the time of day.
    const { rows } = await other.$client.query(
      "select md5(string_agg(concat(name, payload, tags, last_error), '' order by id)) from queue_jobs where name <> 'nightlyBilling'",
    );
    return rows[0].md5;
  };
  const first = await historyOf(1);
  expect(await historyOf(1)).toBe(first);
  expect(await historyOf(2)).not.toBe(first);
});
