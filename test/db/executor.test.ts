import { type SQL, sql } from "drizzle-orm";
import { PgDialect } from "drizzle-orm/pg-core";
import { expect, test } from "vitest";
import { drizzleExecutor } from "../../src/db/executor.js";

test("sends the SQL unchanged, and each value once even if its placeholder repeats", async () => {
  const sent: unknown[] = [];
  const executor = drizzleExecutor({
    async execute(query: SQL) {
      const { sql: text, params } = new PgDialect().sqlToQuery(query.getSQL());
      sent.push({ text, params });
      return { rows: [] };
    },
    selectDistinctOn: () => undefined,
  });
  const text = `select $1::text, $2::int from "$1 and $2" where id = $2::int or name = $1::text`;
  await executor.run({ name: "twice", text, values: ["a", 2] });
  expect(sent).toEqual([{ text, params: ["a", 2] }]);
});

test("a query throws without being sent if a wrapper around db.execute embeds it in other SQL", async () => {
  const executor = drizzleExecutor({
    async execute(query: SQL) {
      new PgDialect().sqlToQuery(sql`${query} /* report */`);
      expect.unreachable();
    },
    selectDistinctOn: () => undefined,
  });
  const statement = { name: "one", text: "select $1::int", values: [2] };
  await expect(executor.run(statement)).rejects.toThrow("cannot be nested in another");
});
