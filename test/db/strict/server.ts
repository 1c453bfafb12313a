/** A server with pgaudit, logical decoding and a synchronous standby. */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import pg from "pg";
import { startPostgresServer } from "../../../examples/support/postgres-server.js";
import { takeBaseBackup } from "../../../tools/crash/production/base-backup.js";
import { createServer } from "../../../tools/crash/production/server.js";
import { runInProcess } from "../../cli/in-process.js";
import { migrationsFolder } from "../../support/migrations.js";
import { requireInCi } from "../../support/programs.js";
import { waitUntil } from "../../support/wait-until.js";

const ROLES = ["enqueue", "app", "worker", "viewer", "operator"] as const;
export type Role = (typeof ROLES)[number];

const DEBIAN_FOLDER = "/usr/lib/postgresql";
/** JSON logs and pg_walinspect need PostgreSQL 15. */
const major = (existsSync(DEBIAN_FOLDER) ? readdirSync(DEBIAN_FOLDER) : []).findLast(
  (name) => Number(name) >= 15 && existsSync(join(DEBIAN_FOLDER, name, "lib/pgaudit.so")),
);
export const hasPgaudit: boolean = requireInCi("postgresql-<version>-pgaudit", major !== undefined);

const SETTINGS = {
  listen_addresses: "127.0.0.1",
  unix_socket_directories: "",
  fsync: "off",
  dynamic_shared_memory_type: "mmap",
  shared_preload_libraries: "pgaudit",
  wal_level: "logical",
  wal_keep_size: "256MB",
  synchronous_standby_names: "*",
  // It would write statistics to the catalog.
  autovacuum: "off",
  logging_collector: "on",
  log_destination: "jsonlog",
  log_filename: "server.log",
  log_rotation_size: "0",
};

export interface LogEntry {
  readonly user?: string;
  readonly dbname?: string;
  readonly state_code?: string;
  readonly message: string;
  readonly statement?: string;
}

/** A migrated database with the SQL functions and the printed grants. */
export interface StrictDatabase {
  readonly owner: pg.Client;
  urlFor(this: void, role: Role | "postgres"): string;
  /** Returns everything that the printed roles have caused in the server's log so far. */
  readLog(): Promise<readonly LogEntry[]>;
}

export interface StrictServer {
  createDatabase(): Promise<StrictDatabase>;
  dispose(): Promise<void>;
}

async function install(owner: pg.Client): Promise<void> {
  await migrate(drizzle(owner), { migrationsFolder });
  const grants = ROLES.map((role) => ["--grants", role, "--to", role]);
  for (const flags of [[], ["--enqueue"], ...grants])
    await owner.query((await runInProcess(["sql", ...flags])).output);
}

async function readLog(owner: pg.Client, file: string): Promise<readonly LogEntry[]> {
  const marker = crypto.randomUUID();
  await owner.query(`do $$ begin raise log '${marker}'; end $$`);
  const text = await waitUntil("the log is written", () => {
    const [before, after] = readFileSync(file, "utf8").split(marker);
    return after === undefined ? undefined : before;
  });
  return text
    .split("\n")
    .slice(0, -1)
    .map((line): LogEntry => JSON.parse(line))
    .filter(({ dbname, user }) => dbname === owner.database && user !== "postgres");
}

export async function startStrictServer(): Promise<StrictServer> {
  const programs = `${DEBIAN_FOLDER}/${major}/bin`;
  const { url, ...initial } = await startPostgresServer({ programs });
  const setup = new pg.Client(url);
  await setup.connect();
  for (const role of ROLES)
    await setup.query(`create role "${role}" login password '${new URL(url).password}'`);
  const data: string = (await setup.query("show data_directory")).rows[0].data_directory;
  await setup.end();
  await initial.stop("fast");

  const define = (dataFolder: string, settings: object) =>
    createServer({
      program: join(programs, "postgres"),
      url,
      dataFolder,
      logFile: `${dataFolder}.log`,
      settings: { ...SETTINGS, ...settings },
    });
  const primary = await define(data, {});
  const standby = await define(`${data}-standby`, { primary_conninfo: primary.url });
  const owners: pg.Client[] = [];
  const dispose = async (): Promise<void> => {
    await Promise.all(owners.map((owner) => owner.end()));
    await Promise.all([standby.dispose(), primary.dispose()]);
    await initial.dispose();
  };
  try {
    await primary.start();
    await takeBaseBackup(primary, standby.dataFolder);
    await standby.start();
  } catch (error) {
    await dispose();
    throw error;
  }
  return {
    dispose,
    async createDatabase() {
      const name = `strict_${owners.length}`;
      // Like every commit, this waits for the standby.
      await primary.query(`create database ${name}`);
      const urlFor = (username: string): string =>
        Object.assign(new URL(primary.url), { username, pathname: name }).href;
      const owner = new pg.Client(urlFor("postgres"));
      owners.push(owner);
      await owner.connect();
      await install(owner);
      return { owner, urlFor, readLog: () => readLog(owner, join(data, "log/server.json")) };
    },
  };
}
