import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import type { QueryConfig } from "pg";
import { afterAll, afterEach, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ tenant: z.string(), order: z.int().optional() });
type Payload = z.output<typeof payload>;
const tagged = { payload, tags: ({ tenant, order }: Payload) => ({ tenant, order }) };
const debounce = { delay: { minutes: 1 }, maxDelay: { minutes: 1 } };

const queue = createQueue({
  jobs: {
    mail: defineJob({ ...tagged, earlierNames: ["letter"], backoff: { minutes: 1 } }),
    book: defineJob({ ...tagged, orderingKey: () => "books", holdKeyWhenFailed: true }),
    index: defineJob({ ...tagged, orderingKey: () => "index", debounce }),
    sync: defineJob({ ...tagged, queue: "sync", limitKey: ({ tenant }) => tenant }),
    charge: defineJob({ ...tagged, whenFailed: "alert" }),
    alert: defineJob({ payload: failedJob(payload), tags: () => ({ tenant: "x".repeat(513) }) }),
    plain: defineJob({ payload }),
  },
  limits: { sync: { perKey: { running: 1 } } },
});
const admin = createAdmin({ queue });
const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const ACME = { tags: { tenant: "acme" } };
type Name = Exclude<keyof typeof queue.jobs, "alert">;

const addJob = async (name: Name, tenant = "acme", order?: number): Promise<number> =>
  (await queue.enqueueNow(db, name as "mail", { tenant, order })).id;
const finishJob = (id: number, outcome: string) =>
  fixture.rows(
    "update queue_jobs set status = $2, outcome = $2, finished_at = now() where id = $1",
    [id, outcome],
  );
const jobIds = (jobs: readonly { readonly id: number }[]) => jobs.map(({ id }) => id);
const readTags = async (id: number) => (await admin.getJob(db, id))?.tags;

test("finds and counts the jobs that match all given tags, in any state, newest first", async () => {
  const [done, failed, queued] = [
    await addJob("mail", "acme", 7),
    await addJob("book"),
    await addJob("sync"),
  ];
  await Promise.all([
    addJob("mail", "beta", 7),
    addJob("plain"),
    finishJob(done, "done"),
    finishJob(failed, "failed"),
  ]);
  await fixture.rows("update queue_jobs set name = 'letter' where id = $1", [done]);
  const find = async (filter: object, page = {}) =>
    jobIds(await admin.findJobs(db, { ...ACME, ...filter }, page));

  expect(await find({})).toEqual([queued, failed, done]);
  expect(await find({}, { limit: 1, afterId: queued })).toEqual([failed]);
  expect(await find({ status: ["done", "queued"] })).toEqual([queued, done]);
  expect(await find({ name: "mail" })).toEqual([done]);
  expect(await find({ queue: "sync" })).toEqual([queued]);
  const [group] = (await admin.listFailures(db)).groups;
  expect(await find({ error: group?.error })).toEqual([failed]);
  for (const order of [7, "7"])
    expect(await find({ tags: { tenant: "acme", order } })).toEqual([done]);
  expect(await readTags(done)).toEqual({ tenant: "acme", order: "7" });
  expect(await admin.listJobIds(db, ACME)).toEqual([done, failed, queued]);
  expect(await admin.countTaggedJobs(db, ACME)).toEqual({
    queued: 1,
    running: 0,
    done: 1,
    failed: 1,
    cancelled: 0,
  });
});

test("a tag search excludes a job whose tag differs but has the same hash", async () => {
  const [own, other] = [await addJob("mail"), await addJob("mail", "beta")];
  await fixture.rows(
    "update queue_jobs set tag_hashes = (select tag_hashes from queue_jobs where id = $1) where id = $2",
    [own, other],
  );
  expect(await admin.listJobIds(db, ACME)).toEqual([own]);
});

test.for(["a'b\"c\\", "a=b,{c}", "%_", "ü😀\n", "$1 {jobs} --"])(
  "treats the tag value %j as literal text",
  async (tenant) => {
    const [{ id } = { id: 0 }] = await db.transaction((tx) =>
      queue.enqueueMany(
        tx,
        [tenant, "other"].map((each) => ({ name: "mail", payload: { tenant: each } })),
      ),
    );
    expect(await admin.findJobs(db, { tags: { tenant } })).toMatchObject([
      { id, tags: { tenant } },
    ]);
  },
);

