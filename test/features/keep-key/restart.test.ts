import { sql } from "drizzle-orm";
import { createQueue, defineJob, FailJob, failedJob, type TxOf } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker, defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { narrowGrantsSql } from "../../compatibility/narrow-grants.js";
import { createGate, type Fixture, forEveryJob, openFixture } from "../../support/fixture.js";
import { NEVER_MS } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

type Tx = TxOf<Fixture["db"]>;

const payload = z.string();
const open = { payload, idempotencyKey: (user: string) => user, keepKey: "while open" } as const;
const queue = createQueue({
  jobs: {
    sync: defineJob(open),
    lined: defineJob({ ...open, idempotencyKey: () => "one", orderingKey: (line) => line }),
    timed: defineJob({ ...open, keepKey: { minutes: 5 } }),
    ordered: defineJob({ payload, orderingKey: () => "all" }),
    index: defineJob({
      payload,
      debounce: { key: () => "all", delay: { hours: 1 }, maxDelay: { hours: 2 } },
    }),
    parent: defineJob({ payload }),
    broken: defineJob({ payload, whenFailed: "alert" }),
    alert: defineJob({ ...open, payload: failedJob(payload), idempotencyKey: () => "all" }),
  },
});
const renamed = createQueue({ jobs: { pull: defineJob({ ...open, earlierNames: ["sync"] }) } });
const admin = createAdmin({ queue });
const handlers = defineHandlers(queue, {
  ...forEveryJob(queue, () => {}),
  parent: async ({ payload, step }) => void (await step.job("sync", payload)),
  broken: () => Promise.reject(new FailJob("No.")),
});

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  await fixture.rows(enqueueFunctionSql(queue.tables, 1_000));
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const enqueue = (user = "ada") => queue.enqueueNow(fixture.db, "sync", user);
const drain = () => drainJobs({ queue, db: fixture.db, handlers });
const setRunning = (id: number) =>
  fixture.rows(`update queue_jobs set status = 'running', attempts = 1, lease_version = 1,
    started_at = now(), lease_until = now() + interval '1 hour' where id = ${id}`);
const expireLeases = () =>
  fixture.rows("update queue_jobs set lease_until = now() where status = 'running'");

async function cancelWhileRunning(job: Promise<{ readonly id: number }>): Promise<number> {
  const { id } = await job;
  await setRunning(id);
  expect(await admin.cancel(fixture.db, id)).toBe("requested");
  return id;
}

/** The jobs of one name, oldest first. */
const states = async (name = "sync") =>
  (
    await fixture.rows<{ state: string }>(
      "select case when blockers = 1 and status = 'queued' then 'blocked' else status end as state from queue_jobs where name = $1 order by id",
      [name],
    )
  ).map(({ state }) => state);

const beside = (name: "ordered" | "index" | "timed") => (tx: Tx, user: string) =>
  queue.enqueueMany(tx, [
    { name, payload: "other" },
    { name: "sync", payload: user },
  ]);

const WAYS = Object.entries<(tx: Tx, user: string) => PromiseLike<unknown>>({
  enqueue: (tx, user) => queue.enqueue(tx, "sync", user),
  "enqueue after a rename": (tx, user) => renamed.enqueue(tx, "pull", user),
  enqueueInBatch: (tx, user) =>
    queue.enqueueInBatch(Object.assign(tx, { batch: () => undefined }), "sync", user),
  "the SQL function": (tx, user) =>
    tx.execute(
      sql`select queue_enqueue_unique('sync', to_jsonb(${user}::text), idempotency_key => ${user})`,
    ),
  "a batch with an ordered job": beside("ordered"),
  "a batch with a debounced job": beside("index"),
  "a batch with a duration": beside("timed"),
});

test.for(["queued", "running"])(
  "a cancel that waits for the restart of a %s job cancels the new one",
  async (state) => {
    const key = { name: "sync", idempotencyKey: "ada" } as const;
    const { id } = await enqueue();
    if (state === "running") await setRunning(id);
    const { waiting } = await fixture.db.transaction(async (tx) => {
      await admin.cancel(tx, key);
      await queue.enqueue(tx, "sync", "ada");
      const query = vi.spyOn(fixture.pool, "query");
      const cancelling = admin.cancel(fixture.db, key);
      await waitUntil("the key is looked up", () => query.mock.calls.length > 1);
      query.mockRestore();
      return { waiting: cancelling };
    });
    expect(await waiting).toBe("cancelled");
    expect((await states()).at(-1)).toBe("cancelled");
  },
);

