// Covers the rows that 0.3.0 added. `database-0.2.0.isolated.test.ts` covers the others.
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createEventSpy } from "../support/events.js";
import {
  ACME,
  createDatabase030,
  createTenantApp,
  createTenantWorker,
  type Database030,
} from "./database-0.3.0.js";
import { upgradeTables } from "./released-tables.js";
import { currentRelease, importRelease, listWriters, type Release } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const app = createTenantApp(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: app });

let database: Database030;

async function readAdminState(release: Release): Promise<Record<string, readonly unknown[]>> {
  const { db, pool } = database;
  const reader = release.admin.createAdmin({ queue: createTenantApp(release) });
  const { rows } = await pool.query<{ id: number }>("select id::int from queue_jobs order by id");
  return {
    jobs: await Promise.all(rows.map(({ id }) => reader.getJob(db, id))),
    steps: await Promise.all(rows.map(({ id }) => reader.listSteps(db, id))),
    output: await Promise.all(rows.map(({ id }) => reader.readOutput(db, id))),
    tagged: await reader.findJobs(db, { tags: { tenant: "acme" } }),
    holds: await reader.listHolds(db),
    overrides: await reader.listOverrides(db),
    schedules: await reader.listUserSchedules(db, { tenant: "acme" }),
  };
}

describe.for(listWriters("0.3.0"))("a database populated by %s", (version) => {
  beforeAll(async () => {
    database = await createDatabase030(version);
    await upgradeTables(database);
  });
  afterAll(() => database.drop());

  test("the admin API returns the same results as in that release", async () => {
    const expected = await readAdminState(await importRelease(version));
    expect(Object.values(expected)).not.toContainEqual([]);
    expect(await readAdminState(currentRelease)).toMatchObject(expected);
  });

  test("deduplicates a tenant's jobs and messages against the stored keys", async () => {
    const { db, ids } = database;
    for (const name of ["unique", "latest"] as const)
      expect(await app.enqueueNow(db, name as "unique", "a", ACME)).toMatchObject({
        id: ids[name],
        created: false,
      });
    await db.transaction(async (tx) => {
      expect(await app.send(tx, "go", "a", "yes", { ...ACME, idempotencyKey: "once" })).toEqual({
        created: false,
      });
      expect(await app.resumeSchedule(tx, "subscriber", { ...ACME, key: "a" })).toBe("resumed");
    });
  });

  test("finishes the remaining jobs, keeping their steps' idempotency keys and streamed output", async () => {
    const { db, flows, ids, service } = database;
    service.isBroken = false;
    const earlier = service.calls.splice(0);
    expect(await admin.endHold(db, { queue: "rated", limitKey: "acme" })).toBe(true);
    await admin.runNowMany(db, [...flows.values(), ids.rated, ids.latest]);
    const spy = createEventSpy();
    await using worker = createTenantWorker(currentRelease, db, service, [spy.listener]);
    await worker.start();

    const anyKey: string = expect.any(String);
    const results: Record<string, unknown> = {};
    for (const [flow, id] of flows) {
      await spy.next("job.done", ({ jobId }) => jobId === id);
      results[flow] = (await admin.getJob(db, id))?.result;
      const key = flow === "waits" ? anyKey : earlier.findLast((call) => call.id === id)?.key;
      expect(service.calls.filter((call) => call.id === id)).toEqual([{ id, step: "last", key }]);
      expect((await admin.readOutput(db, id)).chunks).toEqual(["first", "last"]);
    }
    expect(results).toEqual({
      retries: "first",
      "falls back": "invoice",
      races: "fast",
      restarts: "first",
      waits: "yes",
      "is rewound": "first",
    });
    for (const name of ["undo", "unique", "latest", "rated", "subscriber"])
      await spy.next("job.done", ({ jobName }) => jobName === name);
  });
});
