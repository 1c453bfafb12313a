/** A nested transaction's rollback never undoes other writes of a commit that then succeeds. */
import { AsyncResource } from "node:async_hooks";
import { sql } from "drizzle-orm";
import { integer, pgTable } from "drizzle-orm/pg-core";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DATABASES } from "../../support/drivers.js";
import { createGate } from "../../support/fixture.js";
import { queryRows } from "../../support/roles.js";

const job = defineJob({ payload: z.void(), maxAttempts: 2, retryIf: () => false });
const queue = createQueue({
  jobs: { commit: job, step: job, batch: job, other: job },
  messages: { note: z.null() },
});
const admin = createAdmin({ queue });
const effects = pgTable("effects", { n: integer() });
const REFUSAL = "A nested transaction rolled back while another one or a write ran beside it";

type Tx = Parameters<Parameters<AppDatabase["db"]["transaction"]>[0]>[0];
type Callback = (tx: Tx) => Promise<unknown>;

const write = async (tx: Tx, n: number) => void (await tx.insert(effects).values({ n }));
const succeed = (tx: Tx, n: number) => tx.transaction((nested) => write(nested, n));
const fail = (tx: Tx, work: Callback = (nested) => write(nested, 0)) =>
  tx.transaction((nested) => work(nested).then(() => Promise.reject(new Error("bad item"))));
const tryTo = (tx: Tx, work?: Callback) => fail(tx, work).catch(() => undefined);

/** Runs `other` to its end while a nested transaction is open, which then rolls back. */
const beside =
  (other: Callback): Callback =>
  (tx) => {
    const begun = createGate();
    const ended = begun.opened.then(() => other(tx));
    return tryTo(tx, async () => {
      begun.open();
      await ended;
    });
  };

const LOSSES: Record<string, Callback> = {
  "an insert": beside((tx) => write(tx, 1)),
  "an update": beside((tx) => tx.update(effects).set({ n: 1 })),
  "a raw delete in a CTE": beside((tx) =>
    tx.execute(sql`with gone as (delete from effects returning n) select * from gone`),
  ),
  "a row lock": beside((tx) => tx.select().from(effects).for("update")),
  "a shared row lock": beside((tx) => tx.select().from(effects).for("share")),
  "a write between escaped quotes": beside((tx) =>
    tx.execute("with a as (select E'it\\'s') insert into effects select 1 where 'a' = 'a'"),
  ),
  "a write just before the callback returns": async (tx) => {
    const [begun, written] = [createGate(), createGate()];
    void tryTo(tx, async () => {
      begun.open();
      await written.opened;
    });
    await begun.opened;
    await write(tx, 1);
    written.open();
  },
  "an enqueue": beside((tx) => queue.enqueue(tx, "other", undefined)),
  "a batch enqueue": beside((tx) => queue.enqueueMany(tx, [{ name: "other", payload: undefined }])),
  "a message": beside((tx) => queue.send(tx, "note", "a", null)),
  "a write, one level down": (tx) => tx.transaction(beside((inner) => write(inner, 1))),
};

const CORRECT: Record<string, [Callback, number[]]> = {
  "await each in turn": [
    async (tx) => [await succeed(tx, 1), await tryTo(tx), await write(tx, 2)].length,
    [1, 2],
  ],
  "overlap without a rollback": [(tx) => Promise.all([succeed(tx, 1), succeed(tx, 2)]), [1, 2]],
  "overlap, and roll back later": [
    (tx) => Promise.all([succeed(tx, 1), write(tx, 2)]).then(() => tryTo(tx)),
    [1, 2],
  ],
  "call a helper that writes on the outer tx": [(tx) => tryTo(tx, () => write(tx, 1)), []],
  "call a helper that nests on the outer tx": [(tx) => tryTo(tx, () => succeed(tx, 1)), []],
  "write in a limiter that has another async context": [
    (tx) => {
      const limit = AsyncResource.bind((task: () => Promise<unknown>) => task());
      return tryTo(tx, (nested) => limit(() => write(nested, 1)));
    },
    [],
  ],
  "undo a write that the one around them undoes too": [
    async (tx) => {
      await tryTo(
        tx,
        beside((inner) => write(inner, 1)),
      );
      await write(tx, 2);
    },
    [2],
  ],
  "have reads beside them": [
    beside(async (tx) => {
      await tx.select().from(effects);
      await tx.execute(sql`/* update */ with "delete" as (select 'insert') select * from "delete"`);
    }),
    [],
  ],
};

