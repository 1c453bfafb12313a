import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, expect, test } from "vitest";
import { createConnection } from "../../../src/db/connections/connection.js";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

function openConnection() {
  const connection = createConnection({
    role: "main",
    driver: detectDriver("test", drizzle(database.pool)),
    deadlineMs: 10_000,
    poolerDetector: { isDedicated: async () => true, reset: () => undefined },
    otherConnection: undefined,
    readOnlyMonitor: undefined,
    emit: undefined,
  });
  const run = (name: string, text: string, values: number[] = []) =>
    connection.run({ name, text, values });
  return {
    renew: connection.disconnectIfIdle,
    add: (n: number) => run(`add_${n}`, `select $1::int + ${n} as sum`, [1]),
    /** Returns the execution count of each prepared statement, excluding this query. */
    async uses() {
      const rows = await run(
        "uses",
        "select name, generic_plans::int as uses from pg_prepared_statements where name <> 'uses'",
      );
      return Object.fromEntries(rows.map(({ name, uses }) => [name, uses]));
    },
    [Symbol.asyncDispose]: () => connection.close(1_000),
  };
}

test("a connection prepares its first 200 statements and runs further ones unprepared", async () => {
  await using connection = openConnection();
  for (const _ of [1, 2])
    for (let n = 0; n < 250; n += 1) expect(await connection.add(n)).toEqual([{ sum: n + 1 }]);
  expect(await connection.uses()).toEqual(
    Object.fromEntries(Array.from({ length: 200 }, (_, n) => [`add_${n}`, 2])),
  );
});

test("statements are prepared again after the connection is replaced", async () => {
  await using connection = openConnection();
  for (let n = 0; n < 200; n += 1) await connection.add(n);
  connection.renew();
  await connection.add(200);
  expect(await connection.uses()).toEqual({ add_200: 1 });
});
