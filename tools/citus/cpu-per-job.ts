/**
 * Measures the CPU time of each Citus server per job, in the layouts of docs/reference/citus.md. Linux only.
 *
 * A job is an enqueue and a `commit`. Each inserts one row into a distributed table.
 */
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import { z } from "zod";
import { childrenCpuMs } from "../bench/cpu-time.js";
import { type CitusCluster, type CitusServer, startCitusCluster } from "./cluster.js";
import { findKeyPerNode, installQueue, prepareNodes } from "./layouts.js";

const WARM_UP_JOBS = 1_000;
const MEASURED_JOBS = 4_000;
/** The concurrent enqueues, and the concurrency of the worker, for each queue. */
const CONCURRENCY = 8;

interface Setup {
  readonly name: string;
  readonly hasTriggers?: boolean;
  /** Each queue's server, and the tenants that its jobs write for. */
  readonly queues: readonly (readonly [CitusServer, readonly number[]])[];
}

async function openQueue(server: CitusServer, schema: string, tenants: readonly number[]) {
  const db = drizzle({ connection: { connectionString: server.url, idleTimeoutMillis: 0 } });
  const queue = createQueue({ jobs: { job: defineJob({ payload: z.int() }) }, tables: { schema } });
  const write = (tenant: number) => sql`insert into writes values (${tenant})`;
  let done = 0;
  const worker = createWorker({
    queue,
    db,
    concurrency: CONCURRENCY,
    instrumentation: { event: ({ type }) => void (done += Number(type === "job.done")) },
    handlers: {
      async job({ payload, commit }) {
        await commit((tx) => tx.execute(write(payload)));
      },
    },
  });
  await worker.start();
  let sent = 0;
  const produce = async (until: number): Promise<void> => {
    while (sent < until) {
      const tenant = Number(tenants[sent++ % tenants.length]);
      await db.transaction(async (tx) => {
        await tx.execute(write(tenant));
        await queue.enqueue(tx, "job", tenant);
      });
    }
  };
  return {
    async run(count: number): Promise<void> {
      const until = sent + count;
      await Promise.all(Array.from({ length: CONCURRENCY }, () => produce(until)));
      const isFinished = (): boolean => done >= until;
      while (!isFinished()) await sleep(10);
    },
    close: () => worker.stop().then(() => db.$client.end()),
  };
}

/** Returns the CPU milliseconds per job of each server. */
async function measure(cluster: CitusCluster, setup: Setup, schema: string): Promise<number[]> {
  const { queues, hasTriggers = true } = setup;
  for (const [server] of queues) await installQueue(cluster, server, { schema }, { hasTriggers });
  const pids = await Promise.all(
    cluster.servers.map(async (server) => {
      const [row] = await server.rows("select pg_read_file('postmaster.pid') as file");
      return Number.parseInt(row?.["file"], 10);
    }),
  );
  const apps = await Promise.all(queues.map(([server, keys]) => openQueue(server, schema, keys)));
  const run = (count: number) => Promise.all(apps.map((app) => app.run(count / apps.length)));
  await run(WARM_UP_JOBS);
  const before = pids.map((pid) => childrenCpuMs(pid, []));
  await run(MEASURED_JOBS);
  const used = pids.map((pid, index) => childrenCpuMs(pid, []) - Number(before[index]));
  await Promise.all(apps.map((app) => app.close()));
  return used.map((ms) => ms / MEASURED_JOBS);
}

function listSetups({ coordinator, nodes }: CitusCluster, tenants: readonly number[]): Setup[] {
  const onNodes = (shift: number): Setup["queues"] =>
    nodes.map((node, index) => [node, [Number(tenants[(index + shift) % nodes.length])]]);
  return [
    { name: "A without triggers (unsafe)", hasTriggers: false, queues: [[coordinator, tenants]] },
    { name: "A", queues: [[coordinator, tenants]] },
    { name: "B without triggers (unsafe)", hasTriggers: false, queues: onNodes(0) },
    { name: "B", queues: onNodes(0) },
    ...(nodes.length > 1 ? [{ name: "B, data on the other node", queues: onNodes(1) }] : []),
  ];
}

const printRow = (...cells: unknown[]): boolean =>
  process.stdout.write(`| ${cells.join(" | ")} |\n`);

printRow("layout", "nodes", "coordinator", "node 1", "node 2");
process.stdout.write("|---|---|---|---|---|\n");
for (const nodeCount of [1, 2]) {
  const cluster = await startCitusCluster(nodeCount);
  try {
    await cluster.coordinator.rows("create table writes (tenant integer)");
    await cluster.coordinator.rows("select create_distributed_table('writes', 'tenant')");
    await prepareNodes(cluster);
    const setups = listSetups(cluster, await findKeyPerNode(cluster, "writes"));
    for (const [index, setup] of setups.entries()) {
      const used = await measure(cluster, setup, `queue_${index}`);
      printRow(setup.name, nodeCount, ...[0, 1, 2].map((nth) => used[nth]?.toFixed(2) ?? ""));
    }
  } finally {
    await cluster.dispose();
  }
}
