import { describe, expect, test } from "vitest";
import { rescheduleJobs } from "../../../src/admin/change/reschedule.js";
import { cancelJobs, runJobsNow, skipBlockingJobs } from "../../../src/admin/change/sql.js";
import { updateJobs } from "../../../src/admin/change/update-job.js";
import { deleteOperation } from "../../../src/admin/delete/delete-sql.js";
import type { Executor } from "../../../src/db/executor.js";
import {
  admin,
  beginCall,
  CANCELLED,
  DONE,
  FAILED,
  FUTURE,
  job,
  LONG_AGO,
  openTables,
  PAST,
  queue,
  RUNNING,
  step,
} from "./fixture.js";

const { db, rows, executor, insert, expectRows, afterRollback } = await openTables();
const HOLDING = { ...FAILED, holds_key: true, ordering_key: "a" };
const ASLEEP = { available_at: FUTURE, waits_for: "sleep" };
const notHolding = [job(1, FAILED), job(2, HOLDING, DONE), job(3, HOLDING, { blockers: 1 })];

test("cancel changes only the given jobs that are unfinished or block their key", () =>
  expectRows(() => admin.cancelMany(db, [1, 2, 3, 4, 5]), {
    updated: [job(4, HOLDING), job(5)],
    unchanged: [...notHolding, job(6)],
  }));

test("skip changes only the given jobs that block their key", () =>
  expectRows(() => admin.skipMany(db, [1, 2, 3, 4]), {
    updated: [job(4, HOLDING)],
    unchanged: [...notHolding, job(5, HOLDING, { ordering_key: "b" })],
  }));

test("runNow changes only the given queued jobs, and their pending sleeps", () =>
  expectRows(() => admin.runNowMany(db, [1, 2, 3]), {
    updated: [job(1, ASLEEP), step(1, { due_at: FUTURE })],
    unchanged: [
      step(1, { due_at: PAST }),
      step(1, { due_at: FUTURE, ended_at: PAST }),
      step(1, { due_at: FUTURE, kind: "message" }),
      job(2, RUNNING),
      job(3, CANCELLED),
      job(4, ASLEEP),
      step(4, { due_at: FUTURE }),
    ],
  }));

test("runNow with skipScheduled ends only backoffs", () =>
  expectRows(() => admin.runNowMany(db, [1, 2], { skipScheduled: true }), {
    updated: [job(1, ASLEEP, { waits_for: "retry" }), step(1, { due_at: FUTURE, kind: "retry" })],
    unchanged: [step(1, { due_at: FUTURE }), job(2, ASLEEP)],
  }));

test("skipScheduled takes a delay without a reason for a backoff only after a failed attempt", () => {
  const later = { available_at: FUTURE, attempts: 1, last_error: "Refused" };
  return expectRows(() => admin.runNowMany(db, [1, 2, 3, 4], { skipScheduled: true }), {
    updated: [job(1, later), job(2)],
    unchanged: [job(3, later, { attempts: 0 }), job(4, later, { last_error: null })],
  });
});

test("runNow judges whether a job still waits by its own pending steps", async () => {
  const message = { kind: "message", due_at: FUTURE };
  const results = await expectRows(() => admin.runNowMany(db, [1, 2, 3]), {
    updated: [
      job(1),
      job(2, { available_at: FUTURE }),
      job(3, ASLEEP),
      step(3, { due_at: FUTURE }),
    ],
    unchanged: [
      step(1, { ...message, due_at: PAST }),
      step(2, message),
      step(2, { due_at: PAST, ended_at: PAST }),
    ],
  });
  expect(results.map(({ answer }) => answer)).toEqual(["due", "waits", "due"]);
});

test.each([
  ["reschedule", (id: number) => admin.reschedule(db, id, { runAt: FUTURE })],
  ["updateJob", (id: number) => admin.updateJob(db, id, { priority: 1 })],
])("%s changes only the given jobs that have not started", async (_, change) => {
  await expectRows(
    async () => {
      for (const id of [1, 2, 3, 4, 5]) await change(id);
    },
    {
      unchanged: [
        job(6, { created_at: LONG_AGO }),
        job(2, CANCELLED),
        job(3, { attempts: 1 }),
        job(4, { waits_for: "snooze" }),
        job(5),
        step(5),
        // Left by an earlier job with the same id.
        step(1, { job_created_at: LONG_AGO }),
      ],
      updated: [job(1)],
    },
  );
});

test("updateJob keeps a payload that was written after it read the job", async () => {
  await insert(job(1));
  const racing: Executor = {
    ...executor,
    async run(statement) {
      if (statement.name.includes("update_jobs"))
        await rows(`update queue_jobs set payload = '"newer"'`);
      return executor.run(statement);
    },
  };
  await updateJobs(queue, { payload: {} })(racing, queue.tables, {
    ids: [1],
    isInTransaction: false,
  });
  expect(await rows("select payload from queue_jobs")).toEqual([{ payload: "newer" }]);
});

describe.each([
  ["cancel", cancelJobs, { updated: [job(1)] }],
  ["runNow", runJobsNow, { updated: [job(1)] }],
  ["skip", skipBlockingJobs, { updated: [job(1, HOLDING)] }],
  ["reschedule", rescheduleJobs({ runAt: FUTURE }), { updated: [job(1)] }],
  ["updateJob", updateJobs(queue, { priority: 1 }), { updated: [job(1)] }],
  ["deleteJob", deleteOperation(true, false, []), { deleted: [job(1, DONE)] }],
])("the statement of %s", (_, operation, changes) => {
  const run = (on: Executor): Promise<unknown> =>
    operation(on, queue.tables, { ids: [1], isInTransaction: true });

  test("applies in the caller's transaction", () =>
    expectRows(() => db.transaction(async (tx) => run(await beginCall(tx))), changes));

  test("changes nothing once that has ended", () =>
    expectRows(() => afterRollback(run), { unchanged: Object.values(changes).flat() }));
});
