import { describe, expect, onTestFinished, test } from "vitest";
import { deleteOperation } from "../../../src/admin/delete/delete-sql.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import {
  admin,
  CANCELLED,
  DEBOUNCED,
  DONE,
  FAILED,
  FUTURE,
  job,
  journalEntry,
  LONG_AGO,
  openTables,
  output,
  PAST,
  processedKey,
  queue,
  step,
} from "./fixture.js";

const { db, rows, executor, insert, expectRows, whileLocked, changeMeanwhile } = await openTables();
const keyed = (key: string) => ({ idempotency_key: key });
const deleteJobs = (...ids: number[]) =>
  deleteOperation(true, false, ["sync"])(executor, queue.tables, {
    ids,
    isInTransaction: false,
  });

test("deletes nothing of another job, even one that had the same id", () =>
  expectRows(() => deleteJobs(1, 2), {
    unchanged: [
      job(3, DONE),
      step(3),
      output(3),
      processedKey(3, "c"),
      journalEntry(4),
      journalEntry(1),
      processedKey(1, "other"),
      processedKey(1, "a", { name: "other" }),
    ],
    deleted: [job(1, DONE, keyed("a")), step(1), output(1), journalEntry(2)],
    updated: [processedKey(1, "a"), processedKey(1, "a freed 1"), processedKey(2, "b")],
  }));

describe.each([
  ["journal entry", journalEntry(1, { tags: { tenant: "acme" } })],
  ["step", step(1, { tenant: "acme" })],
  ["processed key", processedKey(1, 'tenant:"acme":a')],
])("a pruned job whose %s names its tenant", (_, evidence) => {
  test.each(["other", null])("is missing for tenant %s", async (tenant) => {
    const result = await expectRows(() => admin.deleteJob(db, { id: 1, tenant }), {
      unchanged: [evidence],
    });
    expect(result).toBe("missing");
    expect(await admin.deleteJob(db, { id: 1, tenant: "acme" })).toBe("deleted");
  });
});

describe("keeps a job only", () => {
  test("while it is unfinished or blocks its key", () => {
    const holds = { holds_key: true };
    return expectRows(() => deleteJobs(1, 2, 3, 4, 5), {
      unchanged: [job(1), job(2, FAILED, holds)],
      deleted: [job(3, FAILED), job(4, DONE, holds), job(5, FAILED, holds, { blockers: 1 })],
    });
  });

  test("while another transaction has locked it", () =>
    expectRows(() => whileLocked([1], () => deleteJobs(1, 2)), {
      unchanged: [job(1, DONE)],
      deleted: [job(2, DONE)],
    }));

  test("until its whenCancelled job is enqueued", () => {
    const justBefore = { finished_at: new Date(Number(PAST) - 1) };
    return expectRows(() => deleteJobs(1, 2, 3, 4, 5, 6, 7), {
      unchanged: [
        processedKey(0, "", { name: "call", processed_at: FUTURE }),
        processedKey(9, "a", { name: "other", processed_at: LONG_AGO }),
        processedKey(9, "a", { processed_at: FUTURE }),
        // The empty key records since when the job has had the option.
        processedKey(0, "", { processed_at: PAST }),
        job(1, CANCELLED, { lease_version: 1 }),
        job(2, CANCELLED, justBefore),
        job(3, CANCELLED, { followed_up_at: LONG_AGO, cancel_requested_at: PAST }),
      ],
      deleted: [
        job(4, FAILED),
        job(5, CANCELLED, { followed_up_at: PAST }),
        job(6, CANCELLED, justBefore, { lease_version: 1 }),
        job(7, CANCELLED, { name: "other" }),
      ],
    });
  });

  test("until its parent has stored its latest outcome", () => {
    const child = (id: number) => job(id, DONE, { parent_id: id });
    return expectRows(() => deleteJobs(1, 2, 3, 4), {
      unchanged: [
        child(1),
        child(2),
        step(9, { id: 1 }),
        step(9, { id: 2, position: 1, ended_at: LONG_AGO, has_failed: true }),
        step(9, { id: 3, position: 2, ended_at: LONG_AGO }),
        step(9, { id: 4, position: 3, ended_at: PAST, has_failed: true }),
      ],
      deleted: [child(3), child(4)],
    });
  });

  test("while a step waits for it by its key", () =>
    expectRows(() => deleteJobs(1, 2, 3, 4, 5), {
      unchanged: [
        job(1, DONE, keyed("a")),
        journalEntry(2),
        step(9, { children: { ids: "{1,2,3}", keys: ["a", "b", "c"] } }),
        step(9, { children: { ids: "{4}", keys: ["d"] }, ended_at: PAST }),
        step(9, { children: { ids: "{5}" } }),
      ],
      deleted: [job(3, DONE), job(4, DONE, keyed("d")), job(5, DONE, keyed("e"))],
    }));
});

