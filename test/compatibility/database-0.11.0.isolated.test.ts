// Covers the data that 0.11.0 added. The tests of 0.2.0 to 0.10.0 also run on a database of 0.11.0,
// and cover the rest.
import { createAdmin } from "drizzle-queue/admin";
import * as drain from "drizzle-queue/drain";
import { describe, expect, test, vi } from "vitest";
import { createDatabase0110, createReportApp, drainReports } from "./database-0.11.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const admin = createAdmin({ queue: createReportApp(currentRelease) });

describe.for(listWriters("0.11.0"))("a database populated by %s", (version) => {
  test("an aborted job gets advice at its next abort, and resumes after its steps", async () => {
    await using database = await createDatabase0110(version);
    await upgradeTables(database);
    const { db, id } = database;
    const fetch = vi.fn<() => string>(() => "new");

    const aborted = await drainReports(currentRelease, drain, db, { fetch, hangs: true });
    expect(aborted).toMatchObject({ cutOff: 1, advice: [expect.any(String)] });
    await drainReports(currentRelease, drain, db, { fetch, hangs: false });
    expect(fetch).not.toHaveBeenCalled();
    const { rows } = await database.pool.query("select id::int, status, result from queue_jobs");
    expect(rows).toEqual([{ id, status: "done", result: "old rows" }]);
  });

  test("a resumed schedule has its next occurrence, and is no problem", async () => {
    await using database = await createDatabase0110(version);
    await upgradeTables(database);
    const { db } = database;
    const nextDueAt = new Date(Date.UTC(new Date().getUTCFullYear() + 1, 0));
    expect(await admin.listSchedules(db)).toMatchObject([
      { name: "yearly", pausedAt: null, nextDueAt },
    ]);
    expect(await admin.listProblems(db)).toEqual([]);
  });
});
