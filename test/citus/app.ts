/** An app whose tables Citus distributes, with a queue on one of its servers. */
import { type SQL, sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import type { PgExecutor } from "../../src/db/executor.js";
import { tableNames } from "../../src/db/table-names.js";
import type { Finding } from "../../src/operator/doctor/finding.js";
import { runDoctorChecks } from "../../src/operator/doctor/run-checks.js";
import type { CitusCluster } from "../../tools/citus/cluster.js";
import { findKeyPerNode, prepareNodes } from "../../tools/citus/layouts.js";
import { createEventSpy } from "../support/events.js";

/** Layout A has its queue on the coordinator. In layout B, the tests use that of the first node. */
export const LAYOUTS = [
  { layout: "A", home: 0 },
  { layout: "B", home: 1 },
] as const;

/** Creates the app's tables, and returns a tenant for each node. */
export async function createAppTables(cluster: CitusCluster): Promise<number[]> {
  for (const statement of [
    "create table writes (tenant integer, item text)",
    "select create_distributed_table('writes', 'tenant', shard_count => 4)",
    "create table shared_writes (item text)",
    "select create_reference_table('shared_writes')",
  ])
    await cluster.coordinator.rows(statement);
  await prepareNodes(cluster);
  return findKeyPerNode(cluster, "writes");
}

export const insertWrite = (tenant: number | undefined, item: string): SQL =>
  sql`insert into writes values (${tenant}, ${item})`;

/** Returns all findings of `doctor`. */
export async function runDoctor(db: PgExecutor, schema: string): Promise<readonly Finding[]> {
  const options = { tables: tableNames({ schema }), isPooled: false };
  return (await runDoctorChecks(db, options)).findings;
}

/** Starts and stops a worker, and returns its warnings about Citus. */
export async function collectStartupWarnings(url: string, schema: string): Promise<string[]> {
  const [db, spy] = [drizzle(url), createEventSpy()];
  const queue = createQueue({
    jobs: { job: defineJob({ payload: z.void() }) },
    tables: { schema },
  });
  const worker = createWorker({ queue, db, handlers: { job() {} }, instrumentation: spy.listener });
  try {
    await worker.start();
  } finally {
    await worker.stop();
    await db.$client.end();
  }
  return spy
    .all("statement.errored")
    .flatMap(({ statement, error }) => (statement === "check citus" ? error.message : []));
}
