/** The queue works on a database that is audited, hardened and replicated, and is no burden to it. */
import { createQueue, defineJob } from "drizzle-queue";
import pg from "pg";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import { DRIVERS } from "../../support/drivers.js";
import { APP_COMMENT, runProgram, SECRET } from "./program.js";
import {
  hasPgaudit,
  type LogEntry,
  type StrictDatabase,
  type StrictServer,
  startStrictServer,
} from "./server.js";

const TIMEOUT_MS = 300_000;

const NAMED = /^\/\* drizzle-queue:\w+ \*\/ /;
/** Plain transaction control, and the query with which postgres.js looks up array types. */
const FROM_DRIVER =
  /^(begin|commit|rollback|savepoint|release|set transaction)\b[^;]*$|^select b\.oid, b\.typarray/i;

const HARDEN = `
  create extension pgaudit;
  create extension pg_walinspect;
  create table effects (text text);
  grant insert on effects to worker;
  do $$ declare name regprocedure; begin
    for name in select oid from pg_proc where proname ~ '^(lo_|loread|lowrite|ts_stat|ts_rewrite)|_to_xml' loop
      execute format('revoke execute on function %s from public', name);
    end loop;
    execute format('revoke temporary on database %I from public', current_database());
    execute format('alter database %I set pgaudit.log = ''all''', current_database());
  end $$`;

/** Creates a logical slot, and returns the WAL position at which it starts. */
async function createSlot({ owner }: StrictDatabase, name: string): Promise<string> {
  const create = "select lsn from pg_create_logical_replication_slot($1, 'test_decoding')";
  return (await owner.query(create, [name])).rows[0].lsn;
}

/** With `wal_level = logical`, each change of a catalog row writes a NEW_CID record. */
async function listCatalogWrites({ owner }: StrictDatabase, since: string): Promise<unknown[]> {
  const { rows } = await owner.query(
    "select description from pg_get_wal_records_info($1, pg_current_wal_flush_lsn()) where record_type = 'NEW_CID'",
    [since],
  );
  return rows;
}

/** Returns the statements that clients sent, without those that functions ran for them. */
function listAuditedStatements(log: readonly LogEntry[]): readonly string[] {
  const format = /^AUDIT: SESSION,\d+,1,(?:[^,]*,){4}"?(.*?)"?,<not logged>$/s;
  return [...new Set(log.flatMap(({ message }) => format.exec(message)?.[1]?.trim() ?? []))];
}

const queue = createQueue({
  jobs: { keyed: defineJob({ payload: z.number(), idempotencyKey: (n) => n }) },
});

/** Enqueues 8,000 keys, each in its own transaction. Returns the number of new jobs. */
async function enqueueKeys({ urlFor }: StrictDatabase): Promise<number> {
  const pools = DRIVERS.map((driver) => driver.open(urlFor("app")));
  let [next, created] = [0, 0];
  const producers = [...pools, ...pools, ...pools].map(async ({ db }) => {
    while (next < 8_000) if ((await queue.enqueueNow(db, "keyed", next++)).created) created++;
  });
  try {
    await Promise.all(producers);
  } finally {
    await Promise.all(pools.map((pool) => pool.close()));
  }
  return created;
}

/** Decodes the enqueues. Decoding copies every catalog change into each open transaction. */
async function measureDecoding(database: StrictDatabase, slot: string) {
  const { owner, urlFor } = database;
  const start = await createSlot(database, slot);
  const other = new pg.Client(urlFor("postgres"));
  await other.connect();
  await using _ = { [Symbol.asyncDispose]: () => other.end() };
  await other.query("begin; insert into reports default values");
  const created = await enqueueKeys(database);
  await other.query("commit");
  const output = await owner.query(
    "select sum(length(data))::float8 as bytes from pg_logical_slot_get_changes($1, null, null)",
    [slot],
  );
  // Not `total_bytes`, which counts 80 bytes for an INSERT … ON CONFLICT and omits its row.
  const { rows } = await owner.query(
    `select (pg_current_wal_flush_lsn() - $2::pg_lsn)::float8 as read, spill_bytes::float8 as spilled
     from pg_stat_replication_slots where slot_name = $1`,
    [slot, start],
  );
  return { created, sent: output.rows[0].bytes, ...rows[0] };
}

describe.skipIf(!hasPgaudit)("a strict database", { timeout: TIMEOUT_MS }, () => {
  let server: StrictServer;
  beforeAll(async () => {
    server = await startStrictServer();
  }, TIMEOUT_MS);
  afterAll(() => server.dispose());

  test.for(DRIVERS)("runs every feature on $driver, with ordinary statements", async (driver) => {
    const database = await server.createDatabase();
    await database.owner.query(HARDEN);
    const start = await createSlot(database, `${database.owner.database}`);
    await runProgram(database, driver);

    const log = await database.readLog();
    const denials = log.filter((entry) => entry.state_code === "42501");
    expect.soft(denials, "denied statements").toEqual([]);
    const secret = new RegExp(`${SECRET}|${Buffer.from(SECRET).toString("hex")}`, "i");
    const leaks = log.filter(({ message, statement }) => secret.test(`${message} ${statement}`));
    expect.soft(leaks, "statements with the app's data").toEqual([]);
    expect.soft(await listCatalogWrites(database, start), "catalog writes").toEqual([]);

    const statements = listAuditedStatements(log).filter((text) => !text.startsWith(APP_COMMENT));
    expect(statements.length).toBeGreaterThan(100);
    const unnamed = statements.filter((text) => !NAMED.test(text) && !FROM_DRIVER.test(text));
    expect
      .soft(
        unnamed.map((text) => text.slice(0, 150)),
        "unnamed statements",
      )
      .toEqual([]);

    // The checks can see what they look for.
    await database.owner.query("select lo_create(0)");
    expect(await listCatalogWrites(database, start)).not.toEqual([]);
  });

  // Nothing is revoked here, so that an enqueue is free to choose a costly function.
  test("decodes 8,000 duplicates at no more cost than 8,000 new jobs", async () => {
    const database = await server.createDatabase();
    await database.owner.query("create table reports (id int)");
    const fresh = await measureDecoding(database, "fresh");
    const duplicates = await measureDecoding(database, "duplicates");
    expect([fresh.created, duplicates.created]).toEqual([8_000, 0]);
    expect(fresh.sent).toBeGreaterThan(0);
    for (const bytes of ["read", "spilled", "sent"])
      expect.soft(duplicates[bytes], `bytes ${bytes}`).toBeLessThanOrEqual(fresh[bytes]);
  });
});
