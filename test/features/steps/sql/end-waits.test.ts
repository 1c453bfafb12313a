import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { drizzleExecutor, type Executor } from "../../../../src/db/executor.js";
import { tableNames } from "../../../../src/db/table-names.js";
import { createStepStatements } from "../../../../src/features/steps/sql/statements.js";
import { createDatabase, type TestDatabase } from "../../../support/database.js";

const tables = tableNames();

let database: TestDatabase;
let executor: Executor;
beforeAll(async () => {
  database = await createDatabase();
  executor = drizzleExecutor(drizzle(database.pool));
});
afterAll(() => database.drop());

test("the statement that ends a job's due sleeps returns the same result when it is retried", async () => {
  const { rows } = await database.pool.query<{ id: string }>(
    `insert into queue_jobs (queue, name, payload, status, attempts, lease_version, lease_until, started_at)
     values ('default', 'note', '{}', 'running', 1, 1, now() + interval '1 minute', 'epoch') returning id`,
  );
  const { write, finishReadyWaits } = createStepStatements(executor, tables, false);
  const attempt = { id: Number(rows[0]?.id), leaseVersion: 1, claimedUs: 0 };
  await write({ attempt, step: { kind: "step", name: "before", position: 1 } });
  await write({
    attempt,
    step: {
      kind: "sleep",
      name: "nap",
      position: null,
      dueInMs: 0,
    },
  });
  await write({
    attempt,
    step: {
      kind: "sleep",
      name: "night",
      position: null,
      dueInMs: 60_000,
    },
  });

  const first = await finishReadyWaits({ attempt, position: 2 });
  expect(first).toEqual([{ kind: "sleep", name: "nap", position: 2 }]);
  expect(await finishReadyWaits({ attempt, position: 2 })).toEqual(first);
  // A new call, unlike a retry, uses a new position.
  expect(await finishReadyWaits({ attempt, position: 3 })).toEqual([]);
});
