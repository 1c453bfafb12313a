/** Commits above READ COMMITTED. `test/db/drivers/commit-kinds.slow.test.ts` covers the drivers. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { createDrain } from "drizzle-queue/drain";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { createWorker, defineHandlers, type HandlerFor, type StepTry } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { OCCUPIES_SLOT_SQL } from "../../../src/features/limits/queue-row-sql.js";
import { checkServer, readServerInfo } from "../../../src/operator/doctor/check-server.js";
import { createDatabase } from "../../support/database.js";
import { DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";
import { drizzle } from "../../support/matrix/node-postgres-drizzle.js";
import { NEVER_MS, setTiming } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

const fixture = await openFixture();
await fixture.rows("create table accounts as select 0 as balance");
const pool = new pg.Pool({ connectionString: fixture.url, max: 10 });
const db = drizzle({ client: pool });
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("update accounts set balance = 0");
});
afterAll(() => pool.end().then(fixture.close));

const STRICT = { isolationLevel: "serializable" } as const;
const options = { payload: z.void(), output: z.string(), backoff: () => 0 };
const jobs = { work: defineJob(options) };
const queue = createQueue({ jobs });
type Handler = HandlerFor<typeof queue, "work", typeof db>;
type Tx = Pick<typeof db, "execute">;

const shared = () => ({
  db,
  pollInterval: { milliseconds: 50 },
  instrumentation: fixture.spy.listener,
});
const start = (work: Handler, ownQueue = queue, ownDb = db): Promise<void> =>
  createWorker({ ...shared(), db: ownDb, queue: ownQueue, handlers: { work } }).start();
const readBalance = async (tx: Tx = db): Promise<number> =>
  Number((await tx.execute("select balance from accounts")).rows[0]?.["balance"]);
const addOne = (tx: Tx) => tx.execute("update accounts set balance = balance + 1");

async function runJobs(count: number, work: Handler): Promise<void> {
  for (let n = 0; n < count; n += 1) await queue.enqueueNow(db, "work", undefined);
  // With these statistics, the planner prefers to scan the whole table.
  await fixture.rows("analyze queue_jobs");
  await start(work);
  for (let n = 0; n < count; n += 1) await fixture.spy.next("job.done");
}

test("ten jobs that read a balance and write it plus one leave 10", async () => {
  const allRead = createGate();
  let reads = 0;
  await runJobs(10, ({ commit }) =>
    commit(async (tx) => {
      const balance = await readBalance(tx);
      if (++reads === 10) allRead.open();
      await allRead.opened;
      await tx.execute(sql`update accounts set balance = ${balance + 1}`);
    }, STRICT),
  );
  expect(await readBalance()).toBe(10);
  expect((await fixture.spy.next("attempt.errored")).error.code).toBe("40001");
});

test("unrelated commits overlap without conflicts, under the app's planner settings", async () => {
  const turns = Array.from({ length: 5 }, createGate);
  let opened = 0;
  await runJobs(turns.length, async ({ commit }) => {
    let nth = 0;
    await commit(async (tx) => {
      nth = opened++;
      if (opened === turns.length) turns[0]?.open();
      await turns[nth]?.opened;
      expect((await tx.execute("show enable_seqscan")).rows).toEqual([{ enable_seqscan: "on" }]);
    }, STRICT).finally(() => turns[nth + 1]?.open());
  });
  expect(fixture.spy.all("attempt.errored")).toEqual([]);
});

test("a commit whose row moved while it waited for a connection takes no predicate lock on an index", async () => {
  const wrapped = drizzle({ client: pool });
  wrapped.transaction = async (run, config) => {
    await fixture.rows("update queue_jobs set lease_until = lease_until");
    return db.transaction(run, config);
  };
  setTiming({ secondConnectionMs: NEVER_MS });
  const locks =
    "select locktype from pg_locks where mode = 'SIReadLock' and pid = pg_backend_pid() and virtualtransaction in (select virtualxid from pg_locks where pid = pg_backend_pid())";
  let taken: unknown;
  await queue.enqueueNow(db, "work", undefined);
  await start(
    ({ commit }) => commit(async (tx) => void (taken = (await tx.execute(locks)).rows), STRICT),
    queue,
    wrapped,
  );
  await fixture.spy.next("job.done");
  expect(taken).toEqual([{ locktype: "tuple" }]);
});

test("a loop around commit retries conflicts without using an attempt", async () => {
  const allEnqueued = createGate();
  const other = createQueue({ jobs: { other: defineJob({ payload: z.void() }) } });
  let calls = 0;
  await runJobs(5, async ({ job, commit }) => {
    for (;;) {
      try {
        return await commit(async (tx) => {
          const balance = await readBalance(tx);
          await other.enqueue(tx, "other", undefined, { idempotencyKey: `${job.id}` });
          if (++calls === 5) allEnqueued.open();
          await allEnqueued.opened;
          await tx.execute(sql`update accounts set balance = ${balance + 1}`);
        }, STRICT);
      } catch (error) {
        const { code, cause } = Object(error);
        if ((cause?.code ?? code) !== "40001") throw error;
      }
    }
  });
  expect(calls).toBeGreaterThan(5);
  expect(await readBalance()).toBe(5);
  expect(fixture.spy.all("attempt.errored")).toEqual([]);
});

test("a write to the job's row just after the snapshot uses no attempt", async () => {
  const wrapped = drizzle({ client: pool });
  let begun = 0;
  wrapped.transaction = (run, config) =>
    db.transaction(async (tx) => {
      await tx.execute("select 1");
      if (++begun === 1) await fixture.rows("update queue_jobs set lease_until = lease_until");
      return run(tx);
    }, config);
  await queue.enqueueNow(db, "work", undefined);
  await start(({ commit }) => commit(addOne, STRICT), queue, wrapped);
  expect(await fixture.spy.next("job.done")).toMatchObject({ attempt: 1 });
  expect([begun, await readBalance()]).toEqual([2, 1]);
});

const shortLease = { work: defineJob({ ...options, lease: { milliseconds: 1_500 } }) };

/** Keeps the transaction busy until the stored lease has been over for `margin`. */
const outlastLease = (tx: Tx, margin = "0.3 s"): Promise<unknown> =>
  waitUntil("the stored lease is over", async () => {
    await tx.execute("select 1");
    const over = "select from queue_jobs where lease_until < now() - $1::interval";
    return (await fixture.rows(over, [margin])).length > 0;
  });