describe("idempotency keys", () => {
  const deletedKey = (id: number, key: string, columns: object = {}) =>
    processedKey(id, key, { deleted_outcome: "failed", deleted_job_id: id, ...columns });

  test.each([
    ["keeps the key of a failed job", FAILED, false, 1],
    ["frees it on request", FAILED, true, 0],
    ["does not keep an expired key", { ...FAILED, keep_key_ms: 1 }, false, 0],
    ["does not bring back the pruned key of a done job", DONE, false, 0],
  ])("%s", async (_, state, freeKey, count) => {
    await expectRows(() => admin.deleteJob(db, 1, { freeKey }), {
      deleted: [job(1, state, keyed("a"))],
    });
    expect(await rows("select from queue_processed_keys")).toHaveLength(count);
  });

  test("overwrites another job's key unless it is done and has not expired", () =>
    expectRows(() => deleteJobs(1, 2, 3), {
      deleted: [job(1, FAILED, keyed("a")), job(2, FAILED, keyed("b")), job(3, FAILED, keyed("c"))],
      updated: [processedKey(7, "a", { expires_at: PAST }), deletedKey(8, "b")],
      unchanged: [processedKey(9, "c")],
    }));

  test("deleting a job again changes its key only to free it", async () => {
    await expectRows(() => admin.deleteJob(db, 1), { unchanged: [deletedKey(1, "a")] });
    await expectRows(() => admin.deleteJob(db, 2, { freeKey: true }), {
      updated: [deletedKey(2, "b")],
      unchanged: [deletedKey(2, "c", { expires_at: PAST })],
    });
  });
});

describe("marking debounced jobs as superseded", () => {
  const failed = (id: number, ...columns: object[]) => job(id, FAILED, DEBOUNCED, ...columns);
  const plain = { ordering_key: "a", input_hash: null };

  test("marks only the earlier failures of the same queue and key", () =>
    expectRows(() => deleteJobs(8, 9), {
      deleted: [failed(8), failed(9)],
      updated: [failed(1)],
      unchanged: [
        failed(2, DONE),
        failed(3, { queue: "other" }),
        failed(4, { ordering_key: "b" }),
        failed(5, plain),
        failed(6, { superseded_at: PAST }),
        failed(7, keyed("a")),
        failed(10),
      ],
    }));

  test.each([{ name: "sync", ordering_key: "a" }, { ordering_key: '["mail",1]' }])(
    "recognizes a job and a journal entry with %j",
    async (columns) => {
      const elsewhere = { ...columns, queue: "other" };
      await expectRows(() => deleteJobs(3, 4), {
        updated: [job(1, FAILED, columns), job(2, FAILED, elsewhere)],
        deleted: [job(3, DONE, columns), journalEntry(4, elsewhere)],
      });
    },
  );

  test("marks nothing for a job that is not debounced", () =>
    expectRows(() => deleteJobs(2, 3, 4), {
      unchanged: [failed(1)],
      deleted: [failed(2, plain), failed(3, keyed("a")), journalEntry(4, { ordering_key: "a" })],
    }));

  test("a locked job keeps only the later jobs from being deleted", () =>
    expectRows(() => whileLocked([4], () => deleteJobs(2, 5)), {
      updated: [failed(1)],
      deleted: [failed(2)],
      unchanged: [failed(3), failed(4), failed(5)],
    }));

  test("marks nothing for a job that is locked, and so stays", () =>
    expectRows(() => whileLocked([3], () => deleteJobs(3)), {
      unchanged: [failed(1), failed(2), failed(3)],
    }));

  test("locks no job that it has no reason to mark", () =>
    expectRows(
      () =>
        db.transaction(async (tx) => {
          await deleteOperation(true, false, ["sync"])(drizzleExecutor(tx), queue.tables, {
            ids: [1, 3, 4, 5, 6],
            isInTransaction: true,
          });
          expect(
            await rows("select from queue_jobs where id = 2 for update skip locked"),
          ).toHaveLength(1);
        }),
      {
        deleted: [failed(1), failed(3, { queue: "other" }), failed(4, { ordering_key: "b" })],
        unchanged: [
          failed(2),
          job(5, DEBOUNCED),
          journalEntry(6, { name: "sync", ordering_key: "a" }),
          step(9, { children: { ids: "{6}", keys: ["a"] } }),
        ],
      },
    ));
});

test.each<[string, () => Promise<unknown>]>([
  ["deleteJob", () => admin.deleteJob(db, 1)],
  ["eraseTenant", () => admin.eraseTenant(db, "acme")],
])(
  "%s keeps a job that starts between the statement's snapshot and its lock",
  async (_, action) => {
    await insert(job(1, FAILED, { tags: { tenant: "acme" } }));
    await rows(`
    create function wait() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(1); return null; end';
    create trigger wait before delete on queue_jobs execute function wait();
    create trigger wait before delete on queue_journal execute function wait()`);
    onTestFinished(async () => void (await rows("drop function wait cascade")));
    await changeMeanwhile(
      "update queue_jobs set status = 'running', outcome = null, finished_at = null, lease_until = '2070-01-01Z'",
      action,
    );
    expect(await rows("select status from queue_jobs")).toEqual([{ status: "running" }]);
  },
);
