/** Checks the migration, `doctor` and the manual's repairs on real Citus. */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { citusSql } from "../../src/db/citus.js";
import { tableNames } from "../../src/db/table-names.js";
import {
  CITUS_PROGRAMS,
  type CitusCluster,
  type CitusServer,
  PASSWORD,
  startCitusCluster,
} from "../../tools/citus/cluster.js";
import { installQueue, prepareNodes, readManualSql } from "../../tools/citus/layouts.js";
import {
  createFixtureApp,
  DRIZZLE_MAJORS,
  NOTHING_TO_GENERATE,
  NOTHING_TO_PUSH,
} from "../migrations/fixture-app.js";
import { collectStartupWarnings, runDoctor } from "./app.js";

let cluster: CitusCluster;
let coordinator: CitusServer;
let node: CitusServer;

/** The errors and warnings of `doctor`, as "level check". */
async function diagnose({ url }: { url: string }, schema: string): Promise<string[]> {
  const db = drizzle(url);
  const findings = await runDoctor(db, schema);
  await db.$client.end();
  return findings.flatMap(({ level, check }) => (level === "hint" ? [] : `${level} ${check}`));
}

const addTriggers = (server: CitusServer, schema: string): Promise<unknown> =>
  server.rows(citusSql(tableNames({ schema })));

