import process from "node:process";
import { fileURLToPath } from "node:url";
import { defineConfig, type TestProjectInlineConfiguration } from "vitest/config";
import { HOOK_TIMEOUT_MS } from "./test/support/current-test.js";

const source = (path: string) => fileURLToPath(new URL(`src/${path}`, import.meta.url));
/** An entry point with a wrapper that ties it to the running test. */
const entry = (path: string) =>
  fileURLToPath(new URL(`test/support/entries/${path}`, import.meta.url));

/** A place of the matrix names the folder of another drizzle-orm. The drivers that set up the tests stay as installed. */
const { DRIZZLE_ORM } = process.env;
const otherDrizzle = DRIZZLE_ORM
  ? [{ find: /^drizzle-orm(\/pg-core)?$/, replacement: `${DRIZZLE_ORM}$1/index.js` }]
  : [];

/** To optimise JavaScript, and PGlite's WebAssembly, takes V8 longer than it saves short tests. */
const NO_OPTIMISER = ["--no-opt", "--liftoff-only"];

const DATABASE_FOLDERS = [
  "queries",
  "worker",
  "answers",
  "scheduler",
  "drain",
  "admin",
  "dashboard",
  "otel",
  "testing",
];

/** This suffix moves a file from `npm test` to `npm run test:slow`. */
const SLOW_FILES = `test/{unit,${DATABASE_FOLDERS.join()}}/**/*.slow.test.ts`;

/** A project for `npm test`. Its files share a process and what that has imported, which takes longer than most of them. */
function quick(name: string, folders = [name]): TestProjectInlineConfiguration {
  return {
    extends: true,
    test: {
      name,
      include: [...folders.map((folder) => `test/${folder}/**/*.test.ts`), `!${SLOW_FILES}`],
      testTimeout: 30_000,
      isolate: false,
      // Much of their time is spent waiting for leases and polls.
      maxWorkers: 4,
      sequence: { groupOrder: 1 },
      execArgv: NO_OPTIMISER,
    },
  };
}

/**
 * The files that `.ci/release` runs in place of CI. They take minutes, and a change of the source
 * seldom breaks them.
 */
const FOR_RELEASES = {
  /** Whether the crash tests and the model find faults, and the frozen programs use all of their release. */
  harness: [
    "test/crash/{control,*-mutants}.test.ts",
    "test/model/finds-faults.test.ts",
    "test/promises/programs-use-all-of-each-release.test.ts",
  ],
  /** The package with programs that must be installed first: from git, in Next.js, in an image, beside RabbitMQ. */
  installs: ["test/package/{from-git,next-app}.test.ts", "test/examples/{apps,relay}.test.ts"],
};

const NOT_FOR_RELEASES = Object.values(FOR_RELEASES).flatMap((files) =>
  files.map((file) => `!${file}`),
);

function releaseRoom(
  name: keyof typeof FOR_RELEASES,
  testTimeout: number,
): TestProjectInlineConfiguration {
  return {
    extends: true,
    test: { name: `release/${name}`, include: FOR_RELEASES[name], testTimeout },
  };
}

/** A folder of test/ for `npm run test:slow`, which picks the projects whose names begin like this. */
function slowRoom(
  name: string,
  settings: TestProjectInlineConfiguration["test"] & { testTimeout: number },
): TestProjectInlineConfiguration {
  return {
    extends: true,
    test: {
      name: `slow/${name}`,
      // Not by `exclude`, which would take the place of the command line's `--exclude`.
      include: [`test/${name}/**/*.test.ts`, ...NOT_FOR_RELEASES],
      ...settings,
    },
  };
}

/** For rooms that spend much of their time waiting: they run after the others, more of them at once. */
const MOSTLY_WAITING = { maxWorkers: 4, sequence: { groupOrder: 2 } };

