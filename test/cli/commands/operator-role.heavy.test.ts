import pg from "pg";
import { afterAll, beforeAll, expect, inject, test } from "vitest";
import { narrowGrantsSql } from "../../compatibility/narrow-grants.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";
import { runCommand } from "../command-line.js";

/** Roles are cluster-wide, so the name must be unique. */
const role = `operator_${crypto.randomUUID().slice(0, 8)}`;
let database: TestDatabase;

beforeAll(async () => {
  database = await createDatabase();
  await database.pool.query(`create role ${role} login password 'secret';
    ${narrowGrantsSql(role, "operate")}`);
});
afterAll(async () => {
  await database.drop();
  const server = new pg.Client({ connectionString: inject("databaseUrl") });
  await server.connect();
  await server.query(`drop role ${role}`);
  await server.end();
});

test("doctor works for a role that cannot read the table of schedules created at run time", async () => {
  await database.pool.query("drop index queue_steps_failed_idx");
  const url = Object.assign(new URL(database.url), { username: role, password: "secret" });
  const { code, output, errors } = await runCommand(["doctor", "--json"], {
    databaseUrl: url.href,
  });
  expect({ code, errors }).toEqual({ code: 1, errors: "" });
  expect(JSON.parse(output).findings).toContainEqual(expect.objectContaining({ check: "indexes" }));
});
