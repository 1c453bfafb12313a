import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { expect } from "vitest";
import { runNode } from "../../migrations/fixture-app.js";
import { getMigrationsFolder } from "../released-tables.js";
import type { Version } from "../versions.js";

const fromRoot = (path: string): string =>
  fileURLToPath(new URL(`../../../${path}`, import.meta.url)).replaceAll("\\", "/");

const CONFIG = `export default {
  dialect: "postgresql",
  schema: ${JSON.stringify(fromRoot("src/schema/index.ts"))},
  dbCredentials: { url: process.env.DATABASE_URL },
};`;

/** drizzle-kit exits with 0 after many failures, so callers check what it prints. */
const runKit = (command: string, app: string, url = ""): Promise<string> =>
  runNode([fromRoot("node_modules/drizzle-kit/bin.cjs"), command], app, { DATABASE_URL: url });

/** Upgrades the tables of releases as an app does, with drizzle-kit's `generate` and `migrate`. */
export interface Upgrader {
  upgrade(version: Version, url: string): Promise<void>;
  remove(): void;
}

export function createUpgrader(): Upgrader {
  const root = mkdtempSync(join(tmpdir(), "drizzle-queue-upgrade-"));
  /** One app for each table format, by the folder of its first migration. */
  const apps = new Map<string, Promise<string>>();
  return {
    async upgrade(version, url) {
      const migrations = getMigrationsFolder(version);
      const app = apps.get(migrations) ?? generate(migrations, join(root, version));
      apps.set(migrations, app);
      expect(await runKit("migrate", await app, url)).toContain("migrations applied successfully");
    },
    remove: () => rmSync(root, { recursive: true, force: true }),
  };
}

async function generate(migrations: string, app: string): Promise<string> {
  cpSync(migrations, join(app, "drizzle"), { recursive: true });
  writeFileSync(join(app, "drizzle.config.ts"), CONFIG);
  expect(await runKit("generate", app)).toMatch(/Your SQL migration file|No schema changes/);
  // `migrate` skips a migration that is dated before the last one applied, and `generate` has dated
  // this one by the clock.
  const path = join(app, "drizzle/meta/_journal.json");
  const journal = JSON.parse(readFileSync(path, "utf8"));
  const [released, generated] = journal.entries;
  if (generated !== undefined) generated.when = released.when + 1;
  writeFileSync(path, JSON.stringify(journal));
  return app;
}
