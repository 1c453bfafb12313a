import { cancelledJob, createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import type { Retention } from "drizzle-queue/worker";
import { afterAll, afterEach, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";
import { insertJobsSql } from "../fixture.js";
import { dump, tablesContaining } from "./dump.js";

const payload = z.string();
const idempotencyKey = (text: string): string => text.replace("secret ", "");
const queue = createQueue({
  jobs: {
    work: defineJob({ payload, idempotencyKey, result: payload, output: payload }),
    hourly: defineJob({ payload, idempotencyKey, keepKey: { hours: 1 } }),
    open: defineJob({ payload, idempotencyKey, keepKey: "while open" }),
    parent: defineJob({ payload, result: payload }),
    ordered: defineJob({ payload, orderingKey: () => "key", holdKeyWhenFailed: true }),
    undoable: defineJob({ payload, whenCancelled: "undo" }),
    undo: defineJob({ payload: cancelledJob(payload) }),
  },
  context: { schema: z.string().optional(), tenant: (tenant) => tenant },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

function finish({ payload: text }: { payload: string }): void {
  if (text.endsWith("failed")) throw new FailJob(text);
}

const drain = (
  only: (keyof typeof queue.jobs)[],
  done: "keep" | "journal" | 0 = "keep",
  retention: Retention = {},
) =>
  createDrain({
    queue,
    db,
    only,
    maxDuration: { minutes: 1 },
    retention: { ...retention, done },
    instrumentation: fixture.spy.listener,
    handlers: {
      async work({ payload: text, step, output, log }) {
        await step("read", () => text);
        output.write(text);
        log.info(text);
        finish({ payload: text });
        return text;
      },
      parent: ({ payload: text, step }) =>
        text === "keyless" ? step.job("ordered", text).then(() => text) : step.job("work", text),
      hourly: finish,
      open: finish,
      ordered: finish,
      undoable: finish,
      undo: () => {},
    },
  }).now();

const OUTCOMES = ["done", "failed", "cancelled"] as const;

/** Runs one job for each outcome. */
async function finishJobs(name: "work" | "hourly" | "open") {
  const items = OUTCOMES.map((outcome) => ({ name, payload: `secret ${outcome}` }));
  const enqueue = () => db.transaction((tx) => queue.enqueueMany(tx, items));
  const ids = (await enqueue()).map(({ id }) => id);
  await admin.cancelMany(db, ids.slice(2));
  await drain([name]);
  return { ids, enqueue };
}

test("deletes done, failed and cancelled jobs with their data, and keeps their keys", async () => {
  await queue.enqueueNow(db, "work", "bystander");
  const { ids, enqueue } = await finishJobs("work");
  const bystander = (await dump(fixture)).filter((line) => line.includes("bystander"));
  expect(await tablesContaining(fixture, "secret")).toEqual([
    "jobs",
    "output",
    "processed_keys",
    "steps",
  ]);
  for (const id of ids) {
    expect(await admin.deleteJob(db, id)).toBe("deleted");
    expect(await admin.deleteJob(db, id)).toBe("missing");
  }
  expect(await tablesContaining(fixture, "secret")).toEqual([]);
  expect(await dump(fixture)).toEqual(expect.arrayContaining(bystander));
  const duplicates = await enqueue();
  expect(duplicates).toMatchObject(
    OUTCOMES.map((status, n) => ({ id: ids[n], created: false, status })),
  );
  for (const status of OUTCOMES)
    expect(await queue.enqueueNow(db, "work", `secret ${status}`)).toMatchObject({ status });
  await expect(queue.enqueueNow(db, "work", "failed")).rejects.toMatchObject({
    code: "IDEMPOTENCY_CONFLICT",
  });
  expect(
    await Promise.allSettled(duplicates.map((job) => queue.waitForJob(db, job))),
  ).toMatchObject([
    { reason: { code: "JOB_DELETED" } },
    { value: { status: "failed", error: null } },
    { value: { status: "cancelled" } },
  ]);
});

const created = (jobs: readonly { created: boolean }[]) => jobs.map((job) => job.created);

test.each([
  [{}, 29, [false, false, false]],
  [{}, 31, [false, true, true]],
  [{ failed: { days: 1 } }, 2, [false, true, false]],
  [{ failed: "keep" }, 31, [false, false, true]],
] as const)(
  "a key ends when retention would have removed its job: %j after %i days",
  async (retention, days, expected) => {
    const { ids, enqueue } = await finishJobs("work");
    await fixture.rows(`update queue_jobs set finished_at = now() - interval '${days} days'`);
    for (const id of ids) await admin.deleteJob(db, id);
    await drain(["work"], "keep", retention);
    expect(created(await enqueue())).toEqual(expected);
  },
);

test("the columns alone record the deletion", async () => {
  const { ids, enqueue } = await finishJobs("work");
  for (const id of ids) await admin.deleteJob(db, id);
  await fixture.rows("update queue_processed_keys set result = null");
  const duplicates = await enqueue();
  expect(duplicates.map(({ status }) => status)).toEqual(OUTCOMES);
  expect(
    await Promise.allSettled(duplicates.map((job) => queue.waitForJob(db, job))),
  ).toMatchObject([
    { reason: { code: "JOB_DELETED" } },
    { value: { status: "failed" } },
    { value: { status: "cancelled" } },
  ]);
});

test.each([
  ["work", "exists"],
  ["work", "was deleted"],
  ["hourly", "exists"],
  ["hourly", "was deleted"],
] as const)("freeKey frees the key of a %s job that %s", async (name, state) => {
  const { ids, enqueue } = await finishJobs(name);
  if (state === "was deleted") for (const id of ids) await admin.deleteJob(db, id);
  for (const idempotencyKey of OUTCOMES)
    for (const answer of ["deleted", "missing"])
      expect(
        await admin.deleteJob(db, { name, idempotencyKey, tenant: null }, { freeKey: true }),
      ).toBe(answer);
  expect(await tablesContaining(fixture, "secret")).toEqual([]);
  expect(created(await enqueue())).toEqual([true, true, true]);
  await drain([name]);
  expect(await fixture.rows("select from queue_jobs where started_at is not null")).toHaveLength(3);
  expect((await enqueue()).map(({ status }) => status)).toEqual(["done", "failed", "done"]);
});

test("freeKey frees nothing if the job is kept, and must be a boolean", async () => {
  const { id } = await queue.enqueueNow(db, "work", "a");
  expect(await admin.deleteJob(db, id, { freeKey: true })).toBe("unfinished");
  for (const options of [{ freeKey: "no" }, { freekey: true }])
    await expect(admin.deleteJob(db, id, options as never)).rejects.toMatchObject({
      code: "INVALID_OPTION",
    });
});

test("a job that got past the key of a deleted cancelled job runs", async () => {
  const first = await queue.enqueueNow(db, "work", "a");
  await admin.cancel(db, first.id);
  await admin.deleteJob(db, first.id);
  // A transaction with an older snapshot sees neither the first job nor its key.
  const [job] = await fixture.rows(
    `insert into queue_jobs (queue, name, payload, idempotency_key) values ('default', 'work', '"a"', 'a') returning id::int`,
  );
  await drain(["work"], 0);
  expect(await queue.waitForJob(db, await queue.enqueueNow(db, "work", "a"))).toMatchObject({
    id: job?.["id"],
    result: "a",
  });
});

test("a step that reuses a deleted job's key gets no result", async () => {
  for (const id of (await finishJobs("work")).ids) await admin.deleteJob(db, id);
  for (const outcome of OUTCOMES) await queue.enqueueNow(db, "parent", `secret ${outcome}`);
  await drain(["parent"]);
  expect(await fixture.rows("select status, last_error from queue_jobs order by id")).toEqual(
    [/no longer stored/, /failed/, /cancelled/].map((error) => ({
      status: "failed",
      last_error: expect.stringMatching(error),
    })),
  );
});

test.each(["hourly", "open"] as const)(
  "a key stays taken only as keepKey says: %s",
  async (name) => {
    const { ids, enqueue } = await finishJobs(name);
    for (const id of ids) expect(await admin.deleteJob(db, id)).toBe("deleted");
    expect(await enqueue()).toMatchObject(ids.map(() => ({ created: name === "open" })));
    await drain([name]);
    await fixture.rows(
      "update queue_processed_keys set processed_at = processed_at - interval '1h', expires_at = expires_at - interval '1h'",
    );
    expect(await enqueue()).toMatchObject(ids.map(() => ({ created: true })));
  },
);

test.each(["keep", "journal", 0] as const)(
  "finds a job by id, tenant or key with done: %s",
  async (done) => {
    const enqueue = (key: string) =>
      queue.enqueueNow(db, "work", `secret ${key}`, { context: "a" });
    const [first, { id }] = [await enqueue("1"), await enqueue("2"), await enqueue("3")];
    await drain(["work"], done);
    const key = { name: "work", idempotencyKey: 3 } as const;
    for (const tenant of ["b", null, "a"])
      for (const job of [
        { id, tenant },
        { ...key, tenant },
      ])
        expect(await admin.deleteJob(db, job)).toBe(tenant === "a" ? "deleted" : "missing");
    expect(await admin.deleteJob(db, first.id)).toBe("deleted");
    expect(await tablesContaining(fixture, "secret")).toEqual([]);
    expect(await fixture.rows("select from queue_journal")).toEqual([]);
    expect(await enqueue("2")).toMatchObject({ id, created: false });
  },
);

test.each(["queued", "running"] as const)("keeps a %s job", async (status) => {
  const [job] = await fixture.rows(insertJobsSql(status), [1]);
  expect(await admin.deleteJob(db, job?.["id"])).toBe("unfinished");
  expect(await fixture.job(job?.["id"])).toMatchObject({ status });
});

test("keeps a child until its parent has read it, even if the parent found it by key", async () => {
  const shared = await queue.enqueueNow(db, "work", "shared");
  await queue.enqueueNow(db, "parent", "shared");
  const parent = await queue.enqueueNow(db, "parent", "keyless");
  await drain(["parent"]);
  const children = [shared.id, ...(await admin.listOpenChildren(db, [parent.id]))];
  const deleteChildren = () => Promise.all(children.map((id) => admin.deleteJob(db, id)));
  await drain(["work", "ordered"]);
  expect(await deleteChildren()).toEqual(["awaited", "awaited"]);
  await drain(["parent"]);
  expect(await deleteChildren()).toEqual(["deleted", "deleted"]);
  expect(await fixture.rows("select result from queue_jobs order by id")).toEqual([
    { result: "shared" },
    { result: "keyless" },
  ]);
});

test("the children of a deleted parent still run", async () => {
  const { id } = await queue.enqueueNow(db, "parent", "child");
  await drain(["parent"]);
  await admin.cancel(db, id);
  expect(await admin.deleteJob(db, id)).toBe("deleted");
  await drain(["work"]);
  expect(await fixture.job(id + 1)).toMatchObject({ status: "done" });
  expect(await admin.deleteJob(db, id + 1)).toBe("deleted");
});

test("keeps a failed job while it blocks its ordering key", async () => {
  const { id } = await queue.enqueueNow(db, "ordered", "failed");
  await drain(["ordered"]);
  expect(await admin.deleteJob(db, id)).toBe("blocks_key");
  await admin.skip(db, id);
  expect(await admin.deleteJob(db, id)).toBe("deleted");
});

test("keeps a cancelled job until its follow-up is enqueued", async () => {
  const { id } = await queue.enqueueNow(db, "undoable", "a", { delay: { hours: 1 } });
  await drain(["undoable"]);
  await admin.cancel(db, id);
  expect(await admin.deleteJob(db, id)).toBe("follow_up_pending");
  await drain(["undoable"]);
  expect(await admin.deleteJob(db, id)).toBe("deleted");
  expect(await fixture.rows("select name from queue_jobs")).toEqual([{ name: "undo" }]);
});

test("of a concurrent delete and requeue, only the first takes effect", async () => {
  const { id } = await queue.enqueueNow(db, "work", "failed");
  await drain(["work"]);
  await db.transaction(async (tx) => {
    await admin.requeue(tx, id);
    const before = await dump(fixture);
    expect(await admin.deleteJob(db, id)).toBe("busy");
    expect(await dump(fixture)).toEqual(before);
  });
  await admin.cancel(db, id);
  await db.transaction(async (tx) => {
    expect(await admin.deleteJob(tx, id)).toBe("deleted");
    expect(await admin.requeue(db, id)).toBe("busy");
    expect(await queue.enqueueNow(db, "work", "failed")).toMatchObject({ id, created: false });
  });
  expect(await admin.requeue(db, id)).toBe("missing");
});

test.each([true, false])(
  "a rollback undoes deleteJob and eraseTenant (awaited: %s)",
  async (isAwaited) => {
    const { id } = await queue.enqueueNow(db, "work", "a", { context: "a" });
    await admin.cancel(db, id);
    const before = await dump(fixture);
    for (const method of ["deleteJob", "eraseTenant"]) {
      let call: Promise<unknown> | undefined;
      const transaction = db.transaction(async (tx) => {
        call = method === "deleteJob" ? admin.deleteJob(tx, id) : admin.eraseTenant(tx, "a");
        if (isAwaited) await call;
        tx.rollback();
      });
      await expect(transaction).rejects.toThrow("Rollback");
      await call;
      expect(await dump(fixture)).toEqual(before);
    }
  },
);
