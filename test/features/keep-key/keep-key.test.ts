import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob, defineJobs, FailJob, failedJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createScheduler } from "drizzle-queue/scheduler";
import { createTestSteps, drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type Retention } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";

// These tests simulate the passing of time by backdating when jobs finished.

const payload = z.object({ user: z.string(), does: z.string().optional() });
const idempotencyKey = ({ user }: { user: string }) => user;
const sync = { payload, result: z.number(), idempotencyKey };
const queue = createQueue({
  jobs: defineJobs({
    sync: defineJob({ ...sync, keepKey: "while open" }),
    timed: defineJob({ ...sync, keepKey: { minutes: 5 } }),
    parent: defineJob({ payload, result: z.array(z.number()) }),
    broken: defineJob({ payload, whenFailed: "alert" }),
    alert: defineJob({
      payload: failedJob(payload),
      idempotencyKey: () => "all",
      keepKey: "while open",
    }),
  }),
});
const admin = createAdmin({ queue });

let fixture: Fixture;
let keys: (string | null)[] = [];
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(async () => {
  await fixture.clear();
  keys = [];
});
afterAll(() => fixture.close());

const handlers = defineHandlers(queue, {
  sync({ job, payload: { does }, commit }) {
    keys.push(job.idempotencyKey);
    if (does === "fail") throw new FailJob("No.");
    return does === "commit" ? commit(() => job.id) : job.id;
  },
  timed: ({ job }) => job.id,
  async parent({ payload: { user, does }, step }) {
    const name = does as "sync";
    const first = await step.job(name, { user }, { as: "first" });
    const second = await step.job(name, { user }, { as: "second" });
    if (does === "timed") await step.sleep("pause", { minutes: 6 });
    return [first, second, await step.job(name, { user }, { as: "third" })];
  },
  broken() {
    throw new FailJob("No.");
  },
  alert: ({ job }) => void keys.push(job.idempotencyKey),
});

const enqueue = (does?: string, name = "sync") =>
  queue.enqueueNow(fixture.db, name as "sync", { user: "ada", does });
const drain = () => drainJobs({ queue, db: fixture.db, handlers, runsScheduled: true });

async function start(retention: Retention) {
  const instrumentation = fixture.spy.listener;
  const options = {
    queue,
    db: fixture.db,
    handlers,
    instrumentation,
    pollInterval: { milliseconds: 20 },
  };
  const worker = createWorker({ ...options, retention });
  await worker.start();
  return { [Symbol.asyncDispose]: async () => void (await worker.stop()) };
}

const waitForDeletion = ({ id }: { readonly id: number }) =>
  waitUntil("the row is gone", async () => (await fixture.job(id)) === undefined);

const passMinutes = (minutes: number) =>
  fixture.rows(`update queue_jobs set finished_at = finished_at - interval '${minutes} minutes';
    update queue_processed_keys set processed_at = processed_at - interval '${minutes} minutes'`);

test("returns the unfinished job with the same key, even if the payload differs", async () => {
  const first = await enqueue();
  expect(await enqueue("other")).toMatchObject({ id: first.id, created: false, status: "queued" });
});

test.for(["return", "commit", "fail", "cancel"])(
  "an idempotency key can be reused once its job has finished (by: %s)",
  async (does) => {
    const first = await enqueue(does);
    if (does === "cancel") await admin.cancel(fixture.db, first.id);
    await drain();
    const second = await enqueue("commit");
    expect(second.created).toBe(true);
    await drain();
    expect(await fixture.job(second.id)).toMatchObject({ status: "done", result: second.id });
    expect(new Set(keys).size).toBe(does === "cancel" ? 1 : 2);
    expect(keys.at(-1)).toMatch(new RegExp(`^ada-${second.id}-\\d+$`));
    expect((await admin.getJob(fixture.db, first.id))?.idempotencyKey).toBe("ada");
    const found = await admin.findJob(fixture.db, { name: "sync", idempotencyKey: "ada" });
    expect(found?.id).toBe(second.id);
  },
);