describe.each(DATABASES)("on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    await app.db.execute(sql`create table effects (n int)`);
  });
  beforeEach(() => app.db.delete(effects));
  afterAll(() => app.close());

  function toSetup(callback: Callback) {
    const work = async (tx: Tx) => void (await callback(tx));
    const handlers = defineHandlers(queue, app.db, {
      commit: ({ commit }) => commit(work),
      step: ({ step }) => step.commit("write", work),
      batch: { batch: { max: 2 }, run: ({ commit }) => commit(work) },
      other: () => {},
    });
    return { queue, db: app.db, handlers };
  }

  async function run(name: keyof typeof queue.jobs, callback: Callback) {
    const { id } = await queue.enqueueNow(app.db, name, undefined);
    await drainJobs(toSetup(callback)).catch(() => undefined);
    const stored = await admin.getJob(app.db, id);
    const rows = await app.db.select().from(effects).orderBy(effects.n);
    return { status: stored?.status, error: stored?.lastError, rows: rows.map(({ n }) => n) };
  }

  const REFUSED = { status: "failed", error: expect.stringContaining(REFUSAL), rows: [] };

  test.each(Object.entries(LOSSES))("a rollback that undoes %s fails the commit", async (_, loss) =>
    expect(await run("commit", (tx) => write(tx, 9).then(() => loss(tx)))).toEqual(REFUSED),
  );

  const loseWrite = beside((tx) => write(tx, 1));

  test.each(["step", "batch"] as const)("so does that of a %s", async (name) => {
    expect(await run(name, loseWrite)).toEqual(REFUSED);
  });

  test("so does runHandler", async () => {
    const end = await runHandler({ ...toSetup(loseWrite), name: "commit", payload: undefined });
    expect(end).toMatchObject({ kind: "fail", error: { message: REFUSED.error } });
  });

  test.each(Object.entries(CORRECT))("nested transactions may %s", async (_, [callback, rows]) => {
    expect(await run("commit", callback)).toMatchObject({ status: "done", rows });
  });

  // The driver of drizzle-orm 1.0 runs nested transactions in turn.
  test("one bad item of three is refused only where plain Drizzle loses rows", async () => {
    const callback: Callback = (tx) =>
      Promise.allSettled([succeed(tx, 1), fail(tx), succeed(tx, 2)]);
    await app.db.transaction(callback);
    const isKept = (await app.db.delete(effects).returning()).length === 2;
    expect(await run("commit", callback)).toMatchObject(
      isKept ? { status: "done", rows: [1, 2] } : REFUSED,
    );
  });

  describe.each(["before", "after"])("listed %s a nested transaction that rolls back,", (place) => {
    test.each<[string, (tx: Tx) => PromiseLike<unknown>, string]>([
      ["a query", (tx) => tx.insert(effects).values({ n: 1 }), "effects"],
      ["a helper's write", (tx) => write(tx, 1), "effects"],
      [
        "an enqueue",
        (tx) => queue.enqueue(tx, "other", undefined),
        "queue_jobs where name = 'other'",
      ],
      ["a message", (tx) => queue.send(tx, "note", "a", null), "queue_messages"],
    ])("%s is kept", async (_, other, rows) => {
      const count = async () => (await queryRows(app.db, `select 1 from ${rows}`)).length;
      const before = await count();
      const calls = place === "before" ? [other, tryTo] : [tryTo, other];
      const end = await run("commit", (tx) => Promise.all(calls.map((call) => call(tx))));
      expect([end.status, await count()]).toEqual(["done", before + 1]);
    });
  });

  /** Makes each commit's `tx` have a method of its own, as a tracer or a test helper may. */
  function assignMethod(create: (tx: Tx) => (callback: Callback) => Promise<unknown>): void {
    const original = app.db.transaction.bind(app.db);
    Reflect.set(app.db, "transaction", (work: Callback) =>
      original((tx) => work(Object.assign(tx, { transaction: create(tx) }))),
    );
    onTestFinished(() => void Reflect.deleteProperty(app.db, "transaction"));
  }

  test("a wrapper of tx.transaction hides no loss", async () => {
    assignMethod((tx) => tx.transaction.bind(tx));
    expect(await run("commit", loseWrite)).toEqual(REFUSED);
  });

  test("a wrapper that opens no savepoint loses nothing", async () => {
    assignMethod((tx) => (callback) => callback(tx));
    expect(await run("commit", loseWrite)).toMatchObject({ status: "done", rows: [1] });
  });

  test("afterwards, tx is as it was", async () => {
    let used: Tx | undefined;
    let logger: unknown;
    await app.db.transaction(async (tx) => void ({ logger } = Reflect.get(tx, "session")));
    await run("commit", (tx) => {
      used = tx;
      return succeed(tx, 1);
    });
    expect(Object.keys(Object.getOwnPropertyDescriptors(used))).not.toContain("transaction");
    expect(Reflect.get(Object(used), "session").logger).toEqual(logger);
  });
});
