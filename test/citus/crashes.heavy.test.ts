/**
 * Kills each server of a Citus cluster between the two halves of a commit.
 *
 * Every server names a synchronous standby that does not exist. So a transaction that turns on
 * `synchronous_commit` on a server stops there, just after its COMMIT or PREPARE became durable.
 */
import { sql } from "drizzle-orm";
import { createQueue, defineJob, type TxOf } from "drizzle-queue";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import {
  CITUS_PROGRAMS,
  type CitusCluster,
  type CitusServer,
  startCitusCluster,
} from "../../tools/citus/cluster.js";
import { installQueue } from "../../tools/citus/layouts.js";
import { type AppDatabase, DRIVERS } from "../support/drivers.js";
import { waitUntil } from "../support/wait-until.js";
import { createAppTables, insertWrite, LAYOUTS } from "./app.js";

type Tx = TxOf<AppDatabase["db"]>;

const CALLS = ["enqueue", "commit", "step.commit"] as const;
const SERVERS = ["the coordinator", "node 1", "node 2"] as const;
/** Where the app writes, with the number of rows. */
const ROW_COUNTS = { "node 1": 1, "node 2": 1, "both nodes": 2, "reference table": 1 } as const;
const TARGETS = Object.keys(ROW_COUNTS) as (keyof typeof ROW_COUNTS)[];

const item = z.object({ id: z.string(), call: z.enum(CALLS), target: z.enum(TARGETS) });
type Item = z.infer<typeof item>;

interface Crash {
  readonly schema: string;
  /** The indexes of the queue's server and of the one to kill. */
  readonly home: number;
  readonly victim: number;
  /** Which half of each commit is durable at the time of the kill. */
  readonly durable: "the app's half" | "the queue's half";
}

let cluster: CitusCluster;
let tenants: number[];
const serverAt = (index: number): CitusServer => cluster.servers[index] as CitusServer;

async function write(tx: Tx, { id, target }: Item): Promise<void> {
  if (target === "reference table") await tx.execute(sql`insert into shared_writes values (${id})`);
  for (const [index, tenant] of tenants.entries())
    if (target === "both nodes" || target === SERVERS[index + 1])
      await tx.execute(insertWrite(tenant, id));
}

/** Makes the transaction stop in its COMMIT. Citus passes `set local` on, but not `set_config`. */
async function holdCommit(tx: Tx, { home, durable }: Crash, { target }: Item): Promise<void> {
  const holdsHome = durable === "the queue's half" || target === SERVERS[home];
  if (!holdsHome) {
    await tx.execute(sql`set local citus.propagate_set_commands = 'local'`);
    await tx.execute(sql`set local synchronous_commit = on`);
  }
  await tx.execute(
    sql`select set_config('synchronous_commit', ${holdsHome ? "on" : "local"}, true)`,
  );
}

/** Creates a worker, and a job or transaction of every call and target. Each is held once. */
async function startApp(crash: Crash, { driver, open }: (typeof DRIVERS)[number]) {
  const { schema, home, victim, durable } = crash;
  const app = open(serverAt(home).url, { max: 20 });
  // node-postgres emits an error on a client that is in use when its server dies.
  const pool = app.db.$client;
  if (pool instanceof pg.Pool) pool.on("connect", (client) => client.on("error", () => undefined));
  // While another server restarts, the queue's own still hands out jobs, whose writes fail. These
  // retries outlast the test's timeout, so a slow restart cannot use them up.
  const retries = { maxAttempts: 1_000, backoff: { milliseconds: 250 } };
  const job = defineJob({ payload: item, queue: driver, lease: { seconds: 10 }, ...retries });
  const queue = createQueue({ jobs: { job }, tables: { schema }, instrumentation: { event() {} } });
  const items = CALLS.flatMap((call) =>
    TARGETS.map((target) => {
      return { id: [schema, victim, durable, driver, call, target].join(), call, target };
    }),
  );
  const held = new Set<string>();
  const acknowledged = new Set<string>();
  const writeHeldOnce = async (tx: Tx, each: Item): Promise<void> => {
    await write(tx, each);
    if (!held.has(each.id)) await holdCommit(tx, crash, each);
    held.add(each.id);
  };
  const worker = createWorker({
    queue,
    db: app.db,
    concurrency: items.length,
    handlers: {
      async job({ payload, commit, step }) {
        const effect = (tx: Tx): Promise<void> => writeHeldOnce(tx, payload);
        if (payload.call === "commit") await commit(effect);
        if (payload.call === "step.commit") await step.commit("write", effect);
      },
    },
  });
  let stopped: Promise<void> | undefined;
  const stop = (): Promise<void> => (stopped ??= worker.stop().then(app.close));
  // After a failure, this runs once `afterEach` has ended the held commits that it would wait for.
  onTestFinished(stop);
  for (const each of items.filter(({ call }) => call !== "enqueue")) {
    await queue.enqueueNow(app.db, "job", each);
    acknowledged.add(each.id);
  }
  const enqueue = async (each: Item): Promise<void> => {
    await app.db.transaction(async (tx) => {
      await queue.enqueue(tx, "job", each);
      await writeHeldOnce(tx, each);
    });
    acknowledged.add(each.id);
  };
  const enqueues = Promise.allSettled(items.filter(({ call }) => call === "enqueue").map(enqueue));
  await waitUntil("the enqueues have written", () => held.size === TARGETS.length);
  return { items, acknowledged, enqueues, worker, stop };
}

