import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { createDatabase, createEmptyDatabase, type TestDatabase } from "../support/database.js";

const migrations = readdirSync("drizzle")
  .filter((file) => file.endsWith(".sql"))
  .map((file) => readFileSync(`drizzle/${file}`, "utf8"));
const latest = migrations.findLastIndex((text) => text.includes("CREATE INDEX"));

async function listIndexes({ pool }: TestDatabase): Promise<unknown> {
  const { rows } = await pool.query(
    "select pg_get_indexdef(indexrelid) as text, indisvalid from pg_index where indrelid::regclass::text like 'queue\\_%' order by 1",
  );
  return rows;
}

test("the newest indexes can be built separately with CREATE INDEX CONCURRENTLY", async () => {
  const statements = (migrations[latest] ?? "").split("--> statement-breakpoint");
  const indexes = statements.filter((statement) => statement.includes("CREATE INDEX"));
  const others = statements.filter((statement) => !indexes.includes(statement));
  const [fresh, upgraded] = [await createDatabase(), await createEmptyDatabase()];
  for (const text of [...migrations.slice(0, latest), ...others, ...migrations.slice(latest + 1)])
    await upgraded.pool.query(text);
  expect(await listIndexes(upgraded)).not.toEqual(await listIndexes(fresh));
  for (const index of indexes)
    await upgraded.pool.query(
      index.replace("CREATE INDEX", "create index concurrently if not exists"),
    );
  expect(await listIndexes(upgraded)).toEqual(await listIndexes(fresh));
  await fresh.drop();
  await upgraded.drop();
});

test("the upgrade guide builds the same retention index as the migration", async () => {
  const guide = readFileSync("docs/reference/upgrading-older.md", "utf8");
  const [recipe = ""] =
    /^create index concurrently "queue_jobs_retention_idx".*/m.exec(guide) ?? [];
  const create = 'CREATE INDEX "queue_jobs_retention_idx"';
  expect(recipe).not.toBe("");
  const fresh = await createDatabase();
  const upgraded = await createEmptyDatabase();
  for (const text of migrations) {
    if (text.includes(create)) await upgraded.pool.query(recipe);
    await upgraded.pool.query(text.replace(create, create.replace("INDEX", "INDEX IF NOT EXISTS")));
  }
  expect(await listIndexes(upgraded)).toEqual(await listIndexes(fresh));
  await fresh.drop();
  await upgraded.drop();
});