describe("a handler that enqueues its own key", () => {
  const OWN_KEY_ERROR = {
    code: "IDEMPOTENCY_CONFLICT",
    message: expect.stringContaining("step.restart"),
  };
  const next = { user: "ada", does: "next" };

  test("rejects the running job's own idempotency key only until that job commits", async () => {
    const results: unknown[] = [];
    const record = (enqueued: Promise<{ created: boolean }>) =>
      enqueued.then(
        ({ created }) => results.push(created),
        (error: unknown) => results.push(error),
      );
    const chain = defineHandlers(queue, {
      ...handlers,
      async sync({ payload: { does }, commit }) {
        if (does !== "first") return 0;
        await record(queue.enqueueNow(fixture.db, "sync", next));
        await commit(async (tx) => {
          const both = [{ user: "bob" }, next].map(
            (payload) => ({ name: "sync", payload }) as const,
          );
          await expect(queue.enqueueMany(tx, both)).rejects.toMatchObject(OWN_KEY_ERROR);
          await record(queue.enqueue(tx, "sync", next));
          await record(queue.enqueue(tx, "sync", { user: "bob" }));
          await record(queue.enqueue(tx, "timed", next));
          return 0;
        });
        return record(queue.enqueueNow(fixture.db, "sync", next));
      },
    });
    await enqueue("first");
    await drainJobs({ queue, db: fixture.db, handlers: chain });
    expect(results).toMatchObject([OWN_KEY_ERROR, OWN_KEY_ERROR, true, true, true]);
  });

  test("enqueueInBatch rejects the running job's idempotency key", async () => {
    const db = Object.assign(Object.create(fixture.db) as typeof fixture.db, {
      batch: async () => [],
    });
    const end = await runHandler({
      queue,
      name: "sync",
      payload: { user: "ada" },
      handlers: { sync: async () => (await queue.enqueueInBatch(db, "sync", next)).rows.length },
    });
    expect(end).toMatchObject({ kind: "retry", error: OWN_KEY_ERROR });
  });

  test("runHandler rejects an enqueue with the running job's idempotency key", async () => {
    const end = await runHandler({
      queue,
      db: fixture.db,
      name: "sync",
      payload: { user: "ada" },
      handlers: {
        sync: ({ commit }) => commit(async (tx) => (await queue.enqueue(tx, "sync", next)).id),
      },
    });
    expect(end).toMatchObject({ kind: "retry", error: OWN_KEY_ERROR });
  });

  test("step.restart reruns the job under the same key", async () => {
    const rounds: unknown[] = [];
    const chain = defineHandlers(queue, {
      ...handlers,
      sync({ payload: { does }, step }) {
        rounds.push(does);
        return does === "first" ? step.restart(next) : 0;
      },
    });
    await enqueue("first");
    await drainJobs({ queue, db: fixture.db, handlers: chain });
    expect(rounds).toEqual(["first", "next"]);
    expect((await enqueue()).created).toBe(true);
  });
});

test("after keepKey is added to a job definition, the key of a previously completed job can be reused", async () => {
  const before = createQueue({ jobs: defineJobs({ sync: defineJob(sync) }) });
  await before.enqueueNow(fixture.db, "sync", { user: "ada" });
  await drain();
  await enqueue();
  await drain();
  expect(keys).toEqual(["ada", expect.stringMatching(/^ada-/)]);
});

test.for(["keep", 0] as const)(
  "a keepKey duration starts when the job finishes (retention.done: %s)",
  async (done) => {
    const first = await enqueue(undefined, "timed");
    await fixture.rows("update queue_jobs set created_at = created_at - interval '1 hour'");
    expect((await enqueue(undefined, "timed")).created).toBe(false);
    await using _ = await start({ done });
    await fixture.spy.next("job.done");
    await passMinutes(4);
    expect(await enqueue("other", "timed")).toMatchObject({ id: first.id, status: "done" });
    await passMinutes(1);
    const second = await enqueue(undefined, "timed");
    expect(second.created).toBe(true);
    expect(await queue.waitForJob(fixture.db, second)).toMatchObject({ result: second.id });
  },
);

test("two deleted jobs that used the same idempotency key each keep their own result", async () => {
  await using _ = await start({ done: "journal" });
  const first = await enqueue();
  await waitForDeletion(first);
  const second = await enqueue("commit");
  await waitForDeletion(second);
  for (const job of [first, second])
    expect(await queue.waitForJob(fixture.db, job)).toMatchObject({
      status: "done",
      result: job.id,
    });
  const { entries } = await admin.listJournal(fixture.db, { name: "sync", idempotencyKey: "ada" });
  expect(entries).toHaveLength(2);
  const expiring = "select from queue_processed_keys where expires_at < now() + interval '2 days'";
  expect(await fixture.rows(expiring)).toHaveLength(2);
});

