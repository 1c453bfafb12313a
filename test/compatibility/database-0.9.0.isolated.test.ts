// Covers the data that 0.9.0 added. The tests of 0.2.0 to 0.8.0 also run on a database of 0.9.0,
// and cover the rest.
import { Buffer } from "node:buffer";
import { type AxiosError, isAxiosError } from "axios";
import { createAdmin } from "drizzle-queue/admin";
import { describe, expect, test, vi } from "vitest";
import { createSeatApp, runBookings } from "./database-0.8.0.js";
import { createDatabase090, TOKEN } from "./database-0.9.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const admin = createAdmin({ queue: createSeatApp(currentRelease) });
const rows = Array.from({ length: 30 }, (_, row) => ({ row }));

describe.for(listWriters("0.9.0"))("a database populated by %s", (version) => {
  test.for<readonly [kind: string, body: unknown, expected?: unknown]>([
    ["JSON, with its keys in order", { price: 90, seat: "12A", id: null, rows }],
    ["text that jsonb rejects", "taken\0\ud800"],
    ["a Buffer", Buffer.from('{ "seat": "12Ä" }')],
    ["an ArrayBuffer", new Uint8Array([0, 200, 255]).buffer],
    ["an echoed credential", { reason: `Bad key ${TOKEN}` }, { reason: "Bad key [redacted]" }],
  ])("replays a response whose body is %s", async ([, body, expected = body]) => {
    await using database = await createDatabase090(version, body);
    await upgradeTables(database);
    const { db, id } = database;
    const reserve = vi.fn<() => Promise<void>>();
    await admin.runNow(db, id);
    const errors = await runBookings(currentRelease, db, reserve);
    expect(reserve).not.toHaveBeenCalled();
    expect(await admin.getJob(db, id)).toMatchObject({ status: "done" });
    expect(errors.map(isAxiosError)).toEqual([true, true]);
    for (const { response } of errors as readonly AxiosError[]) {
      expect(response?.headers["location"]).toBe("/seats/12A");
      expect(response?.headers["set-cookie"]).toBe("[redacted]");
      expect(response?.data).toStrictEqual(expected);
      expect(JSON.stringify(response?.data)).toBe(JSON.stringify(expected));
    }
  });
});
