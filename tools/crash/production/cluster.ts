/**
 * A primary with one synchronous standby. Replication is never asynchronous: after a promotion,
 * commits wait for the next standby. So PostgreSQL itself loses no commit that it acknowledged.
 */
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import {
  findPostgresBinaries,
  postgresBinariesIn,
} from "../../../examples/support/postgres-binaries.js";
import { locatePostgres } from "../../../test/support/postgres-programs.js";
import { startPostgresServer } from "../../../test/support/postgres-server.js";
import { createTcpProxy, type TcpProxy } from "../../../test/support/tcp-proxy.js";
import { connectDirectly } from "../fleet/server-faults.js";
import { copyDataFolder, takeBaseBackup } from "./base-backup.js";
import { pollUntil } from "./poll.js";
import { createServer, type Server } from "./server.js";
import { CREATE_APP_TABLES } from "./tables.js";

export interface Cluster {
  /** Always leads to the current primary. */
  readonly url: string;
  readonly version: string;
  /** The standby's connection to the primary. The standby is its client. */
  readonly replication: TcpProxy;
  primary(): Server;
  start(): Promise<void>;
  /** Kills the primary, and restarts it. */
  crash(): Promise<void>;
  /** Kills the primary for good, promotes the standby, and gives it a new standby. */
  failOver(): Promise<void>;
  /** Kills the servers and deletes their data. Synchronous, so it can run on exit. */
  dispose(): void;
}

const projectFolder = fileURLToPath(new URL("../../..", import.meta.url));

const SETTINGS: Readonly<Record<string, string>> = {
  fsync: "on",
  synchronous_commit: "on",
  synchronous_standby_names: "*",
  listen_addresses: "127.0.0.1",
  unix_socket_directories: "",
  max_connections: "800",
  wal_keep_size: "128MB",
  wal_retrieve_retry_interval: "100ms",
  // A killed server would leave POSIX segments behind. These files go with its data folder.
  dynamic_shared_memory_type: "mmap",
  log_line_prefix: "%m [%p] %a %e ",
  log_timezone: "UTC",
};

/** Creates the first primary's data. Each server will write a log to `logFolder`. */
export async function createCluster(logFolder: string): Promise<Cluster> {
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-cluster-"));
  chmodSync(folder, 0o755);
  const location = locatePostgres();
  const { postgres: program, version } =
    "programs" in location
      ? postgresBinariesIn(location.programs)
      : findPostgresBinaries(location.installedIn, folder);
  const url = await createMigratedData(join(folder, "server-0"));
  const endpoint = await createTcpProxy(url, { forwardsResets: true });
  const replication = await createTcpProxy(url, { forwardsResets: true });
  const settings = { ...SETTINGS, primary_conninfo: replication.url };
  let serverCount = 0;
  const createNextServer = (): Promise<Server> => {
    const name = `server-${serverCount++}`;
    const logFile = join(logFolder, `${name}.log`);
    return createServer({ program, url, settings, logFile, dataFolder: join(folder, name) });
  };
  let primary: Server = await createNextServer();
  let standby: Server = await createNextServer();
  const followPrimary = (): void => {
    for (const proxy of [endpoint, replication]) proxy.pointTo(primary.port);
  };
  followPrimary();
  const startStandby = async (): Promise<void> => {
    await takeBaseBackup(primary, standby.dataFolder);
    await standby.start();
    await waitForSynchronousStandby(primary);
  };
  /** Discards any traffic that a fault has stalled. */
  const resetReplication = (): void => {
    replication.cut();
    replication.resume();
  };
  return {
    url: endpoint.url,
    version,
    replication,
    primary: () => primary,
    start: () => primary.start().then(startStandby),
    async crash() {
      await primary.kill();
      resetReplication();
      await primary.start();
      await waitForSynchronousStandby(primary);
    },
    async failOver() {
      await primary.dispose();
      resetReplication();
      await standby.query("select pg_promote()");
      [primary, standby] = [standby, await createNextServer()];
      followPrimary();
      await startStandby();
    },
    dispose() {
      for (const proxy of [endpoint, replication]) void proxy.close();
      void Promise.allSettled([primary.dispose(), standby.dispose()]);
      rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
    },
  };
}

/** Creates a data folder with the queue's and the app's tables. Returns a URL with its password. */
async function createMigratedData(dataFolder: string): Promise<string> {
  const server = await startPostgresServer();
  try {
    const client = await connectDirectly(server.url);
    await migrate(drizzle(client), { migrationsFolder: join(projectFolder, "drizzle") });
    await client.query(CREATE_APP_TABLES);
    // Every backup would copy their files, and every recovery would sync them.
    for (const template of ["template0", "template1"]) {
      await client.query(`alter database ${template} is_template false`);
      await client.query(`drop database ${template}`);
    }
    const { rows } = await client.query<{ data_directory: string }>("show data_directory");
    await client.end();
    await server.stop("fast");
    await copyDataFolder(rows[0]?.data_directory ?? "", dataFolder);
    return server.url;
  } finally {
    await server.dispose();
  }
}

async function waitForSynchronousStandby(primary: Server): Promise<void> {
  const find = "select from pg_stat_replication where sync_state = 'sync' and state = 'streaming'";
  if (!(await pollUntil(async () => (await primary.query(find)).length > 0, 120_000)))
    throw new Error("The standby did not become synchronous.");
}
