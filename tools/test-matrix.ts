/**
 * Runs the rooms that need a database on every PostgreSQL major, on the oldest and the newest Node,
 * on the oldest postgres.js, and on the own driver of drizzle-orm 1.0.
 *
 * `npm run test:matrix` runs all; `npm run test:matrix -- postgres-14 node-24 --project slow/guarantees`
 * runs two places of the matrix and hands the rest to vitest.
 */
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { installFixture } from "../test/support/matrix/install-fixture.js";
import { POSTGRES_MAJORS } from "../test/support/postgres-server.js";

interface Place {
  readonly name: string;
  /** The Node that runs vitest and all that the tests start. */
  readonly node: () => string;
  readonly env: () => Readonly<Record<string, string>>;
  /** Only tests with this in their name run here. @default all */
  readonly only?: string;
}

const projectFolder = fileURLToPath(new URL("..", import.meta.url));

const places: readonly Place[] = [
  ...POSTGRES_MAJORS.map((major) => ({
    name: `postgres-${major}`,
    node: () => process.execPath,
    env: () => ({ PG_MAJOR: String(major) }),
  })),
  ...["node-20.19", "node-24"].map((name) => ({
    name,
    node: () => nodeOf(name),
    env: () => ({}),
  })),
  { name: "postgres-js-3.4", node: () => process.execPath, env: withOldestPostgresJs },
  {
    name: "drizzle-1.0",
    node: () => process.execPath,
    env: () => ({
      DRIZZLE_ORM: join(
        installFixture("test/support/matrix/drizzle-v1"),
        "node_modules/drizzle-orm",
      ),
    }),
    only: "drizzle-orm/postgres",
  },
];

const databaseRooms = [
  "database",
  "slow/drivers",
  "slow/connections",
  "slow/guarantees",
  "slow/migrations",
];

/** The Node that npm carries; the fixtures name that of Linux on x64. */
function nodeOf(place: string): string {
  const name = `node-${process.platform}-${process.arch}`;
  return join(installFixture(`test/support/matrix/${place}`), "node_modules", name, "bin/node");
}

/** Has every process of the run import the oldest postgres.js in place of the installed one. */
function withOldestPostgresJs(): Record<string, string> {
  const folder = installFixture("test/support/matrix/postgres-js-3.4");
  const preload = new URL("../test/support/matrix/replace-postgres-js.js", import.meta.url);
  return {
    POSTGRES_JS: pathToFileURL(join(folder, "node_modules/postgres/")).href,
    NODE_OPTIONS: `--import=${preload.href}`,
  };
}

/** Runs vitest in one place of the matrix and says whether all was well. */
function runIn(place: Place, vitestArgs: readonly string[]): boolean {
  console.log(`\n== ${place.name} ==`);
  const vitest = join(projectFolder, "node_modules/vitest/vitest.mjs");
  const only = place.only === undefined ? [] : ["-t", place.only];
  const run = spawnSync(place.node(), [vitest, "run", ...only, ...vitestArgs], {
    cwd: projectFolder,
    stdio: "inherit",
    env: { ...process.env, ...place.env() },
  });
  return run.status === 0;
}

const given = process.argv.slice(2);
const chosen = places.filter(({ name }) => given.includes(name));
const others = given.filter((argument) => !places.some(({ name }) => name === argument));
const vitestArgs = others.some((argument) => argument.startsWith("--project"))
  ? others
  : [...databaseRooms.flatMap((room) => ["--project", room]), ...others];

const failed = (chosen.length > 0 ? chosen : places).filter((place) => !runIn(place, vitestArgs));
if (failed.length > 0) {
  console.error(`\nFailed on: ${failed.map(({ name }) => name).join(", ")}.`);
  process.exitCode = 1;
}