test("a step outlasts its lease beside progress, output and other steps, and keeps its queue's slot", async () => {
  const limited = createQueue({ jobs: shortLease, limits: { default: { running: 1 } } });
  const { id } = await limited.enqueueNow(db, "work", undefined);
  await limited.enqueueNow(db, "work", undefined);
  const locked = createGate();
  const work: Handler = async ({ job, step, progress }) => {
    if (job.id !== id) return;
    const slow = async (tx: Tx, { output }: StepTry<string>): Promise<void> => {
      locked.open();
      progress({ done: 1 });
      output.write("chunk");
      await outlastLease(tx, "1.3 s");
      await addOne(tx);
    };
    await Promise.all([
      step.commit("slow", slow, STRICT),
      step("plain", () => locked.opened),
      step.commit("default", addOne),
      step.commit("strict", addOne, STRICT),
    ]);
  };
  await Promise.all([start(work, limited), start(work, limited)]);
  expect(await fixture.spy.next("job.done")).toMatchObject({ jobId: id, leaseVersion: 1 });
  expect(await readBalance()).toBe(3);
});

test("a job keeps its slot if its long commit ends just after a claim's snapshot", async () => {
  const { id } = await queue.enqueueNow(db, "work", undefined);
  await queue.enqueueNow(db, "work", undefined);
  await fixture.rows(
    "update queue_jobs set status = 'running', attempts = 1, locked_by = 'w', started_at = now(), lease_until = now() - interval '1 minute'",
  );
  const occupiesSlot = OCCUPIES_SLOT_SQL.replace("{jobs}", "queue_jobs");
  const { rows } = await db.transaction(async (tx) => {
    // A cursor takes its snapshot now, and runs later.
    await tx.execute(
      `declare slots cursor for select id::int from queue_jobs as job where ${occupiesSlot}`,
    );
    await fixture.rows(
      "update queue_jobs set lease_until = now() + interval '1 minute' where id = $1",
      [id],
    );
    return tx.execute("fetch all from slots");
  });
  expect(rows).toEqual([{ id }]);
});

test("the attempt keeps its lease after a long commit has rolled back", async () => {
  await queue.enqueueNow(db, "work", undefined);
  await start(
    async ({ commit }) => {
      await commit((tx) => outlastLease(tx).then(() => tx.rollback()), STRICT).catch(() => {});
      await commit(addOne);
    },
    createQueue({ jobs: shortLease }),
  );
  expect(await fixture.spy.next("job.done")).toMatchObject({ leaseVersion: 1 });
});

test("a cancel request finds the job busy, and does not fail its transaction", async () => {
  const { id } = await queue.enqueueNow(db, "work", undefined);
  const [locked, waiting] = [createGate(), createGate()];
  await start(async ({ step }) => {
    await step.commit(
      "add",
      (tx) =>
        addOne(tx)
          .then(locked.open)
          .then(() => waiting.opened),
      STRICT,
    );
    await step.sleep("rest", { days: 1 });
  });
  await locked.opened;
  const admin = createAdmin({ queue });
  expect(await admin.cancelMany(db, [id])).toMatchObject([{ answer: "busy" }]);
  waiting.open();
  await admin.cancel(db, id);
  await expect.poll(() => fixture.job(id)).toMatchObject({ outcome: "cancelled" });
  expect(await readBalance()).toBe(1);
});

