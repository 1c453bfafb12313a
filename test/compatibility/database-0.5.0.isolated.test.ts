// Covers the rows that 0.5.0 added. The tests of 0.2.0 to 0.4.0 also run on a database of 0.5.0,
// and cover the others.
import { afterAll, describe, expect, test, vi } from "vitest";
import { BACKDATE_SQL } from "../features/schedules/user-schedules-fixture.js";
import {
  CORRECTED,
  createDatabase050,
  createMailApp,
  MISTYPED,
  PATTERN,
  sendMails,
} from "./database-0.5.0.js";
import { dumpTables, upgradeTables } from "./released-tables.js";
import { currentRelease, listWriters } from "./releases.js";

vi.setConfig({ testTimeout: 120_000 });

const app = createMailApp(currentRelease);
const admin = currentRelease.admin.createAdmin({ queue: app });

describe.for(listWriters("0.5.0"))("a database populated by %s", async (version) => {
  const database = await createDatabase050(version);
  afterAll(() => database.drop());
  const { db, ids, calls } = database;
  const stored = await dumpTables(database);
  await upgradeTables(database);
  const migrated = await dumpTables(database);

  test("the migration preserves every row", () => {
    expect(Object.keys(stored).filter((name) => stored[name]?.length === 0)).toEqual([
      "queue_workers",
    ]);
    expect(migrated).toMatchObject(stored);
  });

  test("reads a corrected payload, and takes both payloads as duplicates", async () => {
    expect(await admin.getJob(db, ids.kept)).toMatchObject({
      payload: { to: CORRECTED },
      payloadEditedAt: expect.any(Date),
    });
    for (const to of [MISTYPED, CORRECTED])
      expect(await app.enqueueNow(db, "letter", { key: "kept", to })).toMatchObject({
        id: ids.kept,
        created: false,
      });
  });

  test("resumes the corrected functions with the same step keys", async () => {
    await admin.runNowMany(db, [ids.kept, ids.restarted]);
    const resumed = await sendMails(currentRelease, db);
    expect(resumed).toHaveLength(2);
    expect(new Set(resumed)).toEqual(new Set(calls.filter(({ step }) => step === "send")));
    expect((await admin.getJob(db, ids.kept))?.result).toBe(
      `Dear ${MISTYPED}, sent to ${CORRECTED}`,
    );
    expect((await admin.getJob(db, ids.restarted))?.result).toBe(
      `Dear ${CORRECTED}, sent to ${CORRECTED}`,
    );
  });

  test("a deleted job's key keeps its outcome, unless it was freed", async () => {
    const enqueue = (key: string) => app.enqueueNow(db, "letter", { key, to: MISTYPED });
    expect(await enqueue("deleted")).toMatchObject({ id: ids.deleted, status: "failed" });
    expect(await enqueue("freed")).toMatchObject({ created: true });
  });

  test("does not requeue a debounced job whose successor was deleted", async () => {
    expect(await admin.requeue(db, ids.superseded)).toBe("outdated");
  });

  test("reads a schedule's pattern and time zone", async () => {
    expect(await admin.listSchedules(db)).toContainEqual(
      expect.objectContaining({ name: "news", ...PATTERN }),
    );
  });

  test("fires a user schedule whose cron step has no range", async () => {
    await db.execute(BACKDATE_SQL);
    await using scheduler = currentRelease.scheduler.createScheduler({
      queue: app,
      db,
      userSchedules: true,
    });
    await scheduler.start();
    await expect
      .poll(
        async () => (await db.execute("select from queue_jobs where name = 'newsletter'")).rowCount,
      )
      .toBe(1);
  });
});
