/** Starts a private Citus cluster from the PostgreSQL installation that CITUS_POSTGRES_BIN names. */
import process from "node:process";
import pg from "pg";
import {
  type PostgresServer,
  startPostgresServer,
} from "../../examples/support/postgres-server.js";

/** The folder with `initdb` and `postgres` of an installation that has Citus. */
export const CITUS_PROGRAMS: string | undefined = process.env["CITUS_POSTGRES_BIN"] || undefined;

export interface CitusServer extends PostgresServer {
  /** Runs SQL as the superuser, on a new connection. */
  rows<Row extends pg.QueryResultRow>(text: string, values?: unknown[]): Promise<Row[]>;
}

export interface CitusCluster {
  readonly coordinator: CitusServer;
  readonly nodes: readonly CitusServer[];
  /** The coordinator, then the nodes. */
  readonly servers: readonly CitusServer[];
  dispose(): Promise<void>;
}

/** The password of every role. Citus copies roles to the nodes, and logs in there with it. */
export const PASSWORD: string = crypto.randomUUID();

const SETTINGS = {
  shared_preload_libraries: "citus",
  max_prepared_transactions: "200",
  "citus.node_conninfo": "sslmode=disable",
  "citus.local_hostname": "127.0.0.1",
  // Callers run `recover_prepared_transactions` themselves.
  "citus.recover_2pc_interval": "-1",
};

export async function startCitusCluster(
  nodeCount: number,
  settings: Readonly<Record<string, string>> = {},
): Promise<CitusCluster> {
  if (CITUS_PROGRAMS === undefined)
    throw new Error("Set CITUS_POSTGRES_BIN to the bin folder of a PostgreSQL with Citus.");
  const start = (): Promise<CitusServer> => startServer({ ...SETTINGS, ...settings });
  const coordinator = await start();
  const nodes = await Promise.all(Array.from({ length: nodeCount }, start));
  await coordinator.rows("select citus_set_coordinator_host('127.0.0.1', $1)", [coordinator.port]);
  for (const { port } of nodes)
    await coordinator.rows("select citus_add_node('127.0.0.1', $1)", [port]);
  const servers = [coordinator, ...nodes];
  return {
    coordinator,
    nodes,
    servers,
    async dispose() {
      await Promise.all(servers.map((server) => server.stop("immediate").then(server.dispose)));
    },
  };
}

async function startServer(settings: Readonly<Record<string, string>>): Promise<CitusServer> {
  const server = await startPostgresServer({ programs: CITUS_PROGRAMS, settings });
  await query(server.url, `alter role postgres password '${PASSWORD}'`);
  const url = Object.assign(new URL(server.url), { password: PASSWORD }).href;
  await query(url, "create extension citus");
  await query(url, "insert into pg_dist_authinfo values (0, 'postgres', $1)", [
    `password=${PASSWORD}`,
  ]);
  return { ...server, url, rows: (text, values) => query(url, text, values) };
}

async function query<Row extends pg.QueryResultRow>(
  url: string,
  text: string,
  values?: unknown[],
): Promise<Row[]> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  try {
    return [await client.query<Row>(text, values)].flat().at(-1)?.rows ?? [];
  } finally {
    await client.end();
  }
}