describe("concurrent enqueues", () => {
  test.for([false, true])(
    "concurrent enqueues create one job (previous job deleted: %s)",
    async (isPruned) => {
      await enqueue();
      await drain();
      if (isPruned) await fixture.rows("delete from queue_jobs");
      const jobs = await Promise.all(
        Array.from({ length: 8 }, () =>
          fixture.db.transaction((tx) => queue.enqueue(tx, "sync", { user: "ada" })),
        ),
      );
      expect(jobs.filter(({ created }) => created)).toHaveLength(1);
      expect(new Set(jobs.map(({ id }) => id)).size).toBe(1);
      await drain();
      expect(keys).toHaveLength(2);
    },
  );

  test("enqueueMany calls with keys in opposite orders do not deadlock", async () => {
    const items = Array.from({ length: 50 }, (_, nth) => ({
      name: "sync" as const,
      payload: { user: `user ${nth % 40}`, does: `${nth}` },
    }));
    const enqueueAll = (all: typeof items) =>
      fixture.db.transaction((tx) => queue.enqueueMany(tx, all));
    const first = await enqueueAll(items);
    await admin.cancelMany(
      fixture.db,
      first.map(({ id }) => id),
    );
    const both = await Promise.all([enqueueAll(items), enqueueAll(items.toReversed())]);
    expect(both.flat().filter(({ created }) => created)).toHaveLength(40);
  });

  test("an enqueue on a stale snapshot gets a serialization error instead of a duplicate job", async () => {
    await admin.cancel(fixture.db, (await enqueue()).id);
    const late = fixture.db.transaction(
      async (tx) => {
        await tx.execute("select 1");
        await enqueue();
        await queue.enqueue(tx, "sync", { user: "ada" });
      },
      { isolationLevel: "repeatable read" },
    );
    await expect(late).rejects.toMatchObject({ cause: { code: "40001" } });
  });
});

test("runs a job enqueued under REPEATABLE READ if a job with the same key finished after the snapshot", async () => {
  await using _ = await start({ done: 0 });
  const late = await fixture.db.transaction(
    async (tx) => {
      await tx.execute("select 1");
      await waitForDeletion(await enqueue());
      return queue.enqueue(tx, "sync", { user: "ada" });
    },
    { isolationLevel: "repeatable read" },
  );
  expect(await queue.waitForJob(fixture.db, late)).toMatchObject({ result: late.id });
});

test("a failed job can be requeued only until a newer job with its idempotency key commits", async () => {
  const first = await enqueue("fail");
  await drain();
  const [isOpen, mayEnd] = [createGate(), createGate()];
  const rolledBack = fixture.db.transaction(async (tx) => {
    await queue.enqueue(tx, "sync", { user: "ada" });
    isOpen.open();
    await mayEnd.opened;
    tx.rollback();
  });
  await isOpen.opened;
  expect(await admin.requeue(fixture.db, first.id)).toBe("busy");
  mayEnd.open();
  await expect(rolledBack).rejects.toThrow("Rollback");
  expect(await admin.requeue(fixture.db, first.id)).toBe("requeued");
  await drain();
  const second = await enqueue("fail");
  await drain();
  expect(await admin.requeueMany(fixture.db, [first.id, second.id])).toMatchObject([
    { answer: "outdated" },
    { answer: "requeued" },
  ]);
  expect(await admin.explainJob(fixture.db, first.id)).toContainEqual({
    reason: "replaced",
    text: expect.stringContaining("A newer job has taken its idempotency key"),
  });
});

test.for([
  ["sync", 3],
  ["timed", 2],
] as const)(
  "step.job returns the same child job only while its idempotency key is reserved (%s: %i children)",
  async ([does, count]) => {
    const input = { user: "ada", does };
    const { id } = await queue.enqueueNow(fixture.db, "parent", input);
    await drain();
    expect(new Set((await fixture.job(id))?.result as number[]).size).toBe(count);
    const steps = createTestSteps(queue);
    const run = () => runHandler({ queue, handlers, name: "parent", payload: input, steps });
    for (let runs = 0; runs < 5 && (await run()).kind !== "done"; runs += 1)
      if (steps.waits[0]?.kind === "sleep") steps.pass({ minutes: 6 });
      else steps.endJob(does, 0);
    expect(steps.jobs).toHaveLength(count);
  },
);

test("a whenFailed job can reuse the idempotency key of a finished whenFailed job", async () => {
  for (const user of ["ada", "ben"]) {
    await queue.enqueueNow(fixture.db, "broken", { user });
    await drain();
  }
  expect(new Set(keys).size).toBe(2);
});

