/** Checks the table in docs/reference/drivers.md against the real packages. */
import { execFile } from "node:child_process";
import { cpSync, readdirSync, rmSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { createAppFolder, installOwnPackage } from "../../support/app-folder.js";
import { createDatabase } from "../../support/database.js";
import { installFixture } from "../../support/matrix/install-fixture.js";
import { migrationsFolder } from "../../support/migrations.js";

const FIXTURE = "test/db/fixtures/every-driver";

const FULL = { enqueueNow: "ok", transaction: "ok", commit: "ok" };
const NO_WORKER = { ...FULL, commit: "UNSUPPORTED_DRIVER" };
const NOT_ATOMIC = { ...FULL, transaction: "NOT_A_TRANSACTION", commit: "NOT_A_TRANSACTION" };
const HTTP = {
  ...NO_WORKER,
  transaction: expect.stringMatching(
    /No (interactive )?transactions|not supported|not implemented/,
  ),
};
const BATCH = { ...HTTP, batch: "ok" };
const NETLIFY = { ...NO_WORKER, batch: "ok" };
const FULL_AND_BATCH = { ...FULL, batch: "ok" };
/** The netlify-db of 1.0.0-rc.6 calls Neon's HTTP client in a way that Neon 1.0 removed. */
const NEON_ERROR: unknown = expect.stringContaining("only as a tagged-template");
const BROKEN_HTTP = { ...FULL, enqueueNow: NEON_ERROR, commit: NEON_ERROR, batch: NEON_ERROR };
const EFFECT = { enqueueNow: "UNSUPPORTED_DRIVER", commit: "UNSUPPORTED_DRIVER" };

type Expected = Readonly<Record<string, object>>;

const IN_BOTH: Expected = {
  "node-postgres": {
    url: FULL,
    connection: FULL,
    Pool: FULL,
    Client: NO_WORKER,
    "minified Pool": FULL,
    "second copy": FULL,
    "minified second copy": NOT_ATOMIC,
    // Drizzle recognizes the proxy that `commit` puts around this one.
    "lazy proxy": { ...NOT_ATOMIC, commit: "ok" },
  },
  "postgres-js": { url: FULL, connection: FULL, client: FULL },
  pglite: { default: FULL, client: FULL },
  "neon-serverless": {
    url: FULL,
    connection: FULL,
    Pool: FULL,
    Client: NO_WORKER,
    "second copy": NOT_ATOMIC,
  },
  "neon-http": { url: BATCH, client: BATCH },
  "bun-sql": { url: NO_WORKER, connection: NO_WORKER, client: NO_WORKER },
  "aws-data-api/pg": { connection: NO_WORKER, client: NO_WORKER },
  "pg-proxy": { callback: HTTP },
  "xata-http": { client: HTTP },
};

const IN_0_45: Expected = {
  ...IN_BOTH,
  "vercel-postgres": {
    default: NOT_ATOMIC,
    sql: NOT_ATOMIC,
    createPool: FULL,
    createClient: NO_WORKER,
  },
  "netlify-db": {
    url: NETLIFY,
    server: FULL,
    serverless: NETLIFY,
    client: NETLIFY,
    "Neon 0.x": NETLIFY,
  },
  "prisma/pg/session": { extension: HTTP },
};

const IN_1_0: Expected = {
  ...IN_BOTH,
  "vercel-postgres": { default: FULL, sql: FULL, createPool: FULL, createClient: NO_WORKER },
  "netlify-db": {
    url: BROKEN_HTTP,
    server: FULL,
    serverless: BROKEN_HTTP,
    client: BROKEN_HTTP,
    "Neon 0.x": NETLIFY,
  },
  postgres: { url: FULL_AND_BATCH, connection: FULL_AND_BATCH, createPool: FULL_AND_BATCH },
  "postgres/deno": { url: FULL_AND_BATCH },
  "postgres/neon-ws": { connection: FULL_AND_BATCH },
  "postgres/neon-http": { connection: BATCH },
  "postgres/aurora": { connection: NO_WORKER },
  "postgres/pglite": { default: { ...NO_WORKER, batch: "ok" } },
  "postgres/effect": { make: EFFECT },
  "effect-postgres": { make: EFFECT },
  "effect-pglite": { make: EFFECT },
};

/** The fixture installs Bun and Deno only for Linux x64. */
const hasRuntimes = process.platform === "linux" && process.arch === "x64";
const RUNTIMES: Readonly<Record<string, readonly string[]>> = {
  "bun-sql": ["@oven/bun-linux-x64-baseline/bin/bun", "--no-install"],
  "postgres/deno": ["@deno/linux-x64-glibc/deno", "run", "-ERS", "--allow-net=127.0.0.1,localhost"],
};

describe.each([
  ["0.45", "drizzle-orm", IN_0_45],
  ["1.0", "drizzle-orm-1", IN_1_0],
])("drizzle-orm %s", (_, drizzlePackage, expected) => {
  let folder: string;
  beforeAll(async () => {
    const installed = join(installFixture(FIXTURE), "node_modules");
    folder = createAppFolder(["zod", "croner"]);
    for (const name of readdirSync(installed).filter((each) => each !== "zod")) {
      const source = name === "drizzle-orm" ? drizzlePackage : name;
      symlinkSync(join(installed, source), join(folder, "node_modules", name), "junction");
    }
    cpSync(FIXTURE, folder, { recursive: true });
    await installOwnPackage(folder);
  }, 600_000);
  afterAll(() => rmSync(folder, { recursive: true, force: true }));

  const drivers = Object.keys(expected).filter((driver) => hasRuntimes || !(driver in RUNTIMES));
  test.each(drivers)("%s keeps guarantees 1 and 3, or refuses", async (driver) => {
    const database = await createDatabase();
    onTestFinished(() => database.drop());
    const [runtime, ...flags] = RUNTIMES[driver] ?? [];
    const program = runtime
      ? join(installFixture("test/package/runtimes"), "node_modules", runtime)
      : process.execPath;
    // The SDKs must find no real credentials or endpoints.
    const env = {
      DATABASE_URL: database.url,
      HOME: folder,
      AWS_EC2_METADATA_DISABLED: "true",
      DENO_NO_UPDATE_CHECK: "1",
      DO_NOT_TRACK: "1",
    };
    const { stdout } = await promisify(execFile)(
      program,
      [...flags, "main.js", driver, migrationsFolder],
      { cwd: folder, env, timeout: 500_000 },
    );
    expect(JSON.parse(stdout.slice(stdout.lastIndexOf("\n")))).toEqual(expected[driver]);
  });
});
