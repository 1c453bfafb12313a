/** Tests the triggers and the checks on plain PostgreSQL, with tables in place of Citus's catalogs. */
import { getTableConfig } from "drizzle-orm/pg-core";
import { createQueueTables } from "drizzle-queue/schema";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { citusSql } from "../../src/db/citus.js";
import { tableNames } from "../../src/db/table-names.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { uniqueRole } from "../support/roles.js";
import { collectStartupWarnings, runDoctor } from "./app.js";

/** A coordinator (group 0) and two nodes. Each node has two shards of `on_nodes`. */
const CATALOGS_SQL = `
  set local allow_system_table_mods = on;
  drop schema if exists drizzle_queue_citus cascade;
  drop function if exists queue_two_phase cascade;
  drop table if exists pg_dist_node, pg_dist_local_group, pg_dist_partition, pg_dist_shard, pg_dist_placement;
  create schema drizzle_queue_citus;
  create table drizzle_queue_citus.on_nodes (key integer);
  create table pg_catalog.pg_dist_node as select generate_series(0, 2) as groupid;
  create table pg_catalog.pg_dist_local_group as select 0 as groupid;
  create table pg_catalog.pg_dist_partition as select 'drizzle_queue_citus.on_nodes'::regclass as logicalrelid;
  create table pg_catalog.pg_dist_shard as
    select logicalrelid, shardid, ((shardid - 2) * 2 ^ 30)::int::text as shardminvalue, ((shardid - 1) * 2 ^ 30 - 1)::int::text as shardmaxvalue
    from pg_dist_partition, generate_series(0, 3) as shardid;
  create table pg_catalog.pg_dist_placement as select shardid, shardid % 2 + 1 as groupid from pg_dist_shard;
  create or replace function citus_add_local_table_to_metadata(regclass) returns void
    language sql as 'insert into pg_dist_partition values ($1)'`;

/** Makes a write to the coordinator's empty table fail, so that tests can see it. */
const DETECT_WRITE_SQL = `
  create function drizzle_queue_citus.fail() returns trigger language plpgsql as 'begin raise ''two-phase''; end';
  create trigger fail before delete on drizzle_queue_citus.on_coordinator execute function drizzle_queue_citus.fail()`;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => run(CATALOGS_SQL).then(() => undefined));
afterAll(() => fixture.close());

const run = (text: string): Promise<unknown> => fixture.pool.query(text);
const addTriggers = (): Promise<unknown> => run(citusSql(tableNames()));
const diagnose = async (): Promise<string[]> =>
  (await runDoctor(fixture.db, "public")).flatMap(({ check, level, fact }) =>
    check === "citus" ? `${level}: ${fact}` : [],
  );

test("every kind of write to every queue table fires a trigger, even if it matches no row", async () => {
  await addTriggers();
  await addTriggers();
  await run(DETECT_WRITE_SQL);
  const { queueSchema: _, ...tables } = createQueueTables();
  for (const { name, columns } of Object.values(tables).map((table) => getTableConfig(table))) {
    const column = columns.at(-1)?.name;
    for (const write of [
      `insert into ${name} (${column}) select ${column} from ${name} where false`,
      `update ${name} set ${column} = default where false`,
      `with gone as (delete from ${name} where false) select`,
    ])
      await expect(run(write), write).rejects.toThrow("two-phase");
  }
});

test("the triggers fire for any application_name, and for a role without grants on their table", async () => {
  await addTriggers();
  await run(DETECT_WRITE_SQL);
  const role = uniqueRole("web");
  const write = `create role ${role}; grant delete on queue_jobs to ${role}; set local role ${role};
    set local application_name = 'drizzle-queue main'; delete from queue_jobs`;
  await expect(run(write)).rejects.toThrow("two-phase");
});

test("the SQL quotes any schema and prefix, and skips a missing optional table", async () => {
  const tables = tableNames({ schema: "it's $q$ %s", prefix: "$qq$'%I$q" });
  await run(`create schema "${tables.schema}"; create table ${tables.jobs} ()`);
  await run(citusSql(tables));
  await run(DETECT_WRITE_SQL);
  await expect(run(`delete from ${tables.jobs}`)).rejects.toThrow("two-phase");
});

test("the SQL fails if the jobs table is missing, and does nothing without the extension", async () => {
  await expect(run(citusSql(tableNames({ prefix: "typo_" })))).rejects.toThrow("typo_jobs");
  await run("set local allow_system_table_mods = on; drop table pg_dist_node");
  await addTriggers();
  expect(
    await fixture.rows("select from pg_trigger where tgrelid = 'queue_jobs'::regclass"),
  ).toEqual([]);
  expect(await diagnose()).toEqual([]);
});

test("without the triggers, doctor reports an error, and a worker warns but starts", async () => {
  expect(await diagnose()).toEqual([expect.stringMatching(/^error: .*can lose jobs/)]);
  expect(await collectStartupWarnings(fixture.url, "public")).toEqual([
    expect.stringContaining("`drizzle-queue sql --citus` on the coordinator"),
  ]);
  await addTriggers();
  expect(await diagnose()).toEqual([]);
  expect(await collectStartupWarnings(fixture.url, "public")).toEqual([]);
});

test("a server without other nodes needs no triggers", async () => {
  await run("delete from pg_dist_node where groupid > 0");
  expect(await diagnose()).toEqual([]);
});

test.for([
  ["alter table queue_messages disable trigger user", /^error: .*queue_messages/],
  ["alter table queue_steps enable replica trigger drizzle_queue_two_phase", /^error: .*steps/],
  ["drop trigger drizzle_queue_two_phase on queue_controls", /^error: .*queue_controls/],
  ["delete from pg_dist_partition", /^error: .*no working trigger/],
  ["update pg_dist_local_group set groupid = 1", /^error: .*no working trigger/],
  ["insert into pg_dist_partition values ('queue_steps')", /^error: Citus manages .*queue_steps/],
] as const)("doctor reports an error after %s", async ([change, finding]) => {
  await addTriggers();
  await run(change);
  expect(await diagnose()).toEqual([expect.stringMatching(finding)]);
});

test("on a node, the triggers use two local shards, and doctor notices when they change", async () => {
  await run("update pg_dist_local_group set groupid = 2");
  await addTriggers();
  expect(await diagnose()).toEqual([]);
  await run("update pg_dist_placement set groupid = 3 - groupid");
  expect(await diagnose()).toEqual([expect.stringMatching(/^warning: .*another node/)]);
  await addTriggers();
  expect(await diagnose()).toEqual([]);
  await run(`delete from pg_dist_shard where shardid > 0;
    update pg_dist_shard set shardminvalue = '-2147483648', shardmaxvalue = '2147483647'`);
  expect(await diagnose()).toEqual([expect.stringMatching(/^error: .*no working trigger/)]);
  await expect(addTriggers()).rejects.toThrow("first distribute the table");
});
