/** `npm run bench`: benchmarks drizzle-queue against other queues and writes the results. */
import { spawnSync } from "node:child_process";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { BENCHMARKS, HEADLINE_BENCHMARKS, type PlannedBenchmark } from "./benchmarks.js";
import { linkPostgresJs, POSTGRES_JS_FOLDERS } from "./build.js";
import { killChildren, NODE_BINARY } from "./child.js";
import { LAST_RELEASE } from "./entries.js";
import { renderResult } from "./markdown.js";
import {
  type BenchRecord,
  describeMachine,
  readRecords,
  removeRecord,
  writeRecord,
} from "./records.js";
import { startRedisServer } from "./redis-server.js";
import { renderReport } from "./report.js";
import { runBenchmark, type Setup } from "./run-benchmark.js";
import { createTemplateCache } from "./seeds.js";
import { startBenchServer } from "./server.js";
import { renderSummary } from "./summary.js";

const benchFolder = fileURLToPath(new URL(".", import.meta.url));

const { values: options } = parseArgs({
  options: {
    only: { type: "string", multiple: true, default: [] },
    entries: { type: "string", default: "." },
    jobs: { type: "string" },
    rounds: { type: "string" },
    seconds: { type: "string" },
    hour: { type: "boolean", default: false },
    concurrency: { type: "string", default: "24" },
    delay: { type: "string" },
    release: { type: "string" },
    "postgres-js": { type: "string", default: "3" },
    "no-fsync": { type: "boolean", default: false },
    report: { type: "string" },
    render: { type: "boolean", default: false },
    out: { type: "string" },
    help: { type: "boolean", short: "h", default: false },
  },
});

const { release } = options;
if (release !== undefined && release !== LAST_RELEASE)
  throw new Error(`Invalid --release ${release}. Expected ${LAST_RELEASE}.`);
if (release !== undefined && options.report !== undefined)
  throw new Error("The report compares with no release. Leave out --release or --report.");

const HELP = `npm run bench -- [options]

  --only NAME       Run only these benchmarks (repeatable or comma-separated).
                    "headline" selects those behind the summary, which the README copies
  --entries REGEX   Run only the libraries and configurations whose name matches
  --report FILE     Store the results in tools/bench/results, and write the report after each.
                    With --only, rerun just those. Results of other commits are flagged
  --hour            Also run the hour-long benchmarks, concurrently and last
  --render          With --report, write the report from stored results without measuring
  --jobs N          Jobs per drain; other sizes scale with it (default: preset, or 100000)
  --rounds N        Rounds per benchmark (default: preset, or 3)
  --seconds N       Duration of time-based benchmarks (default: preset, 60, or 3600 if hour-long)
  --concurrency N   Concurrent handlers (default 24)
  --delay MS        Latency to add to each round trip (default 0, unless the benchmark sets one)
  --release V       Compare with ${LAST_RELEASE} instead of the peers, in "headline" and "steps"
  --postgres-js N   The major version of postgres.js: 3 (default) or 4
  --no-fsync        Turn off fsync
  --out FOLDER      Results folder (default tools/bench/dist/results; with --report tools/bench/results)

`;

const log = (text: string): void => void process.stderr.write(`${text}\n`);
const out =
  options.out ?? join(benchFolder, options.report === undefined ? "dist/results" : "results");

function help(): string {
  const lines = BENCHMARKS.map(({ benchmark: { name, title }, reportSize, takesAnHour }) => {
    const fallback = takesAnHour ? "--hour" : "on request";
    const minutes = reportSize === undefined ? fallback : `${reportSize.minutes} min`;
    return `  ${name.padEnd(17)} ${minutes.padEnd(11)} ${title}`;
  });
  const total = BENCHMARKS.reduce((sum, { reportSize }) => sum + (reportSize?.minutes ?? 0), 0);
  return `${HELP}Benchmarks, with their duration in a report run (${Math.round(total)} min in total):\n\n${lines.join("\n")}\n`;
}

/** Installs the other libraries and the benchmark's Node, which are not project dependencies. */
function installPeers(): void {
  if ([NODE_BINARY, ...Object.values(POSTGRES_JS_FOLDERS)].every((path) => existsSync(path)))
    return;
  log("Installing the libraries to compare with (first run only) …");
  const args = ["ci", "--no-audit", "--no-fund", "--ignore-scripts"];
  const done = spawnSync("npm", args, { cwd: join(benchFolder, "peers"), stdio: "inherit" });
  if (done.status !== 0) throw new Error("npm ci in tools/bench/peers failed.");
}

function selectBenchmarks(): readonly PlannedBenchmark[] {
  const headline = HEADLINE_BENCHMARKS.map(({ benchmark }) => benchmark.name);
  const names = options.only
    .flatMap((name) => name.split(","))
    .flatMap((name) => (name === "headline" ? headline : name));
  if (names.length === 0)
    return BENCHMARKS.filter(
      ({ reportSize, takesAnHour }) => reportSize !== undefined || (takesAnHour && options.hour),
    );
  const knownNames = BENCHMARKS.map(({ benchmark }) => benchmark.name);
  const unknown = names.find((name) => !knownNames.includes(name));
  if (unknown !== undefined)
    throw new Error(`Unknown benchmark "${unknown}". Available: ${knownNames.join(", ")}.`);
  return BENCHMARKS.filter(({ benchmark }) => names.includes(benchmark.name));
}

