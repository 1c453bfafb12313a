// Covers the data that 0.7.0 added. The tests of 0.2.0 to 0.6.0 also run on a database of 0.7.0,
// and cover the rest.
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createCardApp, createDatabase070, runCharges } from "./database-0.7.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000, hookTimeout: 120_000 });

const queue = createCardApp(currentRelease);
const admin = createAdmin({ queue });

describe.for(listWriters("0.7.0"))("a database populated by %s", (version) => {
  let database: Awaited<ReturnType<typeof createDatabase070>>;
  beforeAll(async () => {
    database = await createDatabase070(version);
    await upgradeTables(database);
  });
  afterAll(() => database.drop());

  test("a drain that omits its retention inherits the stored period", async () => {
    const { db, pool, ids } = database;
    const backdate = "update queue_jobs set finished_at = now() - $2::interval where id = $1";
    await pool.query(backdate, [ids.recent, "100 days"]);
    await pool.query(backdate, [ids.expired, "400 days"]);
    const handlers = { charge() {}, receipt() {} };
    await createDrain({ queue, db, handlers, maxDuration: { minutes: 1 } }).now();
    expect(await admin.getJob(db, ids.recent)).toMatchObject({ status: "done" });
    expect(await admin.getJob(db, ids.expired)).toBeUndefined();
  });

  test("replays a step's error with its details", async () => {
    const { db, ids } = database;
    const callBank = vi.fn<() => Promise<void>>();
    expect(await admin.getJob(db, ids.charge)).toMatchObject({ status: "queued" });
    await admin.runNow(db, ids.charge);
    await runCharges(currentRelease, db, callBank);
    expect(callBank).not.toHaveBeenCalled();
    expect(await admin.getJob(db, ids.charge)).toMatchObject({
      status: "failed",
      lastError: expect.stringContaining("data.card must be string"),
    });
  });
});
