import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { allPackages, createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { buildFolder } from "../support/build-folder.js";
import { createDatabaseOn, type TestDatabase } from "../support/database.js";
import { installFixture } from "../support/matrix/install-fixture.js";
import { hasOpenSsl, startTlsServer, type TlsServer } from "../support/tls-server.js";

vi.setConfig({ testTimeout: 600_000 });

/** The fixture installs Bun and Deno only for Linux x64. */
const isLinux = process.platform === "linux" && process.arch === "x64";

const RUNTIMES = {
  Bun: { program: "@oven/bun-linux-x64-baseline/bin/bun", args: ["run"] },
  Deno: {
    program: "@deno/linux-x64-glibc/deno",
    args: ["run", "--allow-env", "--allow-read", "--allow-sys", "--allow-net=127.0.0.1,localhost"],
  },
};

describe.skipIf(!isLinux || !hasOpenSsl())("Bun and Deno over TLS", () => {
  let folder: string;
  let server: TlsServer;
  let database: TestDatabase;

  beforeAll(async () => {
    installFixture("test/package/runtimes"); // Can exceed a test's timeout
    folder = createAppFolder(allPackages());
    await installOwnPackage(folder);
    cpSync(fileURLToPath(new URL("fixtures/runtimes", import.meta.url)), folder, {
      recursive: true,
    });
    server = await startTlsServer();
    database = await createDatabaseOn(`${server.url}?sslmode=no-verify`);
  }, 120_000);

  afterAll(async () => {
    rmSync(folder, { recursive: true, force: true });
    await database.drop();
    await server.dispose();
  });

  async function run(runtime: keyof typeof RUNTIMES, file: string, driver: string) {
    const { program, args } = RUNTIMES[runtime];
    const path = join(installFixture("test/package/runtimes"), "node_modules", program);
    // For the other drivers, "require" is the mode that accepts any certificate.
    const url =
      driver === "node-postgres" ? database.url : database.url.replace("no-verify", "require");
    const child = spawn(path, [...args, file], {
      cwd: folder,
      // Disable update checks and telemetry.
      env: {
        ...process.env,
        DATABASE_URL: url,
        DRIVER: driver,
        DENO_NO_UPDATE_CHECK: "1",
        DO_NOT_TRACK: "1",
      },
      stdio: ["ignore", "pipe", "pipe"],
    });
    let output = "";
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (text) => (output += text));
    const [code] = await once(child, "close");
    return { code, output };
  }

  test.each([
    ["Bun", "node-postgres"],
    ["Bun", "postgres-js"],
    ["Deno", "node-postgres"],
    ["Deno", "postgres-js"],
  ] as const)("%s on %s runs jobs with steps in a worker and a drain", async (runtime, driver) => {
    expect(await run(runtime, "app.js", driver)).toEqual({
      code: 0,
      output: "Good day, Ada\ndrained 1\n",
    });
    expect(server.plaintextAttempts()).toEqual([]);
  });

  test("Bun's SQL driver can enqueue and schedule, but workers and drains reject it", async () => {
    const { output } = await run("Bun", "bun-sql.js", "bun-sql");
    expect(server.plaintextAttempts()).toEqual([]);
    const unsupportedDriver = {
      code: "UNSUPPORTED_DRIVER",
      message: expect.stringMatching(/Bun's SQL.*drizzle-orm\/node-postgres/),
    };
    // The program enqueues the key of a job that it has cancelled.
    expect(output).toContain("drizzle-queue: enqueue.ignored");
    expect(JSON.parse(/^\{"worker".*/m.exec(output)?.[0] ?? output)).toMatchObject({
      worker: unsupportedDriver,
      drain: unsupportedDriver,
      enqueue: { status: "cancelled", payload: { name: "Ada" } },
      wait: "cancelled",
      conflict: { code: "IDEMPOTENCY_CONFLICT" },
      noTables: { code: "TABLES_MISSING" },
      scheduler: "schedule.enqueued",
    });
  });
});

describe.skipIf(!isLinux)("unhandled rejections", () => {
  const outfile = join(buildFolder("runtimes"), "refusals.mjs");
  beforeAll(() => {
    installFixture("test/package/runtimes");
    const entry = fileURLToPath(
      new URL("../features/steps/unhandled-rejections-process.ts", import.meta.url),
    );
    buildSync({ entryPoints: [entry], outfile, bundle: true, platform: "node", format: "esm" });
  }, 120_000);

  test.each(["Bun", "Deno"] as const)(
    "an unawaited step's rejection does not crash %s, but the app's own unhandled rejection does",
    (runtime) => {
      const { program, args } = RUNTIMES[runtime];
      const path = join(installFixture("test/package/runtimes"), "node_modules", program);
      const env = { ...process.env, DENO_NO_UPDATE_CHECK: "1", DO_NOT_TRACK: "1", NO_COLOR: "1" };
      const { status, stdout, stderr } = spawnSync(path, [...args, outfile], {
        env,
        encoding: "utf8",
      });
      expect([status, stdout]).toEqual([1, "alive\n"]);
      expect(stderr).toMatch(/error: own$/im);
      expect(stderr).not.toMatch(/error: (refused|wrapped|several)$/im);
    },
  );
});
