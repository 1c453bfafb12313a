import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { drizzle as onNodePostgres } from "drizzle-orm/node-postgres";
import { drizzle as onPostgresJs } from "drizzle-orm/postgres-js";
import { createWorker } from "drizzle-queue/worker";
import pg from "pg";
import postgres from "postgres";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { probeReadOnlyReason } from "../../../src/db/connections/read-only-monitor.js";
import { detectDriver } from "../../../src/db/drivers/detect-driver.js";
import { runCommand } from "../../cli/command-line.js";
import { createTestDrain, handlers, queue } from "../../drain/fixture.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { hasOpenSsl, startTlsServer, type TlsServer } from "../../support/tls-server.js";

describe.skipIf(!hasOpenSsl())("a server that requires TLS", () => {
  let server: TlsServer;
  let fixture: Fixture;
  /** The database URL without TLS parameters. */
  let url: string;

  beforeAll(async () => {
    server = await startTlsServer();
    fixture = await openFixture(`${server.url}?sslmode=no-verify`);
    url = fixture.url.replace(/\?.*/, "");
    await fixture.rows(`create role certified superuser login password '${new URL(url).password}'`);
    await fixture.rows("create database in_clear");
  });
  afterAll(async () => {
    await fixture.close();
    await server.dispose();
  });

  describe.each([
    {
      driver: "node-postgres",
      open: (connectionString: string, ssl: object) =>
        onNodePostgres(new pg.Pool({ connectionString, ssl })),
    },
    {
      driver: "postgres.js",
      open: (address: string, ssl: object) => onPostgresJs(postgres(address, { ssl })),
    },
  ])("dedicated connections on $driver", ({ open }) => {
    function openApp(address: string, ssl: object): Fixture["db"] {
      const db = open(address, ssl);
      onTestFinished(() => db.$client.end());
      return db as never;
    }

    test("workers, drains and the scheduler's read-only check present the app's client certificate", async () => {
      const { certificate, key } = server;
      const address = url.replace("//postgres:", "//certified:");
      const db = openApp(address, { ca: certificate, cert: certificate, key });
      await using worker = createWorker({
        queue,
        db,
        handlers,
        instrumentation: fixture.spy.listener,
      });
      await worker.start();
      const { id } = await queue.enqueueNow(db, "chain", {});
      await fixture.spy.next("job.done", ({ jobId }) => jobId === id);
      await worker.stop();
      await queue.enqueueNow(db, "chain", {});
      expect((await createTestDrain({ db, spy: fixture.spy }).now()).done).toBe(1);
      expect(await probeReadOnlyReason(detectDriver("test", db))).toBeUndefined();
      expect(fixture.spy.all("connection.lost")).toEqual([]);
      expect(server.plaintextAttempts()).toEqual([]);
    });

    test("fail to connect to a server with a self-signed certificate if the app sets rejectUnauthorized", async () => {
      const driver = detectDriver("test", openApp(url, { rejectUnauthorized: true }));
      await expect(probeReadOnlyReason(driver)).rejects.toThrow(/self.signed certificate/);
    });
  });

  describe.each([
    { driver: "node-postgres", without: [] },
    { driver: "postgres.js", without: ["pg"] },
  ])("the CLI on $driver", ({ without }) => {
    const certificateFailure = {
      code: 2,
      errors: expect.stringMatching(/self.signed certificate/),
    };

    test("tries TLS even if the URL does not request it, since the app may enable it in code", async () => {
      expect(await runCommand(["jobs"], { databaseUrl: url, without })).toMatchObject({ code: 0 });
      expect(server.plaintextAttempts()).toEqual([]);
    });

    test("falls back to plaintext if the server rejects TLS", async () => {
      const databaseUrl = url.replace(fixture.name, "in_clear");
      const { errors } = await runCommand(["jobs"], { databaseUrl, without });
      expect(errors).toContain("The queue tables are missing or outdated");
    });

    test.each(["PGSSLMODE", "PGSSL"])(
      "verifies the certificate if the --env file sets %s=verify-full",
      async (name) => {
        const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-env-"));
        onTestFinished(() => rmSync(folder, { recursive: true }));
        const file = join(folder, ".env");
        writeFileSync(file, `DATABASE_URL=${url}\n${name}=verify-full\n`);
        expect(await runCommand(["jobs", "--env", file], { without })).toMatchObject(
          certificateFailure,
        );
      },
    );

    test("verifies the certificate if the URL has the postgres.js parameter ssl=verify-full", async () => {
      const databaseUrl = `${url}?ssl=verify-full`;
      expect(await runCommand(["jobs"], { databaseUrl, without })).toMatchObject(
        certificateFailure,
      );
    });
  });
});
