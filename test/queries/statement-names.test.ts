import { expect, test } from "vitest";
import type { Executor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import { GIVEN_BACK } from "../../src/engine/settle/endings.js";
import type { Settlement } from "../../src/engine/settle/sql.js";
import { settleJobs } from "../../src/engine/settle/sql.js";
import { FEATURE_SQL } from "../../src/worker/feature-sql.js";
import { createDatabase } from "../support/database.js";

test("one session prepares settling statements that differ only at the end of a long name", async () => {
  const database = await createDatabase();
  const client = await database.pool.connect();
  const executor: Executor = {
    run: async ({ name, text, values }) =>
      (await client.query({ name, text, values: [...values] })).rows,
  };
  const settle = settleJobs(tableNames(), FEATURE_SQL);
  for (const result of [{}, { result: "1" }]) {
    const settlements: Settlement[] = [
      { way: "complete" },
      { way: "remove", ...result },
      { way: "discard" },
      { way: "wait", dueInMs: 1 },
      { way: "leave", error: "{}", errorLine: "" },
      GIVEN_BACK,
    ];
    const items = settlements.map((settlement, id) => ({
      id,
      leaseVersion: 1,
      claimedUs: 0,
      settlement,
      recordsIdempotencyKey: true,
      journalWorker: "w",
    }));
    const { unsettled } = await settle(executor, items);
    expect([...unsettled.values()]).toEqual(items.map(() => "gone"));
  }
  client.release();
  await database.drop();
});
