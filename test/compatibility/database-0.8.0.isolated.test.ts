// Covers the data that 0.8.0 added. The tests of 0.2.0 to 0.7.0 also run on a database of 0.8.0,
// and cover the rest.
import { type AxiosError, isAxiosError } from "axios";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createDatabase080, createSeatApp, handlers, runBookings } from "./database-0.8.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000, hookTimeout: 120_000 });

const queue = createSeatApp(currentRelease);
const admin = createAdmin({ queue });
const maxDuration = { minutes: 1 };

test.for([
  ["0.8.0", await importRelease("0.8.0")],
  ["this release", currentRelease],
] as const)(
  "%s replays a response that 0.8.0 stored, with its empty strings",
  async ([, release]) => {
    await using database = await createDatabase080("0.8.0");
    await upgradeTables(database);
    const { db, ids } = database;
    const reserve = vi.fn<() => Promise<void>>();
    await admin.runNow(db, ids.book);
    const errors = await runBookings(release, db, reserve);
    expect(reserve).not.toHaveBeenCalled();
    expect(await admin.getJob(db, ids.book)).toMatchObject({ status: "done" });
    expect(errors.map(isAxiosError)).toEqual([true, true]);
    for (const { response } of errors as readonly AxiosError[]) {
      expect(response?.status).toBe(409);
      expect(response?.headers["retry-after"]).toBe("30");
      expect(response?.headers["location"]).toBe("");
      expect(response?.data).toMatchObject({
        code: "seat_taken",
        seat: "",
        price: undefined,
        isHeld: true,
        free: [{ seat: "" }],
      });
    }
  },
);

describe.for(listWriters("0.8.0"))("a database populated by %s", (version) => {
  let database: Awaited<ReturnType<typeof createDatabase080>>;
  beforeAll(async () => {
    database = await createDatabase080(version);
    await upgradeTables(database);
  });
  afterAll(() => database.drop());

  test("a follow-up that a worker could not read gets the original payload", async () => {
    const { db, pool } = database;
    const { rows } = await pool.query(
      "select status, last_error from queue_jobs where name = 'refund'",
    );
    expect(rows).toEqual([{ status: "queued", last_error: expect.stringContaining("payload") }]);
    const seats: unknown[] = [];
    await createDrain({
      queue,
      db,
      maxDuration,
      handlers: { ...handlers, refund: ({ payload }) => void seats.push(payload.payload) },
    }).now();
    expect(seats).toEqual(["12A"]);
  });

  test("a changed payload is a duplicate of a job with comparePayloads: false", async () => {
    const duplicate = await queue.enqueueNow(database.db, "hook", { id: "a", delivery: 2 });
    expect(duplicate).toMatchObject({ id: database.ids.hook, created: false });
  });

  test("an override of 10,000 starts replaces the key's rate, which is used up", async () => {
    const { db } = database;
    await queue.enqueueNow(db, "hook", { id: "b", delivery: 1 });
    const drain = createDrain({ queue, db, handlers, maxDuration, only: ["hook"] });
    expect(await drain.now()).toMatchObject({ done: 1 });
  });
});
