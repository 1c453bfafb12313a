import { drizzle } from "drizzle-orm/node-postgres";
import { describe, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import {
  advanceSchedule,
  advanceUserSchedules,
  lockDueUserSchedules,
  lockSchedule,
  updateNextDue,
} from "../../../src/features/schedules/sql.js";
import {
  admin,
  DONE,
  FUTURE,
  job,
  LONG_AGO,
  openTables,
  PAST,
  queue,
  row,
  userSchedule,
} from "./fixture.js";

const { db, pool, rows, executor, insert, expectRows } = await openTables();
const { tables } = queue;
const PAUSED = { paused_at: PAST };
const advance = {
  lastDueMs: Number(PAST),
  nextDueMs: Number(FUTURE),
  jobId: null,
  cron: "@daily",
  timeZone: "UTC",
  error: null,
  isPaused: false,
};

describe("a schedule in code", () => {
  const schedule = (name: string, columns: object = {}) =>
    row("schedules", { name, last_due_at: PAST, ...columns });
  const schedules = { nightly: { job: "mail", payload: {}, cron: "@daily" } } as const;

  test.each<[string, object, () => Promise<unknown>]>([
    ["paused", {}, () => admin.pauseSchedule(db, "nightly")],
    ["resumed", PAUSED, () => admin.resumeSchedule(db, "nightly")],
    ["run", {}, () => admin.runSchedule(db, "nightly", { schedules, requestedAt: PAST })],
    ["advanced", {}, () => advanceSchedule(executor, tables, "nightly", advance)],
    [
      "given its next time",
      {},
      () => updateNextDue(executor, tables, [{ name: "nightly", ...advance }]),
    ],
  ])("is %s alone", async (_, state, action) => {
    await expectRows(action, {
      unchanged: [schedule("hourly", { ...state, last_manual_run_at: FUTURE })],
      updated: [schedule("nightly", state)],
    });
  });

  test("is removed alone", () =>
    expectRows(() => admin.removeSchedule(db, "nightly"), {
      deleted: [schedule("nightly")],
      unchanged: [schedule("hourly")],
    }));

  test.each([
    ["is not taken if it was paused", PAUSED, undefined],
    ["is not taken if it has moved since it was read", { last_due_at: LONG_AGO }, undefined],
    ["overlaps if its last job is unfinished", { last_job_id: 1 }, true],
    ["does not overlap with another job", { last_job_id: 2 }, false],
  ])("%s", async (_, state, isUnfinished) => {
    await insert(schedule("hourly"), schedule("nightly", state), job(1), job(2, DONE));
    const taken = await lockSchedule(executor, tables, "nightly", Number(PAST));
    expect(taken?.isUnfinished).toBe(isUnfinished);
  });

  test("is given its next time without locking the others", async () => {
    await insert(schedule("hourly"), schedule("nightly"));
    await db.transaction(async (tx) => {
      await updateNextDue(drizzleExecutor(tx), tables, [{ name: "nightly", ...advance }]);
      expect(await rows("select name from queue_schedules for update skip locked")).toEqual([
        { name: "hourly" },
      ]);
    });
  });

  test("remembers its last job when it skips an occurrence", async () => {
    await insert(schedule("nightly", { last_job_id: 1 }));
    await advanceSchedule(executor, tables, "nightly", advance);
    expect(await admin.listSchedules(db)).toMatchObject([{ lastJobId: 1 }]);
  });
});

describe("a user schedule", () => {
  const key = "ada";
  const target = { name: "mail", key, tenant: null };
  const timing = { key, cron: "@hourly" };
  const store = () => db.transaction((tx) => queue.schedule(tx, "mail", {}, timing));
  const neighbours = (state: object = {}) => [
    userSchedule("call", key, state),
    userSchedule("letter", "bob", state),
    userSchedule("mail", "eve", state),
    userSchedule("mail", `tenant:"acme":${key}`, state),
  ];

  test.each<[string, object, () => Promise<unknown>]>([
    ["paused", {}, () => admin.pauseUserSchedule(db, target)],
    ["resumed", PAUSED, () => admin.resumeUserSchedule(db, target)],
    ["run", {}, () => admin.runUserSchedule(db, target, { requestedAt: PAST })],
    ["replaced", {}, store],
  ])("is %s alone", async (_, state, action) => {
    await expectRows(action, {
      unchanged: neighbours({ ...state, last_manual_run_at: FUTURE }),
      updated: [userSchedule("mail", key, state)],
    });
  });

  test.each<[string, () => Promise<unknown>]>([
    ["an operator", () => admin.removeUserSchedule(db, target)],
    ["the app", () => db.transaction((tx) => queue.unschedule(tx, "mail", { key }))],
  ])("is removed alone by %s", async (_, action) => {
    await expectRows(action, { deleted: [userSchedule("mail", key)], unchanged: neighbours() });
  });

  test("loses its duplicate under the job's other name when it is replaced", () =>
    expectRows(store, {
      deleted: [userSchedule("mail", key)],
      updated: [userSchedule("letter", key)],
      unchanged: neighbours(),
    }));

  test("is neither replaced nor resumed by a call that outlives its transaction", () =>
    expectRows(
      async () => {
        const client = await pool.connect();
        const { calls } = await drizzle(client).transaction(async (tx) => ({
          calls: Promise.allSettled([
            queue.schedule(tx, "mail", {}, timing),
            queue.resumeSchedule(tx, "mail", { key }),
          ]),
        }));
        await calls.finally(() => client.release());
      },
      { unchanged: [userSchedule("mail", key, PAUSED), userSchedule("letter", key, PAUSED)] },
    ));

  test("is advanced only if it is due and not paused", () =>
    expectRows(
      async () => {
        const due = await lockDueUserSchedules(executor, tables, "mail", 10);
        await advanceUserSchedules(
          executor,
          tables,
          due.map((each) => ({ ...each, ...advance })),
        );
      },
      {
        updated: [userSchedule("mail", key, { next_due_at: PAST })],
        unchanged: [
          userSchedule("call", key, { next_due_at: PAST }),
          userSchedule("mail", "bob", { next_due_at: FUTURE }),
          userSchedule("mail", "eve", { next_due_at: PAST, ...PAUSED }),
        ],
      },
    ));

  test("is not advanced if it has changed since it was read", () =>
    expectRows(
      () => advanceUserSchedules(executor, tables, [{ id: 1, version: "3", ...advance }]),
      { unchanged: [userSchedule("mail", key, { id: 1 })] },
    ));

  test("is advanced without locking the others", async () => {
    await insert(userSchedule("mail", key, { id: 1 }));
    await db.transaction(async (tx) => {
      await advanceUserSchedules(drizzleExecutor(tx), tables, [
        { id: 2, version: "3", ...advance },
      ]);
      expect(await rows("select from queue_user_schedules for update skip locked")).toHaveLength(1);
    });
  });
});
