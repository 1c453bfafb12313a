/**
 * Runs the database tests on other versions of PostgreSQL, Node, the drivers, drizzle-orm and zod.
 * Node and PostgreSQL come from conda-forge if micromamba is installed and has the version,
 * otherwise from npm. For PostgreSQL, Debian's package comes before npm.
 *
 * `npm run test:matrix` runs every row. `npm run test:matrix -- postgres-14 node-26 --project quick`
 * runs two rows, and passes the other arguments to vitest.
 */
import { spawnSync } from "node:child_process";
import { delimiter, dirname, join } from "node:path";
import process from "node:process";
import { fileURLToPath, pathToFileURL } from "node:url";
import { installFromCondaForge } from "../test/support/matrix/conda-forge.js";
import { installFixture } from "../test/support/matrix/install-fixture.js";
import { POSTGRES_MAJORS } from "../test/support/postgres-programs.js";

interface MatrixRow {
  readonly name: string;
  /** Installs the Node that runs the tests, and returns its path. @default the current one */
  readonly node?: () => string;
  readonly env?: () => Readonly<Record<string, string>>;
  /** Runs only the tests with this in their name. @default all */
  readonly only?: string;
  /** A glob of the test files that do not apply to this version. */
  readonly exclude?: string;
}

const projectFolder = fileURLToPath(new URL("..", import.meta.url));

const NODE_SPECS = {
  "node-20.19": "nodejs=20.19",
  "node-22": "nodejs=22",
  // `AbortSignal.any` behaves differently in 24.24 than in early releases of 24.
  "node-24": "nodejs>=24.24,<25",
  "node-26": "nodejs=26",
};

const rows: readonly MatrixRow[] = [
  ...POSTGRES_MAJORS.map((major) => ({
    name: `postgres-${major}`,
    env: () => ({ PG_MAJOR: major }),
  })),
  ...Object.entries(NODE_SPECS).map(([name, spec]) => ({
    name,
    node: () => join(installFromCondaForge(spec) ?? installNodeFromNpm(name), "node"),
  })),
  // 4.1 added `sql.batch`.
  { name: "postgres-js-4.1", env: () => withPostgresJs("postgres-js-4.1") },
  { name: "postgres-js-4.0", env: () => withPostgresJs("postgres-js-4.0") },
  { name: "postgres-js-3.4.12", env: () => withPostgresJs("postgres-js-3.4.12") },
  { name: "postgres-js-3.4", env: () => withPostgresJs("postgres-js-3.4") },
  // 3.4.4 throws an uncaught TypeError if one connection error rejects two queries. Tests of lost
  // connections therefore run on 3.4.5, in the row above, which differs only in that fix.
  {
    name: "postgres-js-3.4.4",
    env: () => withPostgresJs("postgres-js-3.4.4"),
    only: "postgres.js(?!.*sessions were terminated)",
    exclude: "test/db/network/**",
  },
  { name: "pg-8.11", env: withOldestPg },
  { name: "zod-3.25", env: () => withPackage("zod", "zod-3.25") },
  { name: "zod-4.0", env: () => withPackage("zod", "zod-4.0") },
  { name: "drizzle-0.43", env: () => withPackage("drizzle-orm", "drizzle-0.43") },
  { name: "drizzle-0.44", env: () => withPackage("drizzle-orm", "drizzle-0.44") },
  { name: "drizzle-1.0-rc.4", env: () => withDrizzleV1("drizzle-1.0-rc.4") },
  { name: "drizzle-1.0", env: withDrizzleV1, only: "drizzle-orm/postgres" },
  { name: "drizzle-1.0-postgres-js", env: withDrizzleV1, only: "postgres.js" },
  { name: "drizzle-1.0-pg", env: withDrizzleV1, only: "drizzle-orm/node-postgres" },
];