const HELD_SQL = "from pg_stat_activity where wait_event = 'SyncRep'";

/** Counts transactions, each of which may be held on several servers. */
async function countHeld(): Promise<number> {
  const text = `select coalesce(substring(application_name from 'gpid=(\\d+)'),
    citus_calculate_gpid(citus_nodeid_for_gpid(citus_backend_gpid()), pid)::text) as id ${HELD_SQL}`;
  const held = await Promise.all(cluster.servers.map((server) => server.rows(text)));
  return new Set(held.flat().map(({ id }) => id)).size;
}

/** Releases held commits and runs Citus's recovery. Returns true once nothing is left to do. */
async function recover({ schema, home }: Crash): Promise<boolean> {
  const pending: unknown[] = await serverAt(home).rows(
    `select id from ${schema}.queue_jobs where finished_at is null`,
  );
  for (const server of cluster.servers)
    pending.push(...(await server.rows(`select pg_cancel_backend(pid) ${HELD_SQL}`)));
  await serverAt(home).rows("select recover_prepared_transactions()");
  for (const server of cluster.servers)
    pending.push(...(await server.rows("select gid from pg_prepared_xacts")));
  return pending.length === 0;
}

/** Runs one crash, and describes each item whose job and writes do not match. */
async function findViolations(crash: Crash): Promise<string[]> {
  // A worker that stopped before it had reconnected has left its row, which enqueues would notify.
  await serverAt(crash.home).rows(`delete from ${crash.schema}.queue_workers`);
  const apps = await Promise.all(DRIVERS.map((driver) => startApp(crash, driver)));
  const items = apps.flatMap((app) => app.items);
  // Only now, since an enqueue notifies the other app's idle worker too, and a held NOTIFY would
  // keep all others from their COMMIT.
  await Promise.all(apps.map(({ worker }) => worker.start()));
  await waitUntil("every commit is held", async () => (await countHeld()) === items.length);
  await serverAt(crash.victim).restart("immediate");
  await waitUntil("every job has finished", () => recover(crash), { intervalMs: 200 });
  await Promise.all(apps.map(({ enqueues }) => enqueues));
  await Promise.all(apps.map((app) => app.stop()));
  const jobs = await serverAt(crash.home).rows<{ id: string; outcome: string }>(
    `select payload->>'id' as id, outcome from ${crash.schema}.queue_jobs`,
  );
  const writes = await cluster.coordinator.rows<{ item: string }>(
    "select item from writes union all select item from shared_writes",
  );
  return items.flatMap(({ id, call, target }) => {
    const outcomes = jobs.filter((job) => job.id === id).map(({ outcome }) => outcome);
    const times = writes.filter((row) => row.item === id).length / ROW_COUNTS[target];
    const isAcknowledged = apps.some(({ acknowledged }) => acknowledged.has(id));
    if (times === 1 && outcomes.join() === "done") return [];
    if (times === 0 && outcomes.length === 0 && !isAcknowledged) return [];
    return `${call} to ${target}: written ${times} times, job ${outcomes.join() || "lost"}`;
  });
}

async function setUpCluster(): Promise<void> {
  const settings = { synchronous_standby_names: "absent", synchronous_commit: "local" };
  cluster = await startCitusCluster(2, settings);
  tenants = await createAppTables(cluster);
  for (const { home } of LAYOUTS) {
    await installQueue(cluster, serverAt(home), { schema: `safe_${home}` });
    const bare = { schema: `bare_${home}` };
    await installQueue(cluster, serverAt(home), bare, { hasTriggers: false });
  }
}

describe.skipIf(CITUS_PROGRAMS === undefined)("crashes on Citus (needs CITUS_POSTGRES_BIN)", () => {
  beforeAll(setUpCluster);
  // A failed test leaves held commits and unfinished jobs, on which later tests would hang.
  afterEach(async ({ task }) => {
    if (task.result?.state === "fail") await cluster.dispose().then(setUpCluster);
  });
  afterAll(() => cluster.dispose());

  describe.for(LAYOUTS)("layout $layout", ({ home }) => {
    test("without the triggers, a crash loses jobs and doubles writes", async () => {
      const violations = await findViolations({
        schema: `bare_${home}`,
        home,
        victim: home,
        durable: "the app's half",
      });
      const expected = SERVERS.filter((_, index) => index > 0 && index !== home).flatMap((node) => [
        `enqueue to ${node}: written 1 times, job lost`,
        `commit to ${node}: written 2 times, job done`,
        `step.commit to ${node}: written 2 times, job done`,
      ]);
      expect(violations.toSorted()).toEqual(DRIVERS.flatMap(() => expected).toSorted());
    });

    describe.for(SERVERS)("killing %s", (name) => {
      test.for(["the app's half", "the queue's half"] as const)(
        "after %s of each commit loses and doubles nothing",
        async (durable) => {
          const crash = { schema: `safe_${home}`, home, victim: SERVERS.indexOf(name), durable };
          expect(await findViolations(crash)).toEqual([]);
        },
      );
    });
  });
});
