/** A callback that ends its transaction with raw SQL never completes a job without its writes. */
import { sql } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { defineHandlers } from "drizzle-queue/worker";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DATABASES } from "../../support/drivers.js";

const job = defineJob({ payload: z.void(), maxAttempts: 3, backoff: () => 0 });
const queue = createQueue({ jobs: { commit: job, step: job, batch: job, strict: job } });
const admin = createAdmin({ queue });
const NAMES = ["commit", "step", "batch", "strict"] as const;
const REFUSAL = "A commit's callback sent ROLLBACK";

type Tx = Pick<AppDatabase["db"], "execute">;

describe.each(DATABASES)("on $driver", ({ open }) => {
  let app: AppDatabase;
  beforeAll(async () => {
    app = await open();
    await app.db.execute(sql`create table effects (n int)`);
  });
  beforeEach(() => app.db.execute(sql`delete from effects`));
  afterAll(() => app.close());

  const WRITE = "insert into effects values (1)";
  const countEffects = () => app.db.$count(sql`effects`);

  function toSetup(statements: readonly string[]) {
    const send = async (tx: Tx) => {
      for (const text of statements) await tx.execute(sql.raw(text));
    };
    const handlers = defineHandlers(queue, app.db, {
      commit: ({ commit }) => commit(send),
      step: ({ step }) => step.commit("write", send),
      batch: { batch: { max: 2 }, run: ({ commit }) => commit(send) },
      strict: ({ commit }) => commit(send, { isolationLevel: "serializable" }),
    });
    return { queue, db: app.db, handlers };
  }

  async function run(id: number, statements: readonly string[]) {
    await drainJobs({ ...toSetup(statements), runsScheduled: true }).catch(() => undefined);
    const stored = await admin.getJob(app.db, id);
    return { status: stored?.status, error: stored?.lastError, effects: await countEffects() };
  }

  test.each(NAMES)(
    "%s is refused after a ROLLBACK, and finishes once it is fixed",
    async (name) => {
      const { id } = await queue.enqueueNow(app.db, name, undefined);
      expect(await run(id, [WRITE, "rollback"])).toEqual({
        status: "failed",
        error: expect.stringContaining(REFUSAL),
        effects: 0,
      });
      await admin.requeue(app.db, id);
      expect(await run(id, [WRITE])).toMatchObject({ status: "done", effects: 1 });
    },
  );

  test.each([
    ["abort", ["abort"]],
    ["a chained rollback", ["rollback and chain"]],
    ["a helper's own transaction that rolls back", ["begin", WRITE, "rollback"]],
  ])("%s is refused too, and writes nothing", async (_, statements) => {
    const { id } = await queue.enqueueNow(app.db, "commit", undefined);
    expect(await run(id, [WRITE, ...statements])).toEqual({
      status: "failed",
      error: expect.stringContaining(REFUSAL),
      effects: 0,
    });
  });

  test("a write after the ROLLBACK does not repeat", async () => {
    const { id } = await queue.enqueueNow(app.db, "commit", undefined);
    const { status, effects } = await run(id, ["rollback", WRITE]);
    expect(status).toBe("failed");
    // Some drivers refuse the write, and the others commit it by itself.
    expect(effects).toBeLessThanOrEqual(1);
  });

  test.each([
    ["a rollback to a savepoint", ["savepoint a", WRITE, "rollback to savepoint a"]],
    ["a helper's own commit", ["begin", "commit"]],
  ])("after %s, the job is done and has written once", async (_, statements) => {
    const { id } = await queue.enqueueNow(app.db, "commit", undefined);
    expect(await run(id, [WRITE, ...statements])).toMatchObject({ status: "done", effects: 1 });
  });

  test.each(["commit", "step"] as const)(
    "the test kit refuses the ROLLBACK of %s",
    async (name) => {
      const end = await runHandler({ ...toSetup([WRITE, "rollback"]), name, payload: undefined });
      expect(end).toMatchObject({
        kind: "fail",
        error: { message: expect.stringContaining(REFUSAL) },
      });
    },
  );
});