/** The tests that depend most on the versions of PostgreSQL, Node and the drivers. */
const DEFAULT_SELECTION = [
  "--project=quick",
  "--project=slow",
  "--project=isolated",
  "--project=heavy",
  "--exclude=test/{cli,compatibility,compile-errors,crash,docs,examples,model,package}/**",
  "--exclude=test/!(db)/**/*.isolated.test.ts",
  "--exclude=test/db/drivers/**/*.isolated.test.ts",
  "--exclude=test/!(guarantees|migrations)/**/*.heavy.test.ts",
];

/** Returns the `bin` folder. The fixtures name the package for Linux on x64. */
function installNodeFromNpm(fixture: string): string {
  const name = `node-${process.platform}-${process.arch}`;
  return join(installFixture(`test/support/matrix/${fixture}`), "node_modules", name, "bin");
}

/** Makes every process of the run import a fixture's postgres.js instead of the installed one. */
function withPostgresJs(fixture: string): Record<string, string> {
  const folder = installFixture(`test/support/matrix/${fixture}`);
  const preload = new URL("../test/support/matrix/replace-postgres-js.js", import.meta.url);
  return {
    POSTGRES_JS: pathToFileURL(join(folder, "node_modules/postgres/")).href,
    NODE_OPTIONS: `--import=${preload.href}`,
  };
}

/** Makes every process of the run import the oldest supported node-postgres. */
function withOldestPg(): Record<string, string> {
  const folder = installFixture("test/support/matrix/pg-8.11");
  const preload = new URL("../test/support/matrix/replace-pg.js", import.meta.url);
  return {
    PG_ENTRY: pathToFileURL(join(folder, "node_modules/pg/lib/index.js")).href,
    NODE_OPTIONS: `--import=${preload.href}`,
  };
}

/** Makes the tests and the source import a fixture's version of a package. */
function withPackage(name: string, fixture: string): Record<string, string> {
  const folder = installFixture(`test/support/matrix/${fixture}`);
  return { REPLACED_PACKAGE: join(folder, "node_modules", name) };
}

/** Selects Drizzle 1.0. Tests load its drivers through test/support/matrix/*-drizzle.ts. */
function withDrizzleV1(fixture = "drizzle-v1"): Record<string, string> {
  const folder = installFixture(`test/support/matrix/${fixture}`);
  return { DRIZZLE_ORM: join(folder, "node_modules/drizzle-orm") };
}

/** Runs vitest for one row, and returns whether it passed. */
function runRow(row: MatrixRow, vitestArgs: readonly string[]): boolean {
  const node = row.node?.() ?? process.execPath;
  const version = spawnSync(node, ["--version"], { encoding: "utf8" }).stdout.trim();
  console.log(`\n== ${row.name}, on Node ${version} ==`);
  const vitest = join(projectFolder, "node_modules/vitest/vitest.mjs");
  const only = row.only === undefined ? [] : ["-t", row.only];
  const exclude = row.exclude === undefined ? [] : [`--exclude=${row.exclude}`];
  const PATH = [dirname(node), process.env["PATH"]].join(delimiter);
  const run = spawnSync(node, [vitest, "run", ...only, ...exclude, ...vitestArgs], {
    cwd: projectFolder,
    stdio: "inherit",
    env: { ...process.env, PATH, ...row.env?.() },
  });
  return run.status === 0;
}

const args = process.argv.slice(2);
const chosen = rows.filter(({ name }) => args.includes(name));
const otherArgs = args.filter((arg) => !rows.some(({ name }) => name === arg));
const vitestArgs = otherArgs.some((arg) => arg.startsWith("--project"))
  ? otherArgs
  : [...DEFAULT_SELECTION, ...otherArgs];

const failed = (chosen.length > 0 ? chosen : rows).filter((row) => !runRow(row, vitestArgs));
if (failed.length > 0) {
  console.error(`\nFailed on: ${failed.map(({ name }) => name).join(", ")}.`);
  process.exitCode = 1;
}