test("cancelMany and requeueMany affect only the tagged jobs, within the caller's transaction", async () => {
  const [waiting, blocking, failed] = [
    await addJob("mail"),
    await addJob("book"),
    await addJob("mail"),
  ];
  const other = await addJob("mail", "beta");
  await Promise.all([finishJob(blocking, "failed"), finishJob(failed, "failed")]);
  const cancelled = [waiting, blocking].map((id) => ({ id, answer: "cancelled" }));

  const rolledBack = db.transaction(async (tx) => {
    expect(await admin.cancelMany(tx, ACME)).toEqual(cancelled);
    tx.rollback();
  });
  await expect(rolledBack).rejects.toThrow("Rollback");
  expect(await db.transaction((tx) => admin.cancelMany(tx, ACME))).toEqual(cancelled);
  expect(await fixture.job(other)).toMatchObject({ status: "queued" });
  expect(await admin.requeueMany(db, ACME)).toEqual([{ id: failed, answer: "requeued" }]);
  expect(jobIds(await admin.requeueMany(db, { ...ACME, status: "cancelled" }))).toEqual([
    waiting,
    blocking,
  ]);
});

test("cancelMany by tag also cancels a job that a matching job enqueues during the call", async () => {
  const first = await addJob("mail");
  let successor = 0;
  const client = await fixture.pool.connect();
  onTestFinished(() => client.release(true));
  const promiseClient: { query(config: QueryConfig, values?: unknown[]): Promise<unknown> } =
    client;
  vi.spyOn(promiseClient, "query").mockImplementationOnce(async (...search) => {
    const found = await promiseClient.query(...search);
    await finishJob(first, "done");
    successor = await addJob("mail");
    return found;
  });
  expect(await admin.cancelMany(drizzle(client), ACME)).toEqual([
    { id: first, answer: "ended" },
    { id: successor, answer: "cancelled" },
  ]);
});

test.for([
  undefined,
  null,
  {},
  [],
  "acme",
  new Map([["tenant", "acme"]]),
  { tenant: undefined },
  { tenant: null },
  { tenant: "" },
  { tenant: Number.NaN },
  { tenant: ["acme"] },
  { tenant: "acme", order: undefined },
])("rejects the tag filter %o instead of matching any jobs", async (tags) => {
  const id = await addJob("mail");
  const { findJobs, countTaggedJobs, listJobIds, listJournal, listJobs, countJobs } = admin;
  const { cancelMany, requeueMany, runNowMany, skipMany } = admin;
  const calls: ((tx: typeof db, filter: never) => Promise<unknown>)[] = [
    findJobs,
    countTaggedJobs,
    listJobIds,
    listJournal,
    listJobs,
    countJobs,
  ];
  for (const call of [...calls, cancelMany, requeueMany, runNowMany, skipMany])
    await expect(call(db, { tags } as never)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining("tags"),
    });
  expect(await fixture.job(id)).toMatchObject({ status: "queued" });
});

const buildTags = (count: number) =>
  Object.fromEntries(Array.from({ length: count }, (_, nth) => [`tag${nth}`, "ü".repeat(256)]));

test("enqueue accepts up to 16 tags and rejects invalid tags", async () => {
  const enqueue = (tags: () => unknown) =>
    createQueue({ jobs: { note: defineJob({ payload, tags: tags as () => null }) } }).enqueueNow(
      db,
      "note",
      {
        tenant: "acme",
      },
    );
  expect(await readTags((await enqueue(() => buildTags(16))).id)).toEqual(buildTags(16));
  for (const none of [null, { a: null, b: undefined, c: "" }])
    expect(await readTags((await enqueue(() => none)).id)).toEqual({});
  for (const [tags, text] of [
    [() => buildTags(17), "tags must be at most 16, got 17"],
    [() => ({ a: "x".repeat(513) }), "tags.a must be 1 to 512 bytes"],
    [() => ({ a: "\0" }), "cannot be stored"],
    [() => ({ a: true }), "tags.a must be a string"],
    [() => ({ "a=b": 1 }), 'must not contain "="'],
    [() => ["acme"], "an object such as"],
    [() => undefined, "an object such as"],
    [async () => ({ a: 1 }), "async"],
  ] as const)
    await expect(enqueue(tags)).rejects.toMatchObject({
      code: "INVALID_OPTION",
      message: expect.stringContaining(text),
    });
  expect(() => defineJob({ payload, tags: { a: 1 } as never })).toThrow("tags must be a function");
});

test("a debounced enqueue recomputes the tags from the new payload", async () => {
  const id = await addJob("index", "acme", 7);
  expect(await addJob("index", "beta")).toBe(id);
  expect(await admin.findJobs(db, { tags: { order: 7 } })).toEqual([]);
  expect(await admin.listJobIds(db, { tags: { tenant: "beta" } })).toEqual([id]);
});