test.for(["repeatable read", "serializable"] as const)(
  "a job that cancelsRunning replaces after its %s snapshot does not commit",
  async (isolationLevel) => {
    const debounce = { key: () => "key", cancelsRunning: true } as const;
    const own = createQueue({ jobs: { work: defineJob({ payload: z.boolean(), debounce }) } });
    const handlers = defineHandlers(own, db, {
      work: ({ payload: isOld, commit }) =>
        commit(async (tx) => {
          await addOne(tx);
          if (isOld) await own.enqueueNow(db, "work", false);
        }),
    });
    const { id } = await own.enqueueNow(db, "work", true);
    await createWorker({ ...shared(), isolationLevel, queue: own, handlers }).start();
    await fixture.spy.next("job.done");
    expect(await fixture.job(id)).toMatchObject({ outcome: "cancelled" });
  },
);

test("drains and the test kit take a default level, which a commit can override", async () => {
  const levels: unknown[] = [];
  const record = async (tx: Tx): Promise<number> =>
    levels.push(
      (await tx.execute("show transaction_isolation")).rows[0]?.["transaction_isolation"],
    );
  const work: Handler = async ({ step, commit }) => {
    await step.commit("default", record);
    await commit(record, { isolationLevel: "read committed" });
  };
  const setup = { queue, db, handlers: { work }, ...STRICT };
  for (const run of [
    () => drainJobs(setup),
    () => createDrain({ ...setup, maxDuration: { seconds: 30 } }).now(),
    () => runHandler({ ...setup, name: "work", payload: undefined }),
  ]) {
    await queue.enqueueNow(db, "work", undefined);
    await run();
    expect(levels.splice(0)).toEqual(["serializable", "read committed"]);
  }
  expect(() => createWorker({ ...setup, isolationLevel: "strict" as never })).toThrow(
    "isolationLevel must be",
  );
});

test.each([
  ["a startup option", { options: "-c default_transaction_isolation=serializable" }],
  [
    "a connect hook",
    {
      onConnect: (client: pg.ClientBase) =>
        client.query("set default_transaction_isolation = serializable"),
    },
  ],
])("a stricter default from %s is refused until the app chooses", async (_, config) => {
  const client = new pg.Pool({ connectionString: fixture.url, ...config });
  onTestFinished(() => client.end());
  const strictDb = drizzle({ client });
  const handlers = defineHandlers(queue, strictDb, { work: ({ commit }) => commit(() => {}) });
  const setup = { queue, db: strictDb, handlers };
  const remedy = expect.stringContaining('isolationLevel: "serializable"');
  const refusal = { code: "INVALID_OPTION", message: remedy };
  await expect(createWorker(setup).start()).rejects.toMatchObject(refusal);
  const attempt = { ...setup, name: "work", payload: undefined } as const;
  expect(await runHandler(attempt)).toMatchObject({ kind: "retry", error: refusal });

  // A drain cannot see a connect hook's setting until it commits.
  await queue.enqueueNow(db, "work", undefined, { maxAttempts: 1 });
  await createDrain({ ...setup, maxDuration: { minutes: 1 } })
    .now()
    .catch(() => undefined);
  expect(await fixture.rows("select from queue_jobs where status = 'done'")).toEqual([]);

  const chosen = { isolationLevel: "read committed" } as const;
  expect(await runHandler({ ...attempt, ...chosen })).toMatchObject({ kind: "done" });
  await queue.enqueueNow(db, "work", undefined);
  await createWorker({ ...shared(), ...setup, ...chosen }).start();
  await fixture.spy.next("job.done");
  const findings = checkServer(
    await readServerInfo(drizzleExecutor(setup.db), queue.tables),
    false,
  );
  expect(findings).toContainEqual(expect.objectContaining({ check: "isolation_level", remedy }));
});

test.each(DRIVERS)(
  "on $driver, a worker that started during an outage refuses to commit under a stricter default",
  async ({ open }) => {
    const database = await createDatabase();
    const app = open(database.url);
    onTestFinished(() => app.close().then(database.drop));
    const alter = (change: string) =>
      fixture.rows(`alter database ${new URL(database.url).pathname.slice(1)} ${change}`);
    await queue.enqueueNow(drizzle({ client: database.pool }), "work", undefined);
    await alter("set default_transaction_isolation = serializable");
    await alter("allow_connections false");
    await using worker = createWorker({
      ...shared(),
      queue,
      db: app.db,
      handlers: { work: ({ commit }) => commit(() => {}) },
    });
    await worker.start();
    await alter("allow_connections true");
    const { error } = await fixture.spy.next("attempt.errored");
    expect(error.message).toContain("default to serializable");
  },
);
