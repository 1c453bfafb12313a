import { expect, onTestFinished, test } from "vitest";
import { nodePostgresDriver, type PgPool } from "../../../src/db/drivers/node-postgres.js";
import type { Executor } from "../../../src/db/executor.js";
import { statement } from "../../../src/db/statements/statement.js";
import { tableNames } from "../../../src/db/table-names.js";
import { RELEASE_SETTLEMENT } from "../../../src/engine/settle/outcome-mapping.js";
import type { Settlement } from "../../../src/engine/settle/sql.js";
import { createOutcomeWriter } from "../../../src/engine/settle/sql.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { createDatabase } from "../../support/database.js";

/** Opens a connection that prepares its statements, as a worker's connections do. */
async function connect(): Promise<Executor> {
  const database = await createDatabase();
  onTestFinished(() => database.drop());
  const driver = nodePostgresDriver(database.pool as unknown as PgPool);
  const link = await driver.connect({ applicationName: "test", timeoutMs: 10_000, onLost() {} });
  onTestFinished(() => link.end());
  return { run: (sent) => link.query(sent, true) };
}

test("prepared statements do not collide if their names differ only after 63 bytes", async () => {
  const executor = await connect();
  for (const no of [1, 2, 1]) {
    const bind = statement(`${"long_".repeat(10)}${no}`, `select ${no} as no`);
    expect(await executor.run(bind(tableNames()))).toEqual([{ no }]);
  }
});

test("statements that write job outcomes do not collide if their long names share a prefix", async () => {
  const executor = await connect();
  const settle = createOutcomeWriter(tableNames(), FEATURE_SQL);
  for (const result of [{}, { result: "1" }]) {
    const settlements: Settlement[] = [
      { kind: "complete" },
      { kind: "remove", ...result },
      { kind: "discard" },
      { kind: "wait", dueInMs: 1 },
      { kind: "leave", error: "{}", errorLine: "" },
      RELEASE_SETTLEMENT,
    ];
    const items = settlements.map((settlement, id) => ({
      id,
      leaseVersion: 1,
      claimedUs: 0,
      settlement,
      recordsIdempotencyKey: true,
      journalWorkerId: "w",
    }));
    const { unsettled } = await settle(executor, items);
    expect([...unsettled.values()]).toEqual(items.map(() => "gone"));
  }
});
