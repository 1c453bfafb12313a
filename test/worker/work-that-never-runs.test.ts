import { format } from "node:util";
import { createQueue, defineJob, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import {
  afterAll,
  afterEach,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { z } from "zod";
import { runInProcess } from "../cli/in-process.js";
import { openFixture } from "../support/fixture.js";

const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterEach(() => void vi.restoreAllMocks());
afterAll(() => fixture.close());

const payload = z.string();
const idempotencyKey = (user: string): string => user;
const plain = createQueue({ jobs: { digest: defineJob({ payload }) } });
const app = { queue: plain, db, handlers: { digest() {} } };

describe("an enqueue that meets a finished job's key", () => {
  const createTrials = (options: object = { on: "started" }) =>
    createQueue({
      jobs: { expire: defineJob({ payload, idempotencyKey, ...options }) },
      messages: { started: payload },
      instrumentation: fixture.spy.listener,
    });
  type Trials = ReturnType<typeof createTrials>;
  const calls = {
    enqueueNow: (queue: Trials) => queue.enqueueNow(db, "expire", "ada"),
    enqueueMany: (queue: Trials) =>
      db.transaction((tx) => queue.enqueueMany(tx, [{ name: "expire", payload: "ada" }])),
    send: (queue: Trials) => db.transaction((tx) => queue.send(tx, "started", "ada", "ada")),
  };
  const admin = createAdmin({ queue: plain });
  const endings = {
    queued: async () => {},
    done: (queue: Trials) => drainJobs({ queue, db, handlers: { expire() {} } }),
    failed: (queue: Trials) =>
      drainJobs({ queue, db, handlers: { expire: () => Promise.reject(new FailJob("No.")) } }),
    cancelled: (_: Trials, id: number) => admin.cancel(db, id),
    deleted: (_: Trials, id: number) => admin.cancel(db, id).then(() => admin.deleteJob(db, id)),
  };

  test.each([
    ["enqueueNow", "cancelled", 1, undefined],
    ["enqueueMany", "cancelled", 1, undefined],
    ["send", "cancelled", 1, undefined],
    ["enqueueNow", "failed", 1, undefined],
    ["enqueueNow", "deleted", 1, undefined],
    ["enqueueNow", "queued", 0, undefined],
    ["enqueueNow", "done", 0, undefined],
    ["enqueueNow", "cancelled", 0, { keepKey: { days: 1 } }],
  ] as const)("%s after a %s job warns %i times", async (call, ending, count, options) => {
    const queue = createTrials(options);
    await endings[ending](queue, (await calls.enqueueNow(queue)).id);
    for (const _ of [1, 2]) await calls[call](queue);
    expect(fixture.spy.all("enqueue.ignored")).toHaveLength(count);
  });

  test.each([
    [{ instrumentation: [] }, []],
    [{}, [expect.stringMatching(/enqueue.ignored lapse #\d+ .*reschedule/)]],
  ])("logs to the console only without instrumentation: %j", async (options, lines) => {
    const warn = vi.spyOn(console, "warn").mockImplementation(() => {});
    const queue = createQueue({
      jobs: { lapse: defineJob({ payload, idempotencyKey }) },
      ...options,
    });
    await admin.cancel(db, (await queue.enqueueNow(db, "lapse", "ada")).id);
    await queue.enqueueNow(db, "lapse", "ada");
    const logged = warn.mock.calls.map((args) => format(...args));
    expect(logged.filter((line) => line.includes("enqueue.ignored"))).toEqual(lines);
  });

  test("requeue and reschedule move the cancelled job, as advised", async () => {
    const { id } = await calls.enqueueNow(createTrials());
    await admin.cancel(db, id);
    const runAt = new Date("2100-01-01");
    await db.transaction(async (tx) => {
      await admin.requeue(tx, id);
      await admin.reschedule(tx, id, { runAt });
    });
    expect(await fixture.job(id)).toMatchObject({ status: "queued", availableMs: Number(runAt) });
  });
});

test("doctor reports an overdue user schedule", async () => {
  await db.transaction((tx) => plain.schedule(tx, "digest", "ada", { key: "ada", cron: "@daily" }));
  await fixture.rows(
    "update queue_user_schedules set next_due_at = next_due_at - interval '2 days', last_due_at = last_due_at - interval '2 days'",
  );
  const { output } = await runInProcess(["doctor"], fixture.url);
  expect(output.replaceAll(/\s+/g, " ")).toMatch(
    /user schedule of "digest" was due.*Run a worker or drain/,
  );
});

test.each([
  ["refuses to run without the unique indexes, and names each", true],
  ["leaves other missing indexes to doctor", false],
])("a starting worker %s", async (_, isUnique) => {
  const indexes = await fixture.rows<{ name: string; sql: string }>(
    `select indexrelid::regclass::text as name, pg_get_indexdef(indexrelid) as sql from pg_index
    where indrelid::regclass::text like 'queue%' and indisunique = $1 and not indisprimary`,
    [isUnique],
  );
  const names = indexes.map(({ name }) => name).sort();
  await fixture.pool.query(`drop index ${names.join()}`);
  onTestFinished(
    async () => void (await fixture.pool.query(indexes.map(({ sql }) => sql).join(";"))),
  );
  await using worker = createWorker(app);
  const error = await worker.start().catch((thrown: Error) => thrown);
  const reported = error?.message.match(/queue_\w+/g) ?? [];
  expect([...reported].sort()).toEqual(isUnique ? names : []);
});