const types: TestProjectInlineConfiguration = {
  extends: true,
  test: {
    name: "slow/types",
    include: [],
    typecheck: {
      enabled: true,
      only: true,
      include: ["test/types/**/*.test-d.ts"],
      tsconfig: "test/types/tsconfig.json",
    },
  },
};

/** The programs of test/promises once more, on their own release: so what they expect is what that did. */
function frozenRelease(version: string): TestProjectInlineConfiguration {
  const installed = `drizzle-queue-${version}`;
  return {
    extends: true,
    resolve: { alias: [{ find: /^drizzle-queue(?=\/|$)/, replacement: installed }] },
    test: {
      name: `release/${version}`,
      include: [`test/promises/programs/${version}/*.test.ts`],
      env: { COMMAND_LINE_PROGRAM: `node_modules/${installed}/dist/cli/main.js` },
      testTimeout: 30_000,
      isolate: false,
    },
  };
}

export default defineConfig({
  resolve: {
    // Tests import through the doors, as an app does, without a build.
    alias: [
      { find: /^drizzle-queue$/, replacement: source("index.ts") },
      { find: /^drizzle-queue\/schema$/, replacement: source("schema/index.ts") },
      { find: /^drizzle-queue\/worker$/, replacement: entry("worker.ts") },
      { find: /^drizzle-queue\/admin$/, replacement: source("admin/index.ts") },
      { find: /^drizzle-queue\/dashboard$/, replacement: source("dashboard/index.ts") },
      { find: /^drizzle-queue\/scheduler$/, replacement: entry("scheduler.ts") },
      { find: /^drizzle-queue\/drain$/, replacement: source("drain/index.ts") },
      { find: /^drizzle-queue\/otel$/, replacement: source("otel/index.ts") },
      { find: /^drizzle-queue\/testing$/, replacement: entry("testing.ts") },
      ...otherDrizzle,
    ],
  },
  test: {
    globalSetup: "test/support/global-setup.ts",
    runner: "test/support/runner.ts",
    setupFiles: "test/support/seed.ts",
    // A test that needs a second try has found a fault.
    retry: 0,
    hookTimeout: HOOK_TIMEOUT_MS,
    // The server of the run and the processes that tests start want a share of the machine too.
    maxWorkers: 2,
    pool: "forks",
    coverage: { provider: "v8", include: ["src/**"] },
    projects: [
      quick("unit"),
      // One project for all of these, since each project translates and imports the source anew.
      quick("database", DATABASE_FOLDERS),
      slowRoom("features", {
        include: [SLOW_FILES],
        testTimeout: 60_000,
        isolate: false,
        execArgv: ["--liftoff-only"],
        ...MOSTLY_WAITING,
      }),
      slowRoom("drivers", {
        testTimeout: 30_000,
        isolate: false,
        execArgv: NO_OPTIMISER,
        ...MOSTLY_WAITING,
      }),
      slowRoom("cli", { testTimeout: 60_000, isolate: false }),
      slowRoom("docs", { testTimeout: 120_000, isolate: false }),
      slowRoom("guarantees", { testTimeout: 60_000 }),
      slowRoom("connections", { testTimeout: 60_000, ...MOSTLY_WAITING }),
      slowRoom("waits", { testTimeout: 60_000, ...MOSTLY_WAITING }),
      slowRoom("load", { testTimeout: 120_000 }),
      slowRoom("model", { testTimeout: 300_000 }),
      types,
      slowRoom("compile-errors", { testTimeout: 30_000 }),
      slowRoom("crash", { testTimeout: 600_000 }),
      slowRoom("migrations", { testTimeout: 120_000 }),
      slowRoom("promises", { testTimeout: 120_000, isolate: false, ...MOSTLY_WAITING }),
      slowRoom("examples", { testTimeout: 120_000 }),
      slowRoom("package", { testTimeout: 300_000 }),
      releaseRoom("harness", 600_000),
      releaseRoom("installs", 300_000),
      frozenRelease("0.1.0"),
      frozenRelease("0.2.0"),
      frozenRelease("0.3.0"),
    ],
  },
});