test("step.restart recomputes the tags from the new payload", async () => {
  const id = await addJob("mail", "acme", 1);
  const mail = ({
    payload: { order },
    step,
  }: {
    payload: Payload;
    step: { restart(next: Payload): Promise<never> };
  }) => (order === 1 ? step.restart({ tenant: "acme", order: 2 }) : undefined);
  await drainJobs({ queue, db, only: ["mail"], handlers: { mail } });
  expect(await admin.findJobs(db, { tags: { order: 1 } })).toEqual([]);
  expect(await admin.findJobs(db, { tags: { order: 2 } })).toMatchObject([{ id, status: "done" }]);
});

test("runHandler rejects the same tags as enqueue", async () => {
  const handlers = { mail: () => undefined };
  const run = runHandler({ queue, handlers, name: "mail", payload: { tenant: "x".repeat(513) } });
  await expect(run).rejects.toThrow("tags.tenant must be 1 to 512 bytes");
});

test("a failed job's whenFailed job is still enqueued if its tags are invalid", async () => {
  await addJob("charge");
  const charge = () => Promise.reject(new FailJob("No money."));
  await using worker = createWorker({
    queue,
    db,
    only: ["charge"],
    handlers: { charge },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  await fixture.spy.next("job.failed");
  expect((await admin.listJobs(db, { status: "queued" })).jobs).toMatchObject([{ name: "alert" }]);
});

test("findJobs reports what each queued job waits for", async () => {
  const waitReasons = async () =>
    (await admin.findJobs(db, ACME)).map(({ waitsFor }) => waitsFor).toReversed();
  const [retried] = [
    await addJob("mail"),
    await addJob("sync"),
    await addJob("sync"),
    await addJob("index"),
  ];
  await addJob("book", "beta");
  await addJob("book");
  await addJob("charge");
  const gate = createGate();
  await using worker = createWorker({
    queue,
    db,
    only: ["mail", "sync"],
    handlers: { mail: () => Promise.reject(new Error("Later.")), sync: () => gate.opened },
    instrumentation: fixture.spy.listener,
  });
  await worker.start();
  try {
    await waitUntil("one job waits for a retry and one is running", async () => {
      const { running } = await admin.countTaggedJobs(db, { ...ACME, name: "sync" });
      return running === 1 && (await admin.getJob(db, retried))?.waitsFor === "retry";
    });
    expect(await waitReasons()).toEqual(["retry", null, "limit", "time", "order", "worker"]);
    await admin.pauseQueue(db, "default");
    expect((await waitReasons()).at(-1)).toBe("pause");
  } finally {
    gate.open();
  }
});

test("listJournal finds finished jobs by tag, whether or not their rows have been deleted", async () => {
  const [first, , second] = [
    await addJob("mail"),
    await addJob("mail", "beta"),
    await addJob("mail"),
  ];
  const [failed] = [await addJob("book"), await addJob("book")];
  await finishJob(failed, "failed");
  await using worker = createWorker({
    queue,
    db,
    only: ["mail"],
    handlers: { mail: () => undefined },
    retention: { done: "journal" },
  });
  await worker.start();
  await waitUntil(
    "all jobs have moved to the journal",
    async () => (await fixture.rows("select from queue_journal")).length === 3,
  );
  const page = await admin.listJournal(db, { ...ACME, limit: 2 });
  expect(page.entries).toMatchObject([{ id: failed }, { id: second, ...ACME }]);
  expect(await admin.listJournal(db, { ...ACME, after: page.next })).toMatchObject({
    entries: [{ id: first }],
    next: null,
  });
  expect(jobIds((await admin.listJournal(db, { ...ACME, name: "mail" })).entries)).toEqual([
    second,
    first,
  ]);
});

test("the SQL function queue_tag() stores tags as enqueue does, skipping unchanged ones", async () => {
  await fixture.pool.query(enqueueFunctionSql(queue.tables, 1_000));
  const tag = (tags: string) =>
    sql`select queue_tag(queue_enqueue('mail', '{}', idempotency_key => 'k'), ${tags}::text::jsonb)::int as id`;
  const TAGS = '{"tenant": "acme", "order": 7, "none": null}';
  const own = await addJob("mail", "acme", 7);
  const { rows } = await db.execute(tag(TAGS));
  const id = rows[0]?.["id"];
  expect(await admin.listJobIds(db, { tags: { tenant: "acme", order: 7 } })).toEqual([own, id]);
  await db.transaction(async (tx) => {
    await tx.execute(tag(TAGS));
    expect(await admin.cancel(db, Number(id))).toBe("cancelled");
  });
  for (const wrong of [
    "[]",
    '{"a=b": 1}',
    JSON.stringify(buildTags(17)),
    `{"a": "${"x".repeat(513)}"}`,
  ])
    await expect(db.execute(tag(wrong))).rejects.toMatchObject({ cause: { code: "22023" } });
});
