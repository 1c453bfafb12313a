import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { drizzleExecutor } from "../../../src/db/executor.js";
import { tableNames } from "../../../src/db/table-names.js";
import {
  findSnapshotHolders,
  toSnapshotFinding,
} from "../../../src/operator/doctor/check-snapshots.js";
import { type PostgresServer, startPostgresServer } from "../../support/postgres-server.js";
import { NEVER_MS } from "../../support/timing.js";
import { waitUntil } from "../../support/wait-until.js";

// A write transaction holds back the xmin horizon of every database in the cluster, so these tests
// use a dedicated server.
let server: PostgresServer;
let owner: pg.Client;
const clients: pg.Client[] = [];

beforeAll(async () => {
  server = await startPostgresServer({
    settings: { max_prepared_transactions: "1", autovacuum: "off" },
  });
  owner = new pg.Client(server.url);
  await owner.connect();
  await owner.query("create role analyst login password 'a'; create role app login password 'a'");
});
afterEach(async () => {
  await Promise.all(clients.splice(0).map((client) => client.end()));
  await waitUntil(
    "no session holds a snapshot",
    async () => (await getSnapshotFindings(owner)).length === 0,
  );
});
afterAll(async () => {
  await owner.end();
  await server.dispose();
});

async function connect(user: string | undefined, query = "application_name=report") {
  const url = new URL(`?${query}`, server.url);
  if (user !== undefined) Object.assign(url, { username: user, password: "a" });
  const client = new pg.Client(url.href);
  clients.push(client);
  await client.connect();
  return client;
}

/** Returns what `doctor` reports to this session about snapshots of at least the given age. */
async function getSnapshotFindings(
  client: pg.Client,
  age = { ms: 0, transactions: 0 },
): Promise<string[]> {
  const queue = { executor: drizzleExecutor(drizzle(client)), tables: tableNames() };
  return (await findSnapshotHolders(queue, age)).map((holder) => toSnapshotFinding(holder).fact);
}

async function begin(client: pg.Client, first = "select 1"): Promise<number> {
  await client.query(`begin isolation level repeatable read; ${first}`);
  return (await client.query("select pg_backend_pid() as pid")).rows[0].pid;
}

async function consumeThreeXids(): Promise<void> {
  for (let n = 0; n < 3; n += 1) await owner.query("select pg_current_xact_id()");
}

test("reports the pid, application, role, database, state and age of a long-running transaction", async () => {
  const pid = await begin(await connect("analyst"));
  // A READ COMMITTED transaction holds no snapshot between statements.
  await (await connect("app")).query("begin; select 1");
  expect(await getSnapshotFindings(owner, { ms: NEVER_MS, transactions: 0 })).toEqual([]);
  expect(await getSnapshotFindings(owner)).toEqual([
    expect.stringMatching(
      `^Process ${pid} \\("report"\\) has had a transaction open for \\d+ s\\. .* the role analyst in the database postgres, and is idle in transaction\\.$`,
    ),
  ]);
});

test("doctor gives an old snapshot's age as a transaction count if its role lacks pg_read_all_stats", async () => {
  const pid = await begin(await connect("analyst"));
  const app = await connect("app");
  const age = { ms: NEVER_MS, transactions: 3 };
  expect(await getSnapshotFindings(app, age)).toEqual([]);
  await consumeThreeXids();
  expect(await getSnapshotFindings(app, age)).toEqual([
    expect.stringMatching(
      `^Process ${pid} \\("report"\\) .* open for 3 transactions\\. .* the role analyst .* pg_read_all_stats`,
    ),
  ]);
});

test("doctor blames an old write transaction for blocking vacuum, not the newer sessions that share its xmin", async () => {
  const pid = await begin(await connect("analyst"), "select pg_current_xact_id()");
  await consumeThreeXids();
  await begin(await connect("analyst"));
  expect(
    await getSnapshotFindings(await connect("app"), { ms: NEVER_MS, transactions: 3 }),
  ).toEqual([expect.stringContaining(`Process ${pid} `)]);
});

test("doctor reports a prepared (two-phase) transaction that holds back vacuum", async () => {
  await (await connect("analyst")).query("begin; prepare transaction 'transfer 7'");
  const facts = await getSnapshotFindings(await connect("app"));
  await owner.query("rollback prepared 'transfer 7'");
  expect(facts).toEqual([
    expect.stringMatching(/^The prepared transaction transfer 7 .* role analyst in the database/),
  ]);
});

/**
 * Simulates a streaming standby that sends hot standby feedback with the current transaction id.
 */
async function simulateStandby(slot: string): Promise<void> {
  const standby = await connect(undefined, "application_name=replica&replication=true");
  const { rows } = await owner.query(
    "select pg_current_xact_id()::text::int as xid, pg_current_wal_flush_lsn()::text as lsn",
  );
  const started = new Promise((resolve) => standby.connection.once("replicationStart", resolve));
  // This query rejects when the connection closes, which is how the stream ends.
  standby.query(`START_REPLICATION ${slot} PHYSICAL ${rows[0].lsn}`).catch(() => undefined);
  await started;
  // CopyData with a hot standby feedback message: its time, then xmin and catalog_xmin with their
  // epochs.
  const feedback = Buffer.alloc(30);
  feedback.write("d");
  feedback.writeInt32BE(29, 1);
  feedback.write("h", 5);
  feedback.writeUInt32BE(rows[0].xid, 14);
  standby.connection.stream.write(feedback);
}

test("reports a standby that retains an old snapshot, even if doctor's role cannot see its session", async () => {
  await simulateStandby("");
  await consumeThreeXids();
  const app = await connect("app");
  await waitUntil(
    "the feedback has arrived",
    async () => (await getSnapshotFindings(app)).length > 0,
  );
  expect(await getSnapshotFindings(app, { ms: NEVER_MS, transactions: 3 })).toEqual([
    expect.stringMatching(/^The standby behind process \d+ \("replica"\) .* is 4 transactions old/),
  ]);
});

test("reports a replication slot whose standby has disconnected", async () => {
  await owner.query("select pg_create_physical_replication_slot('replica')");
  await simulateStandby("SLOT replica");
  await waitUntil(
    "the feedback has arrived",
    async () => (await getSnapshotFindings(owner)).length > 0,
  );
  await clients.pop()?.end();
  await waitUntil("the replication slot is inactive", async () => {
    return (await owner.query("select from pg_replication_slots where active")).rowCount === 0;
  });
  const facts = await getSnapshotFindings(await connect("app"));
  await owner.query("select pg_drop_replication_slot('replica')");
  expect(facts).toEqual([expect.stringMatching(/^The replication slot replica is retaining/)]);
});
