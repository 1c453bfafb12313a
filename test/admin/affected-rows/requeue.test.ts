import { describe, expect, test } from "vitest";
import {
  applyRequeues,
  type RequeueAction,
  type StepAction,
} from "../../../src/admin/requeue/sql.js";
import { drizzleExecutor, type Executor } from "../../../src/db/executor.js";
import { statement } from "../../../src/db/statements/statement.js";
import { tryLockOrderingKeySql } from "../../../src/row/heads.js";
import {
  admin,
  CANCELLED,
  DEBOUNCED,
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

const { db, rows, executor, insert, expectRows, whileLocked, changeMeanwhile, afterRollback } =
  await openTables();

/** The actions of one requeue, by job id and step id. The job with the lowest id is the requested one. */
type Plan = readonly [jobs: Record<number, RequeueAction>, steps?: Record<number, StepAction>];
const PARENT_STEP_ID = 8;
const resume = (id: number): Plan => [{ [id]: "resume" }];

async function apply(
  plans: readonly Plan[],
  options: object = {},
  on = executor,
): Promise<string[]> {
  const stored = await rows("select id::text, xmin::text from queue_jobs");
  const versions = new Map(stored.map(({ id, xmin }) => [id, xmin]));
  const changeSets = plans.map(([jobs, steps = {}]) => ({
    id: Number(Object.keys(jobs)[0]),
    jobs: Object.entries(jobs).map(([id, action]) => ({
      id: Number(id),
      action,
      version: versions.get(id),
      parentStepId: action === "resume" ? PARENT_STEP_ID : null,
    })),
    steps: new Map(Object.entries(steps).map(([id, action]) => [Number(id), action])),
    ancestorIds: [],
  }));
  const results = await applyRequeues(on, queue.tables, changeSets, {
    debounced: ["sync"],
    readsJournal: true,
    force: false,
    keepTime: false,
    ...options,
  });
  return [...results.values()];
}

test("requeues only the given job, in the caller's transaction", () =>
  expectRows(() => db.transaction((tx) => admin.requeue(tx, 1)), {
    updated: [job(1, FAILED)],
    unchanged: [job(2, FAILED), step(2)],
  }));

test("changes nothing once that transaction has ended", () =>
  expectRows(() => afterRollback((on) => apply([resume(1)], {}, on)), {
    unchanged: [job(1, FAILED)],
  }));

test("never requeues a job that is done or queued", () =>
  expectRows(() => apply([resume(1), resume(2)]), {
    unchanged: [job(1, DONE), job(2), job(3, FAILED)],
  }));

test("locks no job outside the family", () =>
  expectRows(
    () =>
      db.transaction(async (tx) => {
        await admin.requeue(tx, 1);
        await admin.cancel(db, 2);
      }),
    { updated: [job(1, FAILED), job(2)] },
  ));

test("applies to each job of a family only its own action", async () => {
  const waiting = { available_at: FUTURE, unshifted_at: FUTURE, waits_for: "sleep", parent_id: 9 };
  await expectRows(
    () =>
      apply([
        [{ 1: "resume", 2: "wake", 3: "keep", 4: "replace", 5: "check", 6: "keep" }],
        [{ 1: "resume", 4: "keep" }],
      ]),
    {
      updated: [job(1, FAILED), job(2, waiting), job(3, waiting), job(4)],
      unchanged: [job(5), job(6, DONE), job(7), step(1)],
    },
  );
  expect(
    await rows("select *, parent_id = 9 as has_parent from queue_jobs where id < 5 order by id"),
  ).toMatchObject([
    { status: "queued" },
    { status: "queued", waits_for: null, has_parent: true },
    { available_at: FUTURE, unshifted_at: FUTURE, waits_for: "sleep" },
    { status: "cancelled" },
  ]);
});

test("a job keeps its parent if another requeue only checks it", async () => {
  await insert(job(1, FAILED), job(2, FAILED));
  await apply([resume(2), [{ 1: "resume", 2: "check" }]]);
  expect(await rows("select from queue_jobs where parent_id = $1", [PARENT_STEP_ID])).toHaveLength(
    2,
  );
});

test("deletes only the steps that start over", () => {
  const start = { kind: "start", value: {} };
  return expectRows(() => apply([[{ 1: "from_start" }], [{ 2: "rewind" }, { 1: "delete" }]]), {
    updated: [job(1, FAILED), job(2, FAILED)],
    deleted: [step(1), step(1, start), step(2, start), step(2, { id: 1 })],
    unchanged: [step(2), step(3), step(3, start)],
  });
});

test("if two requeues share a step, deleting outranks restarting, which outranks reopening", async () => {
  const wait = (id: number) => step(1, { id, ended_at: PAST, has_failed: true });
  await expectRows(
    () =>
      apply([
        [{ 1: "resume" }, { 1: "reopen", 2: "reopen", 3: "reopen", 4: "restart" }],
        [{ 2: "resume" }, { 2: "restart", 3: "delete", 4: "delete" }],
      ]),
    {
      updated: [job(1, FAILED), job(2, FAILED), wait(1), wait(2)],
      deleted: [wait(3), wait(4)],
      unchanged: [wait(5)],
    },
  );
  expect(await rows("select has_failed from queue_steps where id < 3 order by id")).toEqual([
    { has_failed: true },
    { has_failed: false },
  ]);
});

test("keepTime keeps a delay unless the job itself has a pending step", async () => {
  const delayed = { ...CANCELLED, available_at: FUTURE };
  await expectRows(() => apply([resume(1), resume(2)], { keepTime: true }), {
    updated: [job(1, delayed), job(2, delayed)],
    unchanged: [step(1, { ended_at: PAST }), step(2)],
  });
  expect(await rows("select id::int from queue_jobs where available_at > now()")).toEqual([
    { id: 1 },
  ]);
});

describe("the first job of the ordering key", () => {
  const KEY = { ordering_key: "b" };
  const LATER = { ...KEY, available_at: FUTURE };
  const failed = job(2, FAILED, KEY);

  test("moves behind the requeued job", () =>
    expectRows(() => apply([resume(2)]), {
      unchanged: [job(3, KEY, { blockers: 1 }), job(4, { ordering_key: "a" })],
      updated: [failed, job(5, LATER)],
    }));

  test.each([
    ["is older", job(1, KEY)],
    ["is running", job(3, KEY, RUNNING)],
    ["awaits a retry", job(3, LATER, { started_at: PAST })],
    ["has another key", job(3, { ordering_key: "c" })],
    ["is in another queue", job(3, KEY, { queue: "other" })],
  ])("stays if it %s", async (_, head) => {
    await expectRows(() => apply([resume(2)]), { updated: [failed], unchanged: [head] });
  });

  test.each([
    ["starts", "started_at = now()"],
    ["is cancelled", "status = 'cancelled', outcome = 'cancelled', finished_at = now()"],
  ])("prevents the requeue if it %s during the statement", async (_, change) => {
    await insert(failed, job(3, LATER));
    const waiting: Executor = {
      ...executor,
      run: ({ text, ...rest }) =>
        executor.run({
          ...rest,
          text: `${text} where (select pg_advisory_xact_lock(1)) is not null`,
        }),
    };
    await changeMeanwhile(`update queue_jobs set ${change} where id = 3`, () =>
      apply([resume(2)], {}, waiting),
    );
    expect(await rows("select from queue_jobs where blockers > 0")).toEqual([]);
  });

  test("stays if it is locked and due", () =>
    expectRows(() => whileLocked([3], () => apply([resume(2)])), {
      updated: [failed],
      unchanged: [job(3, KEY)],
    }));

  test("prevents the requeue if it is locked and not due", () =>
    expectRows(() => whileLocked([3], () => apply([resume(2)])), {
      unchanged: [failed, job(3, LATER), job(4)],
    }));

  test("does not matter for a relative that is not requeued", () =>
    expectRows(() => whileLocked([3], () => apply([[{ 1: "resume", 2: "check" }]])), {
      updated: [job(1, FAILED)],
      unchanged: [failed, job(3, LATER)],
    }));

  test("stays if the requeue is skipped", () =>
    expectRows(
      () =>
        whileLocked([4], () =>
          apply([[{ 1: "resume", 2: "check" }], [{ 2: "resume", 4: "resume" }]]),
        ),
      { updated: [job(1, FAILED)], unchanged: [failed, job(3, KEY), job(4, FAILED)] },
    ));
});

test("a locked ordering key delays only the jobs that hold it or are debounced", async () => {
  const results = await expectRows(
    () =>
      db.transaction(async (tx) => {
        const lock = statement("lock_key", `select ${tryLockOrderingKeySql("'default'", "'a'")}`);
        await drizzleExecutor(tx).run(lock(queue.tables));
        return apply([resume(1), resume(2), resume(3)]);
      }),
    {
      unchanged: [
        job(1, FAILED, DEBOUNCED),
        job(2, FAILED, { ordering_key: "a", holds_key: true }),
      ],
      updated: [job(3, FAILED, { ordering_key: "a" })],
    },
  );
  expect(results).toEqual(["busy", "busy", "requeued"]);
});

describe("a debounced job", () => {
  const failed = (id: number, ...columns: object[]) => job(id, FAILED, DEBOUNCED, ...columns);

  test("is outdated only by a later job of its queue and key", () =>
    expectRows(() => apply([1, 2, 3, 4, 5].map(resume), { force: true }), {
      unchanged: [
        failed(1),
        failed(2, { name: "sync", input_hash: null }),
        failed(3, { ordering_key: "b", superseded_at: PAST }),
        job(6, DONE, DEBOUNCED),
      ],
      updated: [failed(4, { queue: "other" }), failed(5, { ordering_key: "c" })],
    }));

  test("needs an older done job of its name to show that no later job was pruned", () =>
    expectRows(() => apply([2, 3, 4].map(resume)), {
      unchanged: [job(1, DONE, { finished_at: LONG_AGO }), failed(2, { name: "sync" })],
      updated: [failed(3, { ordering_key: "b" }), failed(4, { name: "sync", ordering_key: null })],
    }));

  test("needs none if no later id was ever used", async () => {
    const [next] = await rows(
      "select nextval(pg_get_serial_sequence('queue_jobs', 'id'))::int as id",
    );
    const id = Number(next?.["id"]);
    await expectRows(() => admin.requeue(db, id), { updated: [failed(id)] });
  });

  test("is requeued without locking the keys of others", () =>
    expectRows(
      () =>
        db.transaction(async (tx) => {
          await admin.requeue(tx, 1, { force: true });
          await admin.requeue(db, 2, { force: true });
        }),
      { updated: [failed(1), failed(2, { ordering_key: "b" })] },
    ));
});
