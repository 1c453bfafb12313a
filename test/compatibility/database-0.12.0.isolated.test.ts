// Covers the data that 0.12.0 added. The tests of 0.2.0 to 0.11.0 also run on a database of 0.12.0,
// and cover the rest.
import { createAdmin } from "drizzle-queue/admin";
import * as drain from "drizzle-queue/drain";
import { describe, expect, test, vi } from "vitest";
import { createEventSpy } from "../support/events.js";
import { createSkippableClock } from "../support/timing.js";
import { createDatabase0120, createRenderApp, drainRenders } from "./database-0.12.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const admin = createAdmin({ queue: createRenderApp(currentRelease) });

const SHIFTED_TIMES = ["created_at", "available_at", "started_at", "unshifted_at"].map(
  (column) => `${column} = ${column} - interval '10 minutes'`,
);
const PASS_TEN_MINUTES = `update queue_jobs set ${SHIFTED_TIMES.join()}`;

describe.for(listWriters("0.12.0"))("a database populated by %s", (version) => {
  test("a postponed job is late from its first postponement, and resumes after its steps", async () => {
    const { skip } = createSkippableClock(createEventSpy());
    await using database = await createDatabase0120(version, skip);
    await upgradeTables(database);
    const { db, pool, id } = database;
    const fetch = vi.fn<() => string>(() => "new");

    await pool.query(PASS_TEN_MINUTES);
    await drainRenders(currentRelease, drain, db, { fetch, skip });
    expect(await admin.listProblems(db)).toEqual([]);
    await pool.query(PASS_TEN_MINUTES);
    expect(await admin.listProblems(db)).toMatchObject([{ kind: "late", jobName: "render" }]);

    await drainRenders(currentRelease, drain, db, { fetch });
    expect(fetch).not.toHaveBeenCalled();
    const { rows } = await pool.query("select status, result from queue_jobs where id = $1", [id]);
    expect(rows).toEqual([{ status: "done", result: "old rows" }]);
  });
});
