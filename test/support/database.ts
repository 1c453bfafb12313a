import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import pg from "pg";
import { inject } from "vitest";
import { afterFailedTest } from "./current-test.js";
import { migrationsFolder, migrationsHash } from "./migrations.js";
import { waitUntil } from "./wait-until.js";

/** A database that belongs to one test file. */
export interface TestDatabase {
  readonly url: string;
  readonly name: string;
  readonly pool: pg.Pool;
  /**
   * Ends the pool and drops the database.
   *
   * @throws If a session is still connected, such as a leaked worker or transaction.
   */
  drop(): Promise<void>;
}

/** An arbitrary advisory lock key that serializes template creation across test files. */
const TEMPLATE_LOCK = 7_310_021;

/** Creates a migrated database on the shared server by copying a template. */
export async function createDatabase(): Promise<TestDatabase> {
  return createDatabaseOn(getSharedServerUrl());
}

/** A database without any table. */
export async function createEmptyDatabase(): Promise<TestDatabase> {
  return createFromTemplate(getSharedServerUrl(), "template1");
}

/** Copies a database of the shared server, as a backup does. Nobody may be connected to it. */
export async function copyDatabase({ name }: TestDatabase): Promise<TestDatabase> {
  return createFromTemplate(getSharedServerUrl(), name);
}

/** Like `createDatabase`, but on the given server. */
export async function createDatabaseOn(serverUrl: string): Promise<TestDatabase> {
  return createFromTemplate(serverUrl, await ensureTemplate(serverUrl));
}

/**
 * Throws if there is no URL, since `pg` would otherwise connect to the developer's local server.
 */
function getSharedServerUrl(): string {
  const url: string | undefined = inject("databaseUrl");
  if (url !== undefined) return url;
  throw new Error("This run has no server, because test/support/global-setup.ts did not run.");
}

async function createFromTemplate(serverUrl: string, template: string): Promise<TestDatabase> {
  const name = `dq_test_${crypto.randomUUID().replaceAll("-", "").slice(0, 16)}`;
  await withServerClient(serverUrl, async (client) =>
    client.query(`create database ${name} template ${template} ${await copyStrategySql(client)}`),
  );
  const url = withDatabase(serverUrl, name);
  const pool = new pg.Pool({ connectionString: url, application_name: "test" });
  // Restarting the server closes idle connections. The pool replaces them on demand.
  pool.on("error", () => undefined);
  closeClientsAfterFailedTest(pool);
  return {
    url,
    name,
    pool,
    async drop() {
      if (!pool.ending) await pool.end();
      await withServerClient(serverUrl, async (client) => {
        const leaked = await findLeakedSessions(client, name);
        await client.query(`drop database if exists ${name} with (force)`);
        if (leaked.length > 0)
          throw new Error(`The test left these connected to its database: ${leaked.join("; ")}`);
      });
    },
  };
}

/** A test that times out may leave a transaction open, whose locks would block all later tests. */
function closeClientsAfterFailedTest(pool: pg.Pool): void {
  const checkedOut = new Set<pg.PoolClient>();
  const closeAll = (): void => {
    for (const client of checkedOut) {
      client.release(true);
      // The timed-out test may still release the client, and a second release would throw.
      client.release = () => undefined;
    }
  };
  pool.on("acquire", (client) => {
    checkedOut.add(client);
    afterFailedTest(closeAll);
  });
  pool.on("release", (_error, client) => checkedOut.delete(client));
}

/**
 * Waits up to 3 s for sessions to close, because a backend exits slightly after its client
 * disconnects.
 */
async function findLeakedSessions(client: pg.Client, database: string): Promise<string[]> {
  let leaked: string[] = [];
  const noneLeft = async () => {
    const { rows } = await client.query<{ session: string }>(
      `select concat_ws(' | ', application_name, state, left(query, 120)) as session
         from pg_stat_activity where datname = $1 and backend_type = 'client backend'`,
      [database],
    );
    leaked = rows.map((row) => row.session);
    return leaked.length === 0;
  };
  return waitUntil("all sessions have closed", noneLeft, { timeoutMs: 3_000 }).then(
    () => [],
    () => leaked,
  );
}

/** FILE_COPY is three times as fast as WAL_LOG. Before PostgreSQL 15 it is the only strategy. */
async function copyStrategySql(client: pg.Client): Promise<string> {
  const { rows } = await client.query<{ version: number }>(
    "select current_setting('server_version_num')::int as version",
  );
  return (rows[0]?.version ?? 0) < 150_000 ? "" : "strategy file_copy";
}

async function ensureTemplate(serverUrl: string): Promise<string> {
  const name = `dq_template_${migrationsHash()}`;
  await withServerClient(serverUrl, async (client) => {
    await client.query("select pg_advisory_lock($1)", [TEMPLATE_LOCK]);
    const { rowCount } = await client.query("select from pg_database where datname = $1", [name]);
    if (rowCount === 0) await makeTemplate(client, serverUrl, name);
  });
  return name;
}

/** Migrates under a temporary name and then renames, so a killed run leaves no partial template. */
async function makeTemplate(client: pg.Client, serverUrl: string, name: string): Promise<void> {
  const stagingName = `${name}_unfinished`;
  await client.query(`drop database if exists ${stagingName} with (force)`);
  await client.query(`create database ${stagingName}`);
  const pool = new pg.Pool({ connectionString: withDatabase(serverUrl, stagingName), max: 1 });
  // The backends are terminated below, possibly before their connections have closed.
  pool.on("error", () => undefined);
  try {
    await migrate(drizzle(pool), { migrationsFolder });
  } finally {
    await pool.end();
  }
  // `pool.end()` does not wait for the backends to exit, and the rename fails while any is
  // connected.
  await client.query(
    "select pg_terminate_backend(pid, 5000) from pg_stat_activity where datname = $1",
    [stagingName],
  );
  await client.query(`alter database ${stagingName} rename to ${name}`);
}

async function withServerClient<T>(
  serverUrl: string,
  action: (client: pg.Client) => Promise<T>,
): Promise<T> {
  const client = new pg.Client({ connectionString: serverUrl, application_name: "test support" });
  await client.connect();
  try {
    return await action(client);
  } finally {
    await client.end();
  }
}

function withDatabase(serverUrl: string, name: string): string {
  const url = new URL(serverUrl);
  url.pathname = `/${name}`;
  return url.href;
}