test("enqueueInBatch and the SQL function also reuse the key of a finished job", async () => {
  await fixture.rows(enqueueFunctionSql(queue.tables, 1_000));
  const db = Object.assign(drizzle(fixture.pool), { batch: () => undefined });
  const bySql = (does: string) =>
    fixture.rows("select queue_enqueue_unique('sync', $1, idempotency_key => 'ada')", [
      { user: "ada", does },
    ]);
  const inBatch = (does: string) => queue.enqueueInBatch(db, "sync", { user: "ada", does });
  for (const enqueueVia of [bySql, inBatch, bySql]) {
    await enqueueVia("one");
    await enqueueVia("other");
    await drain();
  }
  expect(new Set(keys).size).toBe(3);
  expect(keys).toHaveLength(3);
});

describe("with a key given at the call", () => {
  const app = createQueue({
    jobs: defineJobs({
      mail: defineJob({ payload: z.string(), keepKey: "while open" }),
      timed: defineJob({ payload: z.string(), keepKey: { minutes: 5 } }),
      parent: defineJob({ payload: z.void() }),
    }),
  });
  const options = { idempotencyKey: "team" };
  async function runAll(): Promise<string[]> {
    const sent: string[] = [];
    await drainJobs({
      queue: app,
      db: fixture.db,
      handlers: {
        mail: ({ payload: text }) => void sent.push(text),
        timed: ({ payload: text }) => void sent.push(text),
        async parent({ step }) {
          for (const as of ["first", "second"]) await step.job("mail", as, { ...options, as });
        },
      },
    });
    return sent;
  }
  const methods: Record<string, (text: string) => Promise<unknown>> = {
    enqueue: (text) => fixture.db.transaction((tx) => app.enqueue(tx, "mail", text, options)),
    enqueueNow: (text) => app.enqueueNow(fixture.db, "mail", text, options),
    enqueueMany: (text) =>
      fixture.db.transaction((tx) =>
        app.enqueueMany(tx, [
          { name: "mail", payload: text, options },
          { name: "mail", payload: "duplicate", options },
        ]),
      ),
    enqueueInBatch(text) {
      const db = Object.assign(drizzle(fixture.pool), { batch: () => undefined });
      return app.enqueueInBatch(db, "mail", text, options);
    },
  };

  test.for(Object.entries(methods))("%s deduplicates until the job is done", async ([, add]) => {
    for (const text of ["first", "second"]) {
      await add(text);
      await add("duplicate");
      expect(await runAll()).toEqual([text]);
    }
  });

  test("step.job reuses the key of a finished child", async () => {
    await app.enqueueNow(fixture.db, "parent", undefined);
    expect(await runAll()).toEqual(["first", "second"]);
  });

  test("a duration keeps the key after the job is done", async () => {
    const add = () => app.enqueueNow(fixture.db, "timed", "text", options);
    await add();
    await runAll();
    expect(await add()).toMatchObject({ created: false, status: "done" });
    await passMinutes(6);
    expect(await add()).toMatchObject({ created: true });
  });

  test("jobs without a key all run", async () => {
    await app.enqueueNow(fixture.db, "mail", "text");
    await app.enqueueNow(fixture.db, "mail", "text");
    expect(await runAll()).toEqual(["text", "text"]);
  });
});

test("a schedule accepts a job with a constant idempotency key if it has keepKey", () => {
  const schedules = { each: { job: "sync", cron: "* * * * *", payload: { user: "ada" } } } as const;
  expect(() => createScheduler({ queue, db: fixture.db, schedules })).not.toThrow();
});

test("rejects an unknown string or a number as keepKey", () => {
  // @ts-expect-error
  expect(() => defineJob({ ...sync, keepKey: "while queued" })).toThrow(
    '"while open", "always" or a',
  );
  // @ts-expect-error
  expect(() => defineJob({ ...sync, keepKey: 300_000 })).toThrow('"while open", "always" or a');
});

test.for([
  [{ idempotencyKey, keepKey: { minutes: -1 } }, "minutes"],
  [{ idempotencyKey, keepKey: "while open", on: "changed" }, "messages would be lost"],
  [
    { idempotencyKey, orderingKey: idempotencyKey, holdKeyWhenFailed: true, keepKey: "while open" },
    "without holdKeyWhenFailed",
  ],
] as const)("rejects the invalid options %j", ([options, text]) => {
  expect(() => defineJob({ payload, ...options } as never)).toThrow(text);
});