describe.skipIf(CITUS_PROGRAMS === undefined)("layouts on Citus (needs CITUS_POSTGRES_BIN)", () => {
  beforeAll(async () => {
    cluster = await startCitusCluster(2);
    [coordinator, node] = cluster.servers as [CitusServer, CitusServer];
    await coordinator.rows("create table plans (id integer primary key)");
    await coordinator.rows("select create_reference_table('plans')");
  });
  afterAll(() => cluster.dispose());

  test("the migration shares a transaction with migrations that distribute tables", async () => {
    const distribute = (table: string): string[] => [
      `create table ${table} (tenant integer)`,
      `select create_distributed_table('${table}', 'tenant', shard_count => 4)`,
      `create index on ${table} (tenant)`,
    ];
    const options = { before: distribute("earlier"), after: distribute("later") };
    await installQueue(cluster, coordinator, { schema: "public" }, options);
    expect(await diagnose(coordinator, "public")).toEqual([]);
    expect(await node.rows("select from later")).toEqual([]);
  });

  test("a node refuses the triggers until the coordinator has distributed their table", async () => {
    await installQueue(cluster, node, { schema: "early" }, { hasTriggers: false });
    await expect(addTriggers(node, "early")).rejects.toThrow("first distribute the table");
    await prepareNodes(cluster);
    await addTriggers(node, "early");
    expect(await diagnose(node, "early")).toEqual([]);
  });

  test.for([0, 1])("missing and disabled triggers on server %i are errors", async (index) => {
    const [server, schema] = [cluster.servers[index] as CitusServer, `bare_${index}`];
    await installQueue(cluster, server, { schema }, { hasTriggers: false });
    expect(await diagnose(server, schema)).toEqual(["error citus"]);
    expect(await collectStartupWarnings(server.url, schema)).toEqual([
      expect.stringContaining("sql --citus"),
    ]);
    await addTriggers(server, schema);
    await server.rows(`alter table ${schema}.queue_steps disable trigger user`);
    expect(await diagnose(server, schema)).toEqual(["error citus"]);
    await addTriggers(server, schema);
    expect(await diagnose(server, schema)).toEqual([]);
    expect(await collectStartupWarnings(server.url, schema)).toEqual([]);
  });

  test("an owner that is no superuser can add the triggers, and other roles can check them", async () => {
    await coordinator.rows(`create role owner login password '${PASSWORD}'`);
    await coordinator.rows(`create role reader login password '${PASSWORD}'`);
    await coordinator.rows("drop schema drizzle, drizzle_queue_citus cascade");
    expect(await diagnose(coordinator, "public")).toEqual(["error citus"]);
    await coordinator.rows("grant create on database postgres to owner");
    for (const server of cluster.servers)
      await server.rows("insert into pg_dist_authinfo values (0, 'owner', $1)", [
        `password=${PASSWORD}`,
      ]);
    const as = (username: string, server: CitusServer): CitusServer => ({
      ...server,
      url: Object.assign(new URL(server.url), { username }).href,
    });
    const owner = as("owner", coordinator);
    await installQueue({ ...cluster, coordinator: owner }, owner, { schema: "owned" });
    await coordinator.rows("grant usage on schema owned to reader");
    await coordinator.rows("grant select on all tables in schema owned to reader");
    expect(await diagnose(as("reader", coordinator), "owned")).toEqual([]);
    await prepareNodes(cluster);
    await addTriggers(coordinator, "public");
  });

  test("after a trigger's shards have moved, doctor warns and commits stay two-phase", async () => {
    await installQueue(cluster, node, { schema: "moved" });
    const other = cluster.nodes[1] as CitusServer;
    const shards = await coordinator.rows(
      `select shardid from citus_shards where table_name = 'drizzle_queue_citus.on_nodes'::regclass
       and nodeport = $1 order by shardid limit 2`,
      [node.port],
    );
    for (const { shardid } of shards)
      await coordinator.rows(
        "select citus_move_shard_placement($1, '127.0.0.1', $2, '127.0.0.1', $3, 'block_writes')",
        [shardid, node.port, other.port],
      );
    expect(await diagnose(node, "moved")).toEqual(["warning citus"]);
    const countPrepared = async () => (await node.rows("select from pg_dist_transaction")).length;
    const before = await countPrepared();
    await node.rows("delete from moved.queue_jobs");
    expect(await countPrepared()).toBeGreaterThan(before);
    await addTriggers(node, "moved");
    expect(await diagnose(node, "moved")).toEqual([]);
  });

  test.for([
    [
      "local",
      "citus_add_local_table_to_metadata('queue_jobs')",
      "undistribute_table('queue_jobs')",
    ],
    ["reference", "create_reference_table('queue_jobs')", "undistribute_table('queue_jobs')"],
    [
      "sharded",
      "create_distributed_table('queue_workers', 'id')",
      "undistribute_table('queue_workers')",
    ],
    ["tenant", "citus_schema_distribute('tenant')", "citus_schema_undistribute('tenant')"],
  ] as const)("a %s table is an error, which the manual repairs", async ([schema, cause, undo]) => {
    await installQueue(cluster, coordinator, { schema }, { hasTriggers: false });
    await coordinator.rows(`set search_path = ${schema}; select ${cause}`);
    const db = drizzle(coordinator.url);
    onTestFinished(() => db.$client.end());
    expect((await runDoctor(db, schema))[0]).toMatchObject({
      level: "error",
      fact: expect.stringContaining("Citus manages"),
    });
    const identities = await coordinator.rows(
      `select table_name as name from information_schema.columns where table_schema = $1 and is_identity = 'YES'`,
      [schema],
    );
    const tables = schema === "tenant" ? identities.map(({ name }) => name) : ["queue_jobs"];
    const repair = readManualSql("give the jobs table back")
      .replace(/alter table exports .*/, `select ${undo};`)
      .replaceAll(/alter table queue_jobs .*/g, (line) =>
        tables.map((name) => line.replace("queue_jobs", name)).join("\n"),
      );
    await coordinator.rows(`set search_path = ${schema}; ${repair}`);
    await addTriggers(coordinator, schema);
    expect(await diagnose(coordinator, schema)).toEqual([]);
  });

  test("a foreign key that pulls the jobs into the metadata is an error, which the manual repairs", async () => {
    const enqueue =
      "insert into queue_jobs (queue, name, payload, finished_at, status, outcome) values ('q', 'n', '1', now(), 'done', 'done') returning id";
    const [first] = await coordinator.rows(enqueue);
    await coordinator.rows(
      "create table exports (job_id bigint references queue_jobs, plan integer references plans)",
    );
    expect(await diagnose(coordinator, "public")).toEqual(["error citus"]);
    expect(await collectStartupWarnings(coordinator.url, "public")).toContainEqual(
      expect.stringContaining("Citus manages"),
    );
    const db = drizzle({ connection: { connectionString: coordinator.url, max: 1 } });
    onTestFinished(() => db.$client.end());
    await db.$client.query(readManualSql("give the jobs table back"));
    expect(await diagnose(coordinator, "public")).toEqual([]);
    const [second] = await coordinator.rows(enqueue);
    expect(Number(second?.["id"])).toBeGreaterThan(Number(first?.["id"]));
    expect(await coordinator.rows("select from queue_jobs")).toHaveLength(2);
  });

  test.for(DRIZZLE_MAJORS)(
    "drizzle-kit %s migrates the triggers, and then leaves them alone",
    async (major) => {
      const single = await startCitusCluster(1);
      const app = createFixtureApp(major);
      onTestFinished(() => single.dispose().then(app.remove));
      const kit = (...args: string[]) =>
        app.drizzleKit(args, { DATABASE_URL: single.coordinator.url });
      await kit("generate");
      await kit("generate", "--custom", "--name", "queue_citus");
      const custom = [...app.migrations().keys()].find((path) => path.includes("queue_citus"));
      writeFileSync(join(app.folder, "drizzle", String(custom)), citusSql(tableNames()));
      await kit("migrate");
      expect(await diagnose(single.coordinator, "public")).toEqual([]);
      expect(await kit("generate")).toContain(NOTHING_TO_GENERATE);
      const config = join(app.folder, "drizzle.config.ts");
      const filter = 'tablesFilter: ["!citus_*"], schemaFilter:';
      writeFileSync(config, readFileSync(config, "utf8").replace("schemaFilter:", filter));
      expect(await kit("push")).toContain(NOTHING_TO_PUSH);
    },
  );

  test("a server without other nodes needs no triggers", async () => {
    const single = await startCitusCluster(0);
    onTestFinished(() => single.dispose());
    await installQueue(single, single.coordinator, { schema: "public" }, { hasTriggers: false });
    expect(await diagnose(single.coordinator, "public")).toEqual([]);
    await addTriggers(single.coordinator, "public");
    expect(await diagnose(single.coordinator, "public")).toEqual([]);
  });
});
