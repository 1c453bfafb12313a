// Covers the data that 0.10.0 added. The tests of 0.2.0 to 0.9.0 also run on a database of 0.10.0,
// and cover the rest.
import { createAdmin } from "drizzle-queue/admin";
import { describe, expect, test, vi } from "vitest";
import { createSeatApp, runBookings } from "./database-0.8.0.js";
import { createDatabase0100, serveKeys } from "./database-0.10.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const admin = createAdmin({ queue: createSeatApp(currentRelease) });
const pairs = Object.entries({ "Retry-After": "7", "Set-Cookie": "id=1" });

describe.for(listWriters("0.10.0"))("a database populated by %s", (version) => {
  test("each `only` list continues its own round of limit keys", async () => {
    await using database = await createDatabase0100(version);
    await upgradeTables(database);
    expect(await serveKeys(currentRelease, database.db, "video", "abc")).toBe("cab");
    // This round has already served a late arrival, so it wraps around before the next one.
    expect(await serveKeys(currentRelease, database.db, "mail", "af")).toBe("af");
  });

  test.for<readonly [string, object, (headers: Headers) => unknown, unknown]>([
    [
      "an iterable",
      { [Symbol.iterator]: () => pairs.values() },
      (headers) => [headers.get("retry-after"), headers.get("set-cookie")],
      ["7", "[redacted]"],
    ],
    ["a flat list", pairs.flat(), Object.values, ["Retry-After", "7", "Set-Cookie", "[redacted]"]],
  ])("replays a response whose headers are %s", async ([, headers, read, expected]) => {
    await using database = await createDatabase0100(version, headers);
    await upgradeTables(database);
    const { db, id } = database;
    const reserve = vi.fn<() => Promise<void>>();
    await admin.runNow(db, id);
    const errors = await runBookings(currentRelease, db, reserve);
    expect(reserve).not.toHaveBeenCalled();
    expect(await admin.getJob(db, id)).toMatchObject({ status: "done" });
    const copies = errors as readonly { response: { headers: Headers } }[];
    expect(copies.map(({ response }) => read(response.headers))).toEqual([expected, expected]);
  });
});
