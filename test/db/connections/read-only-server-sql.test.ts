import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { getReadOnlyReason } from "../../../src/db/connections/read-only.js";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { createDatabase, type TestDatabase } from "../../support/database.js";

let database: TestDatabase;
let role: string;
/** An unprivileged session that was opened before any setting changed. */
let oldSession: pg.Client;
beforeAll(async () => {
  database = await createDatabase();
  role = `${database.name}_role`;
  await database.pool.query(`create role ${role} login password 'secret'`);
  oldSession = await connect();
});
afterEach(() => applySettings([]));
afterAll(async () => {
  await oldSession.end();
  await database.pool.query(`drop role ${role}`);
  await database.drop();
});

async function connect(): Promise<pg.Client> {
  const url = new URL(database.url);
  url.username = role;
  url.password = "secret";
  const client = new pg.Client({ connectionString: url.href });
  await client.connect();
  return client;
}

type SettingScope = "database" | "role" | "role in database";

/** Resets all scopes, then sets `default_transaction_read_only` in the given ones. */
async function applySettings(
  settings: readonly (readonly [SettingScope, "on" | "off"])[],
): Promise<void> {
  const scopes: Record<SettingScope, string> = {
    database: `database ${database.name}`,
    role: `role ${role}`,
    "role in database": `role ${role} in database ${database.name}`,
  };
  for (const scope of Object.values(scopes)) await database.pool.query(`alter ${scope} reset all`);
  for (const [scope, value] of settings)
    await database.pool.query(
      `alter ${scopes[scope]} set default_transaction_read_only = ${value}`,
    );
}

const checkReadOnly = (client: pg.Client) =>
  getReadOnlyReason(drizzleExecutor(drizzle(client)), false);

test.each([
  [[], undefined],
  [[["database", "on"]], "setting"],
  [[["role", "on"]], "setting"],
  [[["role in database", "on"]], "setting"],
  [
    [
      ["database", "on"],
      ["role", "off"],
    ],
    undefined,
  ],
  [
    [
      ["role", "off"],
      ["role in database", "on"],
    ],
    "setting",
  ],
  [
    [
      ["role", "on"],
      ["role in database", "off"],
    ],
    undefined,
  ],
] as const)(
  "reports whether and why the server is read-only (settings %j: %s)",
  async (settings, reason) => {
    await applySettings(settings);
    const newSession = await connect();
    const { rows } = await newSession.query("show default_transaction_read_only");
    expect(rows).toEqual([{ default_transaction_read_only: reason === undefined ? "off" : "on" }]);
    expect(await checkReadOnly(newSession)).toBe(reason);
    // The setting does not apply to the older session, but the check still detects it there.
    expect(await checkReadOnly(oldSession)).toBe(reason);
    await applySettings([]);
    expect(await checkReadOnly(newSession)).toBeUndefined();
    await newSession.end();
  },
);

test("ignores a former database setting in a session that has overridden it, as PgBouncer 1.26 does", async () => {
  await applySettings([["database", "on"]]);
  const session = await connect();
  await session.query("set default_transaction_read_only = off");
  expect(await checkReadOnly(session)).toBe("setting");
  await applySettings([]);
  expect(await checkReadOnly(session)).toBeUndefined();
  const { rows } = await session.query("show default_transaction_read_only");
  expect(rows).toEqual([{ default_transaction_read_only: "off" }]);
  await session.end();
});
