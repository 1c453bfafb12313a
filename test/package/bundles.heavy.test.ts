import { spawnSync } from "node:child_process";
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { readMigrationFiles } from "drizzle-orm/migrator";
import { type BuildOptions, build } from "esbuild";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { createAppFolder, installOwnPackage } from "../support/app-folder.js";
import { createEmptyDatabase } from "../support/database.js";
import { migrationsFolder } from "../support/migrations.js";

vi.setConfig({ testTimeout: 600_000 });

const path = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url));
const { exports } = JSON.parse(readFileSync(path("../../package.json"), "utf8")) as {
  readonly exports: Readonly<Record<string, unknown>>;
};
const entryPoints = Object.keys(exports)
  .filter((entryPoint) => entryPoint !== "./package.json")
  .map((entryPoint) => entryPoint.replace(".", "drizzle-queue"));

const COMMON_PACKAGES = ["drizzle-orm", "zod", "croner", "@opentelemetry/api"];

const drivers = [
  {
    driver: "pg",
    db: `import { drizzle } from "drizzle-orm/node-postgres";
export const db = drizzle(process.env.DATABASE_URL);
export const close = () => db.$client.end();`,
  },
  {
    driver: "postgres",
    db: `import { drizzle } from "drizzle-orm/postgres-js";
export const db = drizzle(process.env.DATABASE_URL);
export const close = () => db.$client.end();`,
  },
  {
    driver: "@electric-sql/pglite",
    db: `import { drizzle } from "drizzle-orm/pglite";
export const db = drizzle();
export const close = () => db.$client.close();`,
    // PGlite loads its WebAssembly relative to its own files, so it cannot be bundled.
    unbundled: ["@electric-sql/pglite"],
  },
];

const folders: string[] = [];
afterAll(() => {
  for (const folder of folders) rmSync(folder, { recursive: true, force: true });
});

function createFolder(packages: readonly string[]): string {
  const folder = createAppFolder(packages);
  folders.push(folder);
  return folder;
}

const bundle = (options: BuildOptions) =>
  build({ bundle: true, logLevel: "silent", platform: "node", target: "node20", ...options });

describe.each(drivers)("an app whose only driver is $driver", ({ driver, db, unbundled = [] }) => {
  let app: string;
  beforeAll(async () => {
    app = createFolder([...COMMON_PACKAGES, driver]);
    await installOwnPackage(app);
  });

  test.each(entryPoints)("bundles %s without an error or a warning", async (entryPoint) => {
    const stdin = { contents: `export * from "${entryPoint}";`, resolveDir: app };
    const { errors, warnings } = await bundle({ stdin, format: "esm", write: false });
    expect([...errors, ...warnings]).toEqual([]);
  });

  test("runs jobs from a bundle without other packages installed", async () => {
    cpSync(path("fixtures/bundled"), app, { recursive: true });
    const migrations = readMigrationFiles({ migrationsFolder }).flatMap(({ sql }) => sql);
    writeFileSync(join(app, "migration.sql"), migrations.join("--> statement-breakpoint"));
    writeFileSync(join(app, "db.js"), db);
    const outfile = join(createFolder(unbundled), "app.cjs");
    await bundle({
      entryPoints: [join(app, "app.js")],
      outfile,
      format: "cjs",
      loader: { ".sql": "text" },
      external: unbundled,
    });
    const database = await createEmptyDatabase();
    try {
      const env = { ...process.env, DATABASE_URL: database.url };
      const { stdout, stderr } = spawnSync(process.execPath, [outfile], { encoding: "utf8", env });
      expect(stdout, stderr).toBe("Good day, Ada\n");
    } finally {
      await database.drop();
    }
  });
});

test.each(entryPoints.filter((entryPoint) => !/worker|drain|testing/.test(entryPoint)))(
  "%s bundles for browsers and edge runtimes, which have none of Node's modules",
  async (entryPoint) => {
    const folder = createFolder([...COMMON_PACKAGES, "pg"]);
    await installOwnPackage(folder);
    const stdin = { contents: `export * from "${entryPoint}";`, resolveDir: folder };
    const { errors, warnings } = await bundle({
      stdin,
      platform: "browser",
      format: "esm",
      write: false,
    });
    expect([...errors, ...warnings]).toEqual([]);
  },
);