type Size = Pick<Setup, "jobs" | "rounds" | "seconds" | "concurrency" | "delayMs">;

/** Resolves a benchmark's size from the flags, then its report size, then the defaults. */
function resolveSize({
  benchmark: { delayMs = 0 },
  reportSize,
  takesAnHour,
}: PlannedBenchmark): Size {
  const defaults = takesAnHour ? { rounds: 1, seconds: 3_600 } : { rounds: 3, seconds: 60 };
  const planned = { jobs: 0, ...defaults, ...reportSize };
  return {
    jobs: Number(options.jobs ?? (planned.jobs || 100_000)),
    rounds: Number(options.rounds ?? planned.rounds),
    seconds: Number(options.seconds ?? planned.seconds),
    concurrency: Number(options.concurrency),
    delayMs: Number(options.delay ?? delayMs),
  };
}

async function measureAll(planned: readonly PlannedBenchmark[]): Promise<void> {
  const postgresJsFolder = POSTGRES_JS_FOLDERS[options["postgres-js"]];
  if (postgresJsFolder === undefined) throw new Error("Invalid --postgres-js. Expected 3 or 4.");
  installPeers();
  const postgresJs = linkPostgresJs(postgresJsFolder);
  const startServer = () => startBenchServer(!options["no-fsync"]);
  const server = await startServer();
  const redis = await startRedisServer(!options["no-fsync"]);
  log(`Started PostgreSQL ${server.version}; a commit takes ${server.commitMs.toFixed(2)} ms`);
  log(
    redis === undefined
      ? "redis-server not found; skipping BullMQ on Redis"
      : `Started Redis ${redis.version}`,
  );
  const only = new RegExp(options.entries);
  const shared = { server, redis, startServer, release, only, seeds: createTemplateCache(server) };
  const command = `npm run bench -- ${process.argv.slice(2).join(" ")}`;
  const run = { ...describeMachine(server, redis, postgresJs), command };
  const records: BenchRecord[] = [];
  const failed: string[] = [];
  const measure = async (item: PlannedBenchmark): Promise<void> => {
    const { benchmark } = item;
    const { name } = benchmark;
    const size = resolveSize(item);
    const title = `${benchmark.title}${size.delayMs > 0 ? `, ${size.delayMs} ms away` : ""}`;
    log(`\n[${planned.indexOf(item) + 1}/${planned.length}] ${name}: ${title}`);
    const startedAtMs = performance.now();
    try {
      const result = await unlessCrashed(runBenchmark(benchmark, { ...shared, ...size }));
      const tookSeconds = Math.round((performance.now() - startedAtMs) / 1_000);
      const record = { name, title, run: { ...run, ...size, tookSeconds }, result };
      records.push(record);
      saveAndPrint(record);
    } catch (error) {
      // Continue with the other benchmarks, because a report should come from a single run.
      log(`${name} FAILED: ${(error as Error).stack}`);
      removeRecord(out, name);
      failed.push(name);
      if (!item.takesAnHour) killChildren();
    }
  };
  // The connections of a failed benchmark can still emit errors while the next one starts.
  const logUncaught = (error: Error): void => log(`Uncaught error: ${error.stack}`);
  process.on("uncaughtException", logUncaught);
  try {
    for (const item of planned) if (!item.takesAnHour) await measure(item);
    await Promise.all(planned.filter(({ takesAnHour }) => takesAnHour).map(measure));
  } finally {
    process.off("uncaughtException", logUncaught);
    await redis?.dispose();
    await server.dispose();
  }
  process.stdout.write(`\n${renderSummary(records)}\n`);
  if (failed.length === 0) return;
  log(`Some benchmarks failed. Repeat the command with --only ${failed.join(",")}`);
  process.exitCode = 1;
}

/** Makes an uncaught error, such as that of a broken connection, fail only the running benchmark. */
const unlessCrashed = <T>(running: Promise<T>): Promise<T> =>
  new Promise((resolve, reject) => {
    process.once("uncaughtException", reject);
    void running.then(resolve, reject).finally(() => process.off("uncaughtException", reject));
  });

/** Called after each benchmark, so that an interrupted run keeps its results. */
function saveAndPrint(record: BenchRecord): void {
  writeRecord(out, record);
  process.stdout.write(`\n## ${record.title}\n\n${renderResult(record.result)}\n`);
  if (options.report !== undefined) writeReport(options.report);
}

function writeReport(file: string): void {
  const names = BENCHMARKS.map(({ benchmark }) => benchmark.name);
  const records = readRecords(out, names);
  const missing = BENCHMARKS.filter(({ benchmark: { name } }) =>
    records.every((record) => record.name !== name),
  ).map(({ benchmark: { name, title } }) => `${title} (\`${name}\`)`);
  writeFileSync(file, renderReport(records, missing));
}

if (options.help) process.stdout.write(help());
else {
  if (!options.render) await measureAll(selectBenchmarks());
  if (options.report !== undefined) writeReport(options.report);
  log(`\nResults: ${out}${options.report === undefined ? "" : `; report: ${options.report}`}`);
  // A failed benchmark may have left a proxy or a connection open.
  if (process.exitCode === 1) process.exit();
}
