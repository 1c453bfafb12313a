import { createQueue, defineJob, defineJobs, FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { queueJournal } from "drizzle-queue/schema";
import { createWorker, defineHandlers, type Retention } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { expiredJobs } from "../../../src/engine/prune/sql.js";
import { CHILDREN_TO_PRUNE } from "../../../src/features/steps/sql/children.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

const payload = z.object({ line: z.string().optional() });
const orderingKey = ({ line }: z.output<typeof payload>) => line ?? null;
const job = defineJob({ payload, orderingKey, backoff: { seconds: 0 } });
const measured = defineJob({ payload, orderingKey, result: z.number() });
const queue = createQueue({
  jobs: defineJobs({
    plain: job,
    measured,
    committed: job,
    batched: job,
    batchCommitted: job,
    retried: job,
    failing: job,
    parent: job,
  }),
});
const admin = createAdmin({ queue });

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows("create table reports (job_id bigint references queue_jobs (id))");
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const workerOptions = (retention: Retention) => ({
  queue,
  db: fixture.db,
  retention: { done: "journal" as const, ...retention },
  instrumentation: fixture.spy.listener,
  handlers: defineHandlers(queue, fixture.db, {
    plain: () => undefined,
    measured: () => 3,
    committed: ({ commit }) => commit(async () => undefined),
    batched: { batch: { max: 10 }, run: () => undefined },
    batchCommitted: { batch: { max: 10 }, run: ({ commit }) => commit(async () => undefined) },
    retried: ({ job: { attempt } }) => {
      if (attempt === 1) throw new Error("not yet");
    },
    failing: () => {
      throw new FailJob("no");
    },
    parent: async ({ step }) => void (await step.job("measured", {})),
  }),
});

/**
 * Runs a worker until `count` jobs have finished and at most `maxRemaining` job rows remain.
 * Returns the worker's id.
 */
async function runWorker(count: number, maxRemaining: number): Promise<string> {
  await using worker = createWorker({ ...workerOptions({}), pollInterval: { milliseconds: 50 } });
  await worker.start();
  await waitUntil(
    "all jobs have finished",
    () => fixture.spy.all("job.done").length + fixture.spy.all("job.failed").length === count,
  );
  await waitUntil(
    "the jobs have moved to the journal",
    async () => (await remainingJobs()).length <= maxRemaining,
  );
  return worker.id;
}

/** A drain prunes once before it ends. */
const drain = (retention: Retention = {}) =>
  createDrain({ ...workerOptions(retention), maxDuration: { seconds: 25 } }).now();
const entries = () => fixture.db.select().from(queueJournal).orderBy(queueJournal.id);
const remainingJobs = () => fixture.rows("select name, status from queue_jobs order by id");

test("moves a done job to the journal, for every kind of handler", async () => {
  const names = ["plain", "measured", "committed", "batched", "batchCommitted", "retried"] as const;
  const items = names.flatMap((name) => [
    { name, payload: {}, options: {} },
    { name, payload: { line: name }, options: {} },
    { name, payload: { line: name }, options: { idempotencyKey: "it's" } },
  ]);
  const jobs = await fixture.db.transaction((tx) => queue.enqueueMany(tx, items));
  const worker = await runWorker(items.length, 0);
  const found = await entries();
  expect(found).toMatchObject(
    items.map(({ name, options, payload: { line } }, index) => ({
      id: jobs[index]?.id,
      name,
      queue: "default",
      idempotencyKey: options.idempotencyKey ?? null,
      orderingKey: line ?? null,
      outcome: "done",
      attempts: name === "retried" ? 2 : 1,
      worker,
    })),
  );
  expect(
    await fixture.rows(
      "select from queue_journal where created_at < started_at and started_at < finished_at",
    ),
  ).toHaveLength(items.length);
  expect(await remainingJobs()).toEqual([]);
  expect(
    await fixture.rows("select result from queue_processed_keys where name = 'measured'"),
  ).toEqual([{ result: 3 }]);
  expect((await admin.listJournal(fixture.db)).entries.toSorted((a, b) => a.id - b.id)).toEqual(
    found.map((entry) => ({
      ...entry,
      reusedId: undefined,
      tags: undefined,
      tagHashes: undefined,
    })),
  );
});

test("listJournal returns the same entries before and after pruning moves finished jobs to the journal", async () => {
  await queue.enqueueNow(fixture.db, "failing", {});
  await admin.cancel(fixture.db, (await queue.enqueueNow(fixture.db, "plain", {})).id);
  const referenced = await queue.enqueueNow(fixture.db, "plain", {});
  await fixture.rows("insert into reports values ($1)", [referenced.id]);
  const worker = await runWorker(2, 3);
  expect(await entries()).toEqual([]);
  await fixture.rows(
    "delete from reports; update queue_jobs set finished_at = finished_at - interval '31 days'",
  );
  const listed = await admin.listJournal(fixture.db);
  await drain();
  expect(await remainingJobs()).toEqual([]);
  expect(await entries()).toMatchObject([
    { outcome: "failed", attempts: 1, worker },
    { outcome: "cancelled", attempts: 0, startedAt: null, worker: null },
    { outcome: "done", attempts: 1, worker },
  ]);
  expect(await admin.listJournal(fixture.db)).toEqual(listed);
});

test("moves a finished child job to the journal once its result is stored in the parent's step", async () => {
  await queue.enqueueNow(fixture.db, "parent", {});
  const worker = await runWorker(2, 1);
  // Prune directly, because the worker's next pruning round is a minute away.
  const ids = fixture.spy.all("job.done").map(({ jobId }) => jobId);
  await expiredJobs(
    queue.tables,
    FEATURE_SQL,
    { outcome: "done", olderThanMs: 0, keepsJournal: true },
    CHILDREN_TO_PRUNE,
  ).remove(drizzleExecutor(fixture.db), ids);
  expect(await remainingJobs()).toEqual([]);
  expect(await entries()).toMatchObject([
    { name: "parent", worker },
    { name: "measured", worker },
  ]);
});

const addEntry = (id: number, daysOld: number) =>
  fixture.rows(
    `insert into queue_journal (id, queue, name, outcome, attempts, created_at, finished_at)
     values ($1, 'default', 'old', 'done', 1, now(), now() - $2::int * interval '1 day')`,
    [id, daysOld],
  );

test.each<[Retention, number[]]>([
  [{}, [1, 89]],
  [{ journal: { days: 2 } }, [1]],
  [{ journal: "keep" }, [1, 89, 91]],
  [{ done: 0 }, [1, 89, 91]],
])("with retention %j, pruning keeps the journal entries aged %j days", async (retention, kept) => {
  for (const days of [1, 89, 91]) await addEntry(days, days);
  await drain(retention);
  expect((await entries()).map(({ id }) => id)).toEqual(kept);
  expect(fixture.spy.all("journal.pruned")[0]?.count ?? 0).toBe(3 - kept.length);
});

test("completes a job whose id is already in the journal, and keeps the older entry", async () => {
  const { id } = await queue.enqueueNow(fixture.db, "plain", {});
  await addEntry(id, 1);
  expect(await drain()).toMatchObject({ done: 1, failed: 0 });
  expect(await entries()).toMatchObject([
    { reusedId: id, name: "old" },
    { id, name: "plain" },
  ]);
});

test.each<[Retention, string]>([
  [{ done: 0, journal: "keep" }, 'Add done: "journal"'],
  [{ journal: { days: 0 } }, "retention.journal.days must be"],
])("rejects the invalid retention %j", (retention, text) => {
  expect(() => createWorker(workerOptions(retention))).toThrow(text);
});
