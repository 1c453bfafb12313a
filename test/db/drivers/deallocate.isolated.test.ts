/** An app on postgres.js 4 that drops its prepared statements (ADR 0064). */
import { sql } from "drizzle-orm";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { createDatabase } from "../../support/database.js";
import { queryRows } from "../../support/roles.js";
import { type Db, STACKS, type Stack } from "./wrappers/stacks.js";

/** Imports the library anew, because it prepares nothing once it has seen such a statement. */
async function createApp(stack: Stack) {
  vi.resetModules();
  const { createQueue, defineJob } = await import("drizzle-queue");
  const { drainJobs } = await import("drizzle-queue/testing");
  const database = await createDatabase();
  onTestFinished(() => database.drop());
  await database.pool.query("create table effects (id bigint)");
  const connection = { url: database.url, pglite: undefined, appName: "app", options: { max: 1 } };
  const { pool, end } = await stack.connect(connection);
  onTestFinished(async () => void (await end()));
  const nowMs = performance.now();
  const clock = vi.spyOn(performance, "now").mockReturnValue(nowMs);
  onTestFinished(() => clock.mockRestore());

  const createDb = () => stack.drizzle({ client: pool as never }) as Db;
  const queue = createQueue({
    jobs: { job: defineJob({ payload: z.object({}), maxAttempts: 1 }) },
  });
  const runJobs = async (db: Db, count: number, inCommit = "select") => {
    for (let n = 0; n < count; n += 1) await db.transaction((tx) => queue.enqueue(tx, "job", {}));
    await drainJobs({
      queue,
      db,
      handlers: {
        job: ({ job, commit }) =>
          commit(async (tx) => {
            await tx.execute(sql`insert into effects values (${job.id})`);
            await tx.execute(inCommit);
          }),
      },
    });
    return (await database.pool.query("select from effects")).rowCount;
  };
  return { createDb, runJobs };
}

const listPrepared = async (db: Db) =>
  (await queryRows(db, "select statement from pg_prepared_statements")).map(({ statement }) =>
    String(statement),
  );

const stack = STACKS.find(({ driver }) => driver === "postgres.js 4") as Stack;

// Some rows of the test matrix replace version 4.
describe.skipIf(stack === undefined)("drizzle-orm/postgres-js on postgres.js 4", () => {
  test.for(["discard all", "select 1; DEALLOCATE ALL"])(
    "no enqueue or commit fails after `%s`, on the same Drizzle instance or a later one",
    async (reset) => {
      const { createDb, runJobs } = await createApp(stack);
      const db = createDb();
      expect(await runJobs(db, 5)).toBe(5);
      expect(await listPrepared(db)).toEqual(
        expect.arrayContaining([
          expect.stringMatching(/insert into.*queue_jobs/s),
          expect.stringContaining("with done as"),
        ]),
      );

      await queryRows(db, reset);
      expect(await runJobs(createDb(), 3)).toBe(8);
      expect(await runJobs(db, 3)).toBe(11);
    },
  );

  test("a commit succeeds if its own callback drops the statements", async () => {
    const { createDb, runJobs } = await createApp(stack);
    const db = createDb();
    await runJobs(db, 5);
    expect(await runJobs(db, 1, "deallocate all")).toBe(6);
  });
});