describe.for(WAYS)("%s", ([, way]) => {
  const add = (user = "ada") => fixture.db.transaction(async (tx) => way(tx, user));

  test("adds one job, which waits for the cancelled one, even with the longest key", async () => {
    const user = "a".repeat(512);
    await cancelWhileRunning(enqueue(user));
    await add(user);
    await add(user);
    expect(await states()).toEqual(["running", "blocked"]);
    await expireLeases();
    await drain();
    expect(await states()).toEqual(["cancelled", "done"]);
  });

  test("still waits for the first job after a second cancel", async () => {
    await cancelWhileRunning(enqueue());
    await add();
    await admin.cancel(fixture.db, { name: "sync", idempotencyKey: "ada" });
    await add();
    expect(await states()).toEqual(["running", "cancelled", "blocked"]);
  });

  test("gives no ordering key to the jobs of other keys, or once the cancelled job has ended", async () => {
    await cancelWhileRunning(enqueue());
    await setRunning((await enqueue("bob")).id);
    await add("bob");
    await add("eve");
    await expireLeases();
    await admin.cancel(fixture.db, { name: "sync", idempotencyKey: "ada" });
    await add();
    expect(await states()).toEqual(["cancelled", "running", "queued", "queued"]);
    const keyed = "select from queue_jobs where name = 'sync' and ordering_key is not null";
    expect(await fixture.rows(keyed)).toEqual([]);
  });

  test("refuses to start beside a cancelled job of another queue", async () => {
    await cancelWhileRunning(queue.enqueueNow(fixture.db, "sync", "ada", { queue: "other" }));
    const error = await add().catch((error: Error) => error.cause ?? error);
    expect(String(error)).toContain("their queues or ordering keys differ");
    expect(await fixture.rows("select idempotency_key as key from queue_jobs")).toEqual([
      { key: "ada" },
    ]);
  });
});

test("concurrent restarts all succeed, and leave one new job", async () => {
  await cancelWhileRunning(enqueue());
  const restart = () =>
    fixture.db.transaction(async (tx) => {
      await admin.cancel(tx, { name: "sync", idempotencyKey: "ada" });
      await queue.enqueue(tx, "sync", "ada");
    });
  await Promise.all([restart(), restart(), enqueue(), restart(), enqueue()]);
  expect((await states()).filter((state) => state !== "cancelled")).toEqual(["running", "blocked"]);
});

test("a job with its own ordering key waits by that key, and cannot wait by another", async () => {
  const add = (line: string) => queue.enqueueNow(fixture.db, "lined", line);
  await cancelWhileRunning(add("a"));
  await expect(add("b")).rejects.toMatchObject({ code: "IDEMPOTENCY_CONFLICT" });
  const { id } = await add("a");
  expect(await states("lined")).toEqual(["running", "blocked"]);
  expect(await admin.getJob(fixture.db, id)).toMatchObject({ orderingKey: "a" });
});

test("with a duration, the enqueue returns the cancelled job, even beside a restart", async () => {
  const id = await cancelWhileRunning(queue.enqueueNow(fixture.db, "timed", "other"));
  const [found] = await fixture.db.transaction((tx) => beside("timed")(tx, "ada"));
  expect(found).toMatchObject({ id, created: false });
});

test.for([
  ["a child", "parent", "sync", () => enqueue()],
  ["a follow-up", "broken", "alert", () => failAndFind()],
] as const)("%s waits for the cancelled job of its key", async ([, starter, name, addFirst]) => {
  await cancelWhileRunning(addFirst());
  await queue.enqueueNow(fixture.db, starter, "ada");
  const worker = createWorker({ queue, db: fixture.db, handlers });
  await worker.start();
  await waitUntil("the second job exists", async () => (await states(name)).length === 2);
  await worker.stop();
  expect(await states(name)).toEqual(["running", "blocked"]);
  await expireLeases();
  await drain();
  expect(await states(name)).toEqual(["cancelled", "done"]);
});

/** Returns a follow-up that has yet to run. */
async function failAndFind(): Promise<{ readonly id: number }> {
  await queue.enqueueNow(fixture.db, "broken", "ada");
  await drainJobs({ queue, db: fixture.db, handlers, only: ["broken"] });
  const job = await admin.findJob(fixture.db, { name: "alert", idempotencyKey: "all" });
  return { id: Number(job?.id) };
}

test("a restart takes the key of a job that ends while the enqueue waits for its lock", async () => {
  const id = await cancelWhileRunning(enqueue());
  let added: Promise<unknown> | undefined;
  await fixture.db.transaction(async (tx) => {
    await tx.execute(`select from queue_jobs where id = ${id} for update`);
    added = fixture.db.transaction((other) => beside("ordered")(other, "ada"));
    const waiting =
      "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'";
    await waitUntil("the enqueue waits", async () => (await fixture.rows(waiting)).length > 0);
    await tx.execute(`update queue_jobs set status = 'cancelled', outcome = 'cancelled',
      lease_until = null, finished_at = clock_timestamp() where id = ${id}`);
  });
  expect(await added).toMatchObject([{ created: true }, { created: true }]);
  await drain();
  expect(await states()).toEqual(["cancelled", "done"]);
});

