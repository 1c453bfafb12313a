/** A commit that was rolled back leaves no write behind, and is never taken for a success. */
import { sql, TransactionRollbackError } from "drizzle-orm";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker, type defineHandlers } from "drizzle-queue/worker";
import { afterAll, afterEach, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { type AppDatabase, DRIVERS } from "../../support/drivers.js";
import { createGate, openFixture } from "../../support/fixture.js";

const queue = createQueue({ jobs: { work: defineJob({ payload: z.void(), backoff: () => 0 }) } });

type Database = AppDatabase["db"];
type Handlers = Parameters<typeof defineHandlers<typeof queue.jobs, Database>>[2];

const fixture = await openFixture();
await fixture.rows("create table effects (name text)");
afterEach(async () => {
  await fixture.clear();
  await fixture.rows("delete from effects");
});
afterAll(() => fixture.close());

async function write(tx: Pick<Database, "execute">, name: string): Promise<void> {
  await tx.execute(sql`insert into effects values (${name})`);
}

/** Runs a job until the worker reports it done, and returns the writes that were stored. */
async function runJob(db: Database, handlers: Handlers): Promise<string[]> {
  await queue.enqueueNow(fixture.db, "work", undefined);
  await using worker = createWorker({ queue, db, handlers, instrumentation: fixture.spy.listener });
  await worker.start();
  await fixture.spy.next("job.done");
  const rows = await fixture.rows<{ name: string }>("select name from effects order by name");
  return rows.map(({ name }) => name);
}

/** Wraps `db.transaction`, so that its next call rolls back but returns the callback's result. */
function dryRunNextTransaction(db: Database): void {
  const transaction = db.transaction.bind(db);
  db.transaction = async (callback, config) => {
    db.transaction = transaction;
    let result: unknown;
    await transaction(async (tx) => {
      result = await callback(tx);
      tx.rollback();
    }, config).catch((error: unknown) => {
      if (!(error instanceof TransactionRollbackError)) throw error;
    });
    return result as never;
  };
}

describe.each(DRIVERS)("on $driver", ({ open }) => {
  function connect(): Database {
    const app = open(fixture.url);
    onTestFinished(() => app.close());
    return app.db;
  }

  test("a commit that a wrapper silently rolls back runs again", async () => {
    const db = connect();
    const stored = await runJob(db, {
      async work({ job, commit }) {
        if (job.attempt === 1) dryRunNextTransaction(db);
        await commit((tx) => write(tx, `attempt ${job.attempt}`));
      },
    });
    expect(stored).toEqual(["attempt 2"]);
  });

  test("an earlier step does not prove that a later step.commit was stored", async () => {
    const db = connect();
    const stored = await runJob(db, {
      async work({ job, step }) {
        await step.commit("charge", (tx) => write(tx, `charge in attempt ${job.attempt}`));
        if (job.attempt === 1) dryRunNextTransaction(db);
        await step.commit("ship", (tx) => write(tx, `ship in attempt ${job.attempt}`));
      },
    });
    expect(stored).toEqual(["charge in attempt 1", "ship in attempt 2"]);
  });

  test("a branch of a failed callback cannot write after the rollback", async () => {
    const rollback = createGate();
    const stored = await runJob(connect(), {
      async work({ job, commit }) {
        let branch: Promise<void> | undefined;
        try {
          await commit(async (tx) => {
            branch = rollback.opened.then(() => write(tx, `attempt ${job.attempt}`));
            if (job.attempt === 1) throw new Error("Another branch has failed.");
            await branch;
          });
        } finally {
          rollback.open();
          await Promise.allSettled([branch]);
        }
      },
    });
    expect(stored).toEqual(["attempt 2"]);
  });
});
