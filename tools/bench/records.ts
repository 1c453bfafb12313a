import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { cpus, loadavg, release, totalmem } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Cell, ResultTable } from "./benchmark.js";
import { NODE_BINARY } from "./child.js";
import type { RedisServer } from "./redis-server.js";
import type { BenchServer } from "./server.js";

const benchFolder = fileURLToPath(new URL(".", import.meta.url));

/** Reads the version of the package in a folder of the project. */
const versionIn = (folder: string): string =>
  JSON.parse(readFileSync(join(benchFolder, "../..", folder, "package.json"), "utf8")).version;

/** A benchmark's stored result, with the environment that produced it. */
export interface BenchRecord {
  readonly name: string;
  readonly title: string;
  readonly run: RunDescription;
  readonly result: ResultTable;
}

export type NamedResult = Pick<BenchRecord, "name" | "result">;

/** The hardware, versions and options of a benchmark run. */
export interface RunDescription {
  /** The start time, shared by all results of one run. */
  readonly at: string;
  readonly tookSeconds: number;
  readonly command: string;
  /** The version of drizzle-queue. */
  readonly version: string;
  readonly commit: string;
  readonly jobs: number;
  readonly rounds: number;
  readonly seconds: number;
  readonly delayMs: number;
  readonly concurrency: number;
  /** The one-minute load average before the run. */
  readonly loadBefore: number;
  readonly machine: {
    readonly processor: string;
    readonly cores: number;
    readonly memoryGiB: number;
    readonly kernel: string;
    readonly commitMs: number;
  };
  readonly node: string;
  readonly postgresql: Settings & { readonly build?: string };
  /** Null if Redis is not installed. */
  readonly redis: Settings | null;
  readonly packages: Readonly<Record<string, string>>;
}

interface Settings {
  readonly version: string;
  readonly settings: Readonly<Record<string, string>>;
}

/** Changes to the benchmark's own output do not mark the commit as dirty. */
const EXCLUDED_OUTPUT = ":(top,exclude)tools/bench/performance.md";

function currentCommit(): string {
  const commit = commandOutput("git", "rev-parse", "--short", "HEAD");
  const change = commandOutput("git", "status", "--porcelain", "--", ":/", EXCLUDED_OUTPUT);
  return change === "" ? commit : `${commit}-dirty`;
}

/** Collects the hardware and software versions at the start of a run. */
export function describeMachine(server: BenchServer, redis: RedisServer | undefined) {
  const peers = JSON.parse(readFileSync(join(benchFolder, "peers/package.json"), "utf8"));
  const postgres = `${peers.dependencies.postgres} and ${versionIn("node_modules/postgres")}`;
  return {
    at: new Date().toISOString(),
    version: versionIn("."),
    commit: currentCommit(),
    loadBefore: Math.round((loadavg()[0] ?? 0) * 10) / 10,
    machine: {
      processor: cpus()[0]?.model ?? "unknown",
      cores: cpus().length,
      memoryGiB: Math.round(totalmem() / 2 ** 30),
      kernel: release(),
      commitMs: server.commitMs,
    },
    node: commandOutput(NODE_BINARY, "--version"),
    postgresql: { version: server.version, build: server.build, settings: server.settings },
    redis: redis === undefined ? null : { version: redis.version, settings: redis.settings },
    packages: { ...peers.dependencies, postgres } as Readonly<Record<string, string>>,
  };
}

function commandOutput(command: string, ...args: readonly string[]): string {
  return spawnSync(command, args, { cwd: benchFolder, encoding: "utf8" }).stdout.trim();
}

/** Named after the committed source, so that a report does not mix versions of the library. */
const resultsFolder: string = join(
  benchFolder,
  "dist/results",
  versionIn("."),
  commandOutput("git", "rev-parse", "--short", "HEAD:src"),
);

/** Writes a result to `<name>.json`, replacing the previous one. */
export function writeRecord(record: BenchRecord): void {
  mkdirSync(resultsFolder, { recursive: true });
  writeFileSync(join(resultsFolder, `${record.name}.json`), `${JSON.stringify(record)}\n`);
}

/** Deletes a benchmark's stored result. */
export function removeRecord(name: string): void {
  rmSync(join(resultsFolder, `${name}.json`), { force: true });
}

/** Reads the stored results of the named benchmarks, skipping missing files. */
export function readRecords(names: readonly string[]): readonly BenchRecord[] {
  return names
    .map((name) => join(resultsFolder, `${name}.json`))
    .filter((file) => existsSync(file))
    .map((file) => JSON.parse(readFileSync(file, "utf8")) as BenchRecord);
}

/** Finds a cell by the row's and the column's names. */
export function findCell(
  records: readonly NamedResult[],
  name: string,
  row: string,
  column: string,
): Cell | undefined {
  const result = records.find((record) => record.name === name)?.result;
  const index = result?.columns.indexOf(column) ?? -1;
  return result?.rows.find(({ label }) => label === row)?.cells[index];
}
