/** Installs queues on a Citus cluster as docs/reference/citus.md describes, with Drizzle's own migrator. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type * as Kit from "drizzle-kit/api";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import { createQueueTables } from "drizzle-queue/schema";
import { citusSql } from "../../src/db/citus.js";
import { type TableOptions, tableNames } from "../../src/db/table-names.js";
import type { CitusCluster, CitusServer } from "./cluster.js";

// The ES module build of drizzle-kit's API cannot load Node's built-in modules.
const kit: typeof Kit = createRequire(import.meta.url)("drizzle-kit/api");

const readProjectFile = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");

/** Returns the SQL block of docs/reference/citus.md that starts with this comment. */
export function readManualSql(title: string): string {
  const [, rest] = readProjectFile("docs/reference/citus.md").split(`\`\`\`sql\n-- ${title}\n`);
  if (rest === undefined) throw new Error(`docs/reference/citus.md has no block "${title}".`);
  return rest.slice(0, rest.indexOf("```"));
}

/** Runs the step of layout B that all nodes share. */
export async function prepareNodes({ coordinator }: CitusCluster): Promise<void> {
  for (const statement of readManualSql("on the coordinator").trim().split("\n"))
    await coordinator.rows(statement);
}

const idRangeSql = (jobsTable: string, shard: number): readonly string[] => [
  readProjectFile("examples/shards/id-range.sql").replace("public.queue_jobs", jobsTable),
  `select set_job_id_range(${shard})`,
];

export interface InstallOptions {
  readonly hasTriggers?: boolean;
  /** Migrations of the app, which run first in the same transaction. */
  readonly before?: readonly string[];
  readonly after?: readonly string[];
}

/** Creates the queue's tables and triggers on the coordinator (layout A) or a node (layout B). */
export async function installQueue(
  { coordinator, servers }: CitusCluster,
  server: CitusServer,
  place: TableOptions & { readonly schema: string },
  { hasTriggers = true, before = [], after = [] }: InstallOptions = {},
): Promise<void> {
  const tables = await kit.generateMigration(
    kit.generateDrizzleJson({}),
    kit.generateDrizzleJson({ ...createQueueTables(place) }),
  );
  const triggers = hasTriggers ? [citusSql(tableNames(place))] : [];
  const isNode = server !== coordinator;
  const range = isNode ? idRangeSql(tableNames(place).jobs, servers.indexOf(server)) : [];
  const migrationsFolder = writeMigrations([...before, ...tables, ...triggers, ...range, ...after]);
  const options = isNode ? "?options=-c%20citus.enable_ddl_propagation%3Doff" : "";
  const db = drizzle(server.url + options);
  try {
    await migrate(db, { migrationsFolder, migrationsTable: `migrations_${place.schema}` });
  } finally {
    await db.$client.end();
    rmSync(migrationsFolder, { recursive: true });
  }
}

function writeMigrations(migrations: readonly string[]): string {
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-migrations-"));
  mkdirSync(join(folder, "meta"));
  for (const [index, text] of migrations.entries())
    writeFileSync(join(folder, `${index}.sql`), text);
  const entries = migrations.map((_, idx) => ({ idx, when: idx + 1, tag: String(idx) }));
  writeFileSync(join(folder, "meta/_journal.json"), JSON.stringify({ entries }));
  return folder;
}

/** For each node, a value of the table's distribution column whose rows are on that node. */
export async function findKeyPerNode(cluster: CitusCluster, table: string): Promise<number[]> {
  const keys = new Map<number | undefined, number>();
  for (let key = 1; keys.size < cluster.nodes.length; key += 1) {
    const [row] = await cluster.coordinator.rows<{ nodeport: number }>(
      readManualSql("the node of a key"),
      [table, key],
    );
    keys.set(row?.nodeport, key);
  }
  return cluster.nodes.map(({ port }) => Number(keys.get(port)));
}
