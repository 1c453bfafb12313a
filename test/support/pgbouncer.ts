import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { chownSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import pg from "pg";
import { findProgram, pathsOf, requireInCi } from "./programs.js";
import { waitUntil } from "./wait-until.js";

/** A PgBouncer in front of a test's database. */
export interface PgBouncer {
  readonly url: string;
  stop(): Promise<void>;
}

/** Debian installs PgBouncer in a folder that is only on root's PATH. */
const PGBOUNCER_PATH =
  process.env["TEST_PGBOUNCER"] ?? findProgram(pathsOf("pgbouncer")) ?? "/usr/sbin/pgbouncer";

/** True if PgBouncer is installed (`apt-get install pgbouncer`). In CI, throws if it is not. */
export const hasPgBouncer = (): boolean =>
  requireInCi("pgbouncer", spawnSync(PGBOUNCER_PATH, ["--version"]).status === 0);

/** PgBouncer supports prepared statements in transaction mode from version 1.21. */
export const pgBouncerTracksStatements = (): boolean =>
  Number(/ 1\.(\d+)/.exec(String(spawnSync(PGBOUNCER_PATH, ["--version"]).stdout))?.[1]) >= 21;

/** Settings without support for prepared statements, which newer versions turn on by default. */
export const withoutPreparedStatements = (): readonly string[] =>
  pgBouncerTracksStatements() ? ["max_prepared_statements = 0"] : [];

interface PgBouncerOptions {
  readonly mode?: "transaction" | "session";
  /** Set this to restart PgBouncer on its previous port. */
  readonly port?: number;
  /** Additional lines for pgbouncer.ini. */
  readonly settings?: readonly string[];
}

/** Starts PgBouncer with a pool of `poolSize` server connections. */
export async function startPgBouncer(
  databaseUrl: string,
  poolSize: number,
  options: PgBouncerOptions = {},
): Promise<PgBouncer> {
  const target = new URL(databaseUrl);
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-pgbouncer-"));
  const { mode = "transaction", port = await freePort() } = options;
  const user = unprivilegedUser();
  const files = { config: join(folder, "pgbouncer.ini"), users: join(folder, "users.txt") };
  writeFileSync(files.users, `"${target.username}" "${decodeURIComponent(target.password)}"\n`);
  writeFileSync(
    files.config,
    [
      "[databases]",
      `* = host=${target.hostname} port=${target.port}`,
      "[pgbouncer]",
      "listen_addr = 127.0.0.1",
      `listen_port = ${port}`,
      "unix_socket_dir =",
      "auth_type = plain",
      `auth_file = ${files.users}`,
      `pool_mode = ${mode}`,
      `default_pool_size = ${poolSize}`,
      // drizzle-orm/postgres sends this parameter unless its `pooler` option is set.
      "ignore_startup_parameters = IntervalStyle",
      "max_client_conn = 200",
      "server_round_robin = 1",
      ...(options.settings ?? []),
    ].join("\n"),
  );
  if (user !== undefined)
    for (const path of [folder, ...Object.values(files)]) chownSync(path, user.uid, user.gid);
  const bouncer = spawn(PGBOUNCER_PATH, [files.config], {
    stdio: ["ignore", "ignore", "pipe"],
    ...user,
  });
  const log = captureStderr(bouncer);
  const url = new URL(databaseUrl);
  url.port = String(port);
  await waitUntil(`PgBouncer accepts connections (${log()})`, () => canConnect(url.href));
  return {
    url: url.href,
    async stop() {
      const exited = once(bouncer, "exit");
      // From version 1.23, SIGTERM waits for every client to disconnect.
      bouncer.kill("SIGKILL");
      await exited;
      rmSync(folder, { recursive: true, force: true });
    },
  };
}

/** PgBouncer does not run as root. */
function unprivilegedUser(): { uid: number; gid: number } | undefined {
  return process.getuid?.() === 0 ? { uid: 65_534, gid: 65_534 } : undefined;
}

function captureStderr(child: ChildProcess): () => string {
  let text = "";
  child.stderr?.setEncoding("utf8").on("data", (chunk: string) => {
    text += chunk;
  });
  return () => text;
}

async function canConnect(url: string): Promise<boolean> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  await client.end();
  return true;
}

function freePort(): Promise<number> {
  return new Promise((resolve, reject) => {
    const probe = createServer().once("error", reject);
    probe.listen(0, "127.0.0.1", () => {
      const { port } = probe.address() as AddressInfo;
      probe.close(() => resolve(port));
    });
  });
}
