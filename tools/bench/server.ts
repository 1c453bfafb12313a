import { spawnSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import pg from "pg";
import { startPostgresServer } from "../../examples/support/postgres-server.js";
import { createCostReader, readPostmasterPid } from "./cpu-time.js";
import type { ServerCost, Store } from "./store.js";

/** The server that all contenders of a run share. */
export interface BenchServer extends Store {
  /** The postmaster's pid. */
  readonly pid: number;
  /** Reaches the server without simulated latency. */
  readonly directUrl: string;
  readonly version: string;
  /** Where the binaries come from: the system or npm. */
  readonly build: string;
  /** The median duration of a minimal commit. */
  readonly commitMs: number;
  /** Every setting that was given to the server. */
  readonly settings: Readonly<Record<string, string>>;
  create(database: string, template?: string): Promise<void>;
  /** Runs a statement on a temporary connection. */
  query<Row extends object>(database: string, text: string): Promise<readonly Row[]>;
  /** Opens a connection for repeated queries. The caller closes it. */
  connect(database: string): Promise<pg.Client>;
  /** Waits up to 5 s for a database's sessions to exit, which flushes their statistics. */
  waitForDisconnects(database: string): Promise<void>;
  dispose(): Promise<void>;
}

/**
 * Default durability, with checkpoints postponed so that full-page images do not inflate the
 * measured WAL.
 */
const DURABLE_SETTINGS = {
  fsync: "on",
  synchronous_commit: "on",
  full_page_writes: "on",
  shared_buffers: "1GB",
  max_wal_size: "32GB",
  checkpoint_timeout: "1d",
  max_connections: "300",
  // Tracking stays off until a benchmark enables it for its database.
  shared_preload_libraries: "pg_stat_statements",
  "pg_stat_statements.track": "none",
};

/**
 * Finds the system's PostgreSQL binaries, which are built like production servers. The npm binaries
 * are optimised for size (-Os), which slows server-heavy libraries by a third.
 */
function findSystemBinaries(): string | undefined {
  const pgConfig = spawnSync("pg_config", ["--bindir"], { encoding: "utf8" });
  const folders = [pgConfig.stdout?.trim(), ...debianBinFolders()];
  return folders.find((folder) => folder && existsSync(join(folder, "postgres")));
}

/** Lists Debian's PostgreSQL `bin` folders, newest version first. */
function debianBinFolders(): readonly string[] {
  const root = "/usr/lib/postgresql";
  if (!existsSync(root)) return [];
  const versions = readdirSync(root).toSorted((a, b) => Number(b) - Number(a));
  return versions.map((version) => join(root, version, "bin"));
}

/** Starts PostgreSQL. If `isDurable` is false, fsync is off for all libraries. */
export async function startBenchServer(
  isDurable: boolean,
  overrides: Readonly<Record<string, string>> = {},
): Promise<BenchServer> {
  const settings = { ...DURABLE_SETTINGS, ...(isDurable ? {} : { fsync: "off" }), ...overrides };
  const programs = findSystemBinaries();
  const server = await startPostgresServer({ settings, programs });
  const urlOf = (database: string): string => server.url.replace(/\/postgres$/, `/${database}`);
  const connect = (database: string): Promise<pg.Client> => connectTo(urlOf(database));
  /**
   * Loads a copied database into shared buffers, where recently enqueued jobs would normally be.
   */
  const prewarm = async (database: string): Promise<void> => {
    const client = await connect(database);
    await client.query("create extension pg_prewarm");
    await client.query("select pg_prewarm(oid) from pg_class where relkind in ('r', 'i', 't')");
    await client.query("drop extension pg_prewarm");
    await client.end();
  };
  const adminClient = await connect("postgres");
  return {
    directUrl: server.url,
    version: server.version,
    build: programs === undefined ? "from npm, optimised for size" : "system build",
    settings,
    commitMs: await measureCommitMs(adminClient),
    urlOf,
    connect,
    async create(database, template) {
      if (template === undefined)
        return void (await adminClient.query(`create database ${database}`));
      // `file_copy` would force a checkpoint, adding full-page images to the WAL measured next.
      await adminClient.query(`create database ${database} template ${template} strategy wal_log`);
      await prewarm(database);
    },
    async drop(database) {
      await adminClient.query(`drop database if exists ${database} with (force)`);
    },
    async query(database, text) {
      const client = await connect(database);
      try {
        return (await client.query(text)).rows;
      } finally {
        await client.end();
      }
    },
    pid: await readPostmasterPid(adminClient),
    cost: await createCostReader(adminClient),
    async waitForDisconnects(database) {
      for (const untilMs = performance.now() + 5_000; performance.now() < untilMs; ) {
        const text = "select count(*)::int as sessions from pg_stat_activity where datname = $1";
        if ((await adminClient.query(text, [database])).rows[0].sessions === 0) return;
        await new Promise((resolve) => setTimeout(resolve, 10));
      }
    },
    async dispose() {
      await adminClient.end();
      await server.dispose();
    },
  };
}

export async function connectTo(connectionString: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString });
  await client.connect();
  return client;
}

/** Measures median commit latency. Each transaction writes a little WAL to force a flush. */
async function measureCommitMs(client: pg.Client): Promise<number> {
  const durationsMs: number[] = [];
  for (let count = 0; count < 200; count += 1) {
    const startedAtMs = performance.now();
    await client.query("select pg_logical_emit_message(true, 'bench', '')");
    durationsMs.push(performance.now() - startedAtMs);
  }
  return durationsMs.toSorted((a, b) => a - b)[100] ?? Number.NaN;
}

export function costDelta(before: ServerCost, after: ServerCost): ServerCost {
  return { cpuMs: after.cpuMs - before.cpuMs, walBytes: after.walBytes - before.walBytes };
}