test("a restart leaves another tenant's job of the same key alone", async () => {
  const context = { schema: z.string(), tenant: (tenant: string) => tenant };
  const app = createQueue({ jobs: { sync: defineJob(open) }, context });
  const add = (tenant: string) => app.enqueueNow(fixture.db, "sync", "ada", { context: tenant });
  await cancelWhileRunning(add("a"));
  await add("b");
  const { id } = await add("a");
  expect(await states()).toEqual(["running", "queued", "blocked"]);
  const staff = createAdmin({ queue: app });
  expect(await staff.cancel(fixture.db, { id, tenant: "b" })).toBe("missing");
  expect(await staff.cancel(fixture.db, { id, tenant: "a" })).toBe("cancelled");
});

test("a narrow role is told the grants that a restart needs, at its first enqueue", async () => {
  await cancelWhileRunning(enqueue());
  const addAs = (user: string, grants: string) =>
    fixture.db.transaction(async (tx) => {
      await tx.execute(`${grants} set local role pg_monitor`);
      return queue.enqueue(tx, "sync", user);
    });
  const grants = narrowGrantsSql("pg_monitor", "enqueue", "keepKey");
  await expect(addAs("bob", grants)).rejects.toThrow(
    "grant select (cancel_requested_at), update (ordering_key) on",
  );
  const added = await addAs("ada", grants + narrowGrantsSql("pg_monitor", "restart"));
  expect(added).toMatchObject({ created: true });
});

test("the admin explains the wait, finds and updates the new job, and does not requeue the old one", async () => {
  const { db } = fixture;
  const old = await cancelWhileRunning(enqueue());
  const { id } = await enqueue();
  expect(await admin.findJob(db, { name: "sync", idempotencyKey: "ada" })).toMatchObject({
    id,
    orderingKey: "ada (restart of sync)",
  });
  expect(await admin.getJob(db, old)).toMatchObject({ idempotencyKey: "ada" });
  expect(JSON.stringify(await admin.explainJob(db, id))).toMatch(new RegExp(`job ${old}\\b`, "i"));
  expect(await admin.updateJob(db, id, { payload: "ada" })).toBe("updated");
  await expireLeases();
  await drain();
  expect(await admin.requeue(db, old)).not.toBe("requeued");
});

test.for(["returns", "commits"])(
  "a job that %s despite the cancel keeps its result, and the new job follows it",
  async (does) => {
    const { db, spy } = fixture;
    const app = createQueue({ jobs: { sync: defineJob({ ...open, result: z.number() }) } });
    const [started, mayEnd] = [createGate(), createGate()];
    const old = await app.enqueueNow(db, "sync", "ada");
    const worker = createWorker({
      queue: app,
      db,
      instrumentation: spy.listener,
      retention: { done: 0 },
      pollInterval: { milliseconds: NEVER_MS },
      handlers: {
        async sync({ job, commit }) {
          started.open();
          await mayEnd.opened;
          return does === "commits" ? commit(() => job.id) : job.id;
        },
      },
    });
    await worker.start();
    await started.opened;
    // Unlike `cancel`, this does not notify the worker.
    await fixture.rows("update queue_jobs set cancel_requested_at = now()");
    const next = await app.enqueueNow(db, "sync", "ada");
    mayEnd.open();
    await spy.next("job.done", ({ jobId }) => jobId === next.id);
    await worker.stop();
    await fixture.rows("delete from queue_jobs");
    for (const job of [old, next])
      expect(await app.waitForJob(db, job)).toMatchObject({ result: job.id });
  },
);

describe.for(["a worker", "a drain"])("in %s", (runner) => {
  test.for(["sync", "pull"])(
    "the new %s job starts when the old handler has returned",
    async (name) => {
      const { db, spy } = fixture;
      const app = (name === "sync" ? queue : renamed) as typeof queue;
      const [started, aborted, mayReturn] = [createGate(), createGate(), createGate()];
      const log: string[] = [];
      const { id } = await enqueue();
      const handler: typeof handlers.sync = async ({ job, signal }) => {
        if (job.id !== id) return void log.push("new");
        signal.addEventListener("abort", aborted.open);
        started.open();
        await mayReturn.opened;
        log.push("old");
      };
      const options = {
        queue: app,
        db,
        handlers: forEveryJob(app, handler as () => void),
        instrumentation: spy.listener,
      };
      const worker = createWorker({ ...options, pollInterval: { milliseconds: NEVER_MS } });
      const running =
        runner === "a worker"
          ? worker.start()
          : createDrain({ ...options, maxDuration: { minutes: 5 } }).now();
      await started.opened;
      const next = await db.transaction(async (tx) => {
        await admin.cancel(tx, id);
        return queue.enqueue(tx, "sync", "ada");
      });
      await aborted.opened;
      // A later job's outcome shows that the worker would have written the old job's by now.
      await enqueue("bob");
      if (runner === "a worker") await spy.next("job.done");
      expect((await states()).slice(0, 2)).toEqual(["running", "blocked"]);
      mayReturn.open();
      await spy.next("job.done", ({ jobId }) => jobId === next.id);
      await running;
      await worker.stop();
      expect(log.lastIndexOf("new")).toBeGreaterThan(log.indexOf("old"));
      expect(await states()).toMatchObject({ 0: "cancelled", 1: "done" });
    },
  );
});
