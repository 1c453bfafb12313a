import { is, sql } from "drizzle-orm";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { PgTable } from "drizzle-orm/pg-core";
import { beforeEach, vi } from "vitest";
import { db } from "@/server/db";
import * as schema from "@/server/db/schema";

vi.mock("server-only", () => ({}));

const [current] = await db
  .select({ name: sql<string>`name` })
  .from(sql`current_database() as name`);
if (!current?.name.endsWith("_test")) throw new Error(`${current?.name} is not a test database.`);

await migrate(db, { migrationsFolder: "drizzle" });

beforeEach(async () => {
  const tables = Object.values<unknown>(schema).filter((value) => is(value, PgTable));
  await db.execute(sql`truncate ${sql.join(tables, sql`, `)} cascade`);
});
