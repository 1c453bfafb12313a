import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueue, defineJob } from "drizzle-queue";
import pg from "pg";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createDatabase } from "../../support/database.js";
import { dropRoles, uniqueRole } from "../../support/roles.js";
import { runCommand } from "../command-line.js";

const database = await createDatabase();
const { pool } = database;
const db = drizzle(pool);
const roles: string[] = [];

afterAll(async () => {
  await database.drop();
  await dropRoles(...roles.map(pg.escapeIdentifier));
});

async function createRole(name: string): Promise<string> {
  const role = uniqueRole(name);
  await pool.query(`create role ${pg.escapeIdentifier(role)}`);
  roles.push(role);
  return role;
}

async function printSql(...args: readonly string[]): Promise<string> {
  const { code, output, errors } = await runCommand(["sql", ...args], {});
  expect({ code, errors }).toEqual({ code: 0, errors: "" });
  return output;
}

/** Applies SQL as a custom drizzle-kit migration. */
async function applyMigration(sql: string): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), "grants-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const entries = [{ idx: 0, when: 1, tag: "0000_grants", breakpoints: true }];
  mkdirSync(join(folder, "meta"));
  writeFileSync(join(folder, "meta/_journal.json"), JSON.stringify({ entries }));
  writeFileSync(join(folder, "0000_grants.sql"), sql);
  await migrate(db, { migrationsFolder: folder, migrationsTable: "grant_migrations" });
}

const hasPrivilege = async (role: string, table: string, privilege: string): Promise<unknown> =>
  (await pool.query("select has_table_privilege($1, $2, $3) as has", [role, table, privilege]))
    .rows[0].has;

test("the grants run in a migration and again, and add to those of another role", async () => {
  const role = await createRole("both");
  const worker = await printSql("--grants", "worker", "--to", role);
  await applyMigration(worker);
  expect(await hasPrivilege(role, "queue_output", "insert")).toBe(true);
  expect(await hasPrivilege(role, "queue_controls", "insert")).toBe(false);
  await pool.query(await printSql("--grants", "operator", "--to", role));
  await pool.query(worker);
  expect(await hasPrivilege(role, "queue_controls", "insert")).toBe(true);
});

test("the grants quote every name, and skip a missing output table", async () => {
  const tables = { schema: "It's $q$ תור", prefix: "My-" };
  const role = await createRole('Web "app" $qq$');
  const { rows } = await pool.query<{ relname: string }>(
    "select relname from pg_class where relkind = 'r' and relname like 'queue%' and relname <> 'queue_output'",
  );
  const copies = rows.map(
    ({ relname }) =>
      `create table "${tables.schema}"."${relname.replace("queue_", tables.prefix)}" (like ${relname} including all);`,
  );
  await pool.query(`create schema "${tables.schema}"; ${copies.join("")}`);
  const location = ["--schema", tables.schema, "--prefix", tables.prefix];
  await pool.query(await printSql("--grants", "app", "--to", role, ...location));

  const queue = createQueue({ jobs: { mail: defineJob({ payload: z.string() }) }, tables });
  const jobs = await db.transaction(async (tx) => {
    await tx.execute(`set local role ${pg.escapeIdentifier(role)}`);
    return queue.enqueueMany(tx, [
      { name: "mail", payload: "a" },
      { name: "mail", payload: "b" },
    ]);
  });
  expect(jobs).toMatchObject([{ created: true }, { created: true }]);
  expect(await hasPrivilege(role, "queue_jobs", "insert")).toBe(false);
});
