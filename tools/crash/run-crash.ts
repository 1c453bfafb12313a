import { createWriteStream, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { drizzle } from "drizzle-orm/node-postgres";
import { migrate } from "drizzle-orm/node-postgres/migrator";
import type { Plugin } from "esbuild";
import { type PostgresServer, startPostgresServer } from "../../test/support/postgres-server.js";
import { bundleFleet, bundleOldFleet } from "./fleet/bundle.js";
import { countJobs, createProgressBuilder, type Progress } from "./fleet/count-jobs.js";
import { deployInPhases, getEnqueueFunctionSql } from "./fleet/deploys.js";
import { createFaultInjector, type FaultInjector } from "./fleet/fault-injector.js";
import { createFleet, type Fleet } from "./fleet/fleet.js";
import { connectDirectly } from "./fleet/server-faults.js";
import { injectStaleWrites } from "./fleet/stale-writes.js";
import { waitForWorkerPolls } from "./fleet/wait-for-polls.js";
import { observeIdleWorkers } from "./fleet/watch-idle.js";
import type { SentStatements } from "./gates/sql-gates.js";
import type { FleetEntry } from "./ledger/entries.js";
import { exportLedger } from "./ledger/export-ledger.js";
import { openJsonLog } from "./ledger/json-log.js";
import { createLedger } from "./ledger/ledger-tables.js";
import { type Ledger, type RunMetadata, readLedger } from "./ledger/read-ledger.js";
import type { FaultPlan } from "./plan/fault.js";
import type { CrashLevel } from "./plan/level.js";
import { listProcessSlots } from "./plan/make-plan.js";
import { monotonicMs, type QueueImplementation } from "./programs/process-setup.js";
import { createProxy, type Proxy } from "./proxy/proxy.js";

export interface RunOptions {
  readonly level: CrashLevel;
  readonly plan: FaultPlan;
  readonly seed: number;
  /** The queue implementation under test. @default "drizzle-queue" */
  readonly contender?: QueueImplementation;
  /** Plugins that seed a bug into the library, to test the harness itself. */
  readonly mutation?: Plugin[];
  /** Called about once a second. */
  readonly onProgress?: (progress: Progress) => void;
  /**
   * Called every few seconds with the ledger so far. Returning true aborts the run, which leaves no
   * final ledger to check.
   */
  readonly until?: (ledger: Ledger) => boolean;
}

export interface RunArtifacts {
  /** Contains the ledger files, the logs and the fault plan. */
  readonly folder: string;
  /** The SQL captured by the proxy, grouped by `application_name`. */
  readonly statements: SentStatements;
}

const migrationsFolder = fileURLToPath(new URL("../../drizzle", import.meta.url));

/** Covers the grace period, aborting and settling, with slack for a busy machine. */
const STOP_TIMEOUT_MS = 15_000;

interface RunContext {
  readonly options: RunOptions;
  readonly folder: string;
  readonly server: PostgresServer;
  readonly proxy: Proxy;
  /** Aborted when the run finishes or is stopped early. */
  readonly end: AbortController;
}

/** Runs a fault plan against new processes and a temporary server. Does not check invariants. */
export async function runCrash(options: RunOptions): Promise<RunArtifacts> {
  const folder = mkdtempSync(join(tmpdir(), `drizzle-queue-crash-${options.level.name}-`));
  writeFileSync(join(folder, "plan.json"), JSON.stringify(options.plan, undefined, 1));
  const log = createWriteStream(join(folder, "server.log"));
  const server = await startPostgresServer({
    settings: SERVER_SETTINGS,
    // A killed server can still emit output after the log was closed.
    onLog: (text) => log.writable && log.write(text),
  });
  const proxy = createProxy(server.url);
  try {
    await prepare(server.url, options.level);
    await runFleet({ options, folder, server, proxy, end: new AbortController() });
    return { folder, statements: proxy.statements() };
  } finally {
    writeFileSync(join(folder, "proxy.log"), proxy.events().join("\n"));
    await proxy.close();
    await server.dispose();
    log.end();
  }
}

const SERVER_SETTINGS = {
  max_connections: "150",
  log_line_prefix: "%m [%p] %a %e ",
  log_lock_waits: "on",
  deadlock_timeout: "200ms",
  log_timezone: "UTC",
  // The proxy captures all statements, so the server only needs to log failing ones.
  log_min_error_statement: "error",
};

async function prepare(url: string, { beside }: CrashLevel): Promise<void> {
  const client = await connectDirectly(url);
  await migrate(drizzle(client), { migrationsFolder });
  if (beside !== undefined) await client.query(getEnqueueFunctionSql(beside));
  await createLedger(client);
  await client.end();
}

async function runFleet(context: RunContext): Promise<void> {
  const { options, folder, server, proxy, end } = context;
  const { level, plan, seed } = options;
  const bundle = await bundleFleet(folder, options.mutation);
  const oldBundle = level.beside && (await bundleOldFleet(folder, level.beside));
  const journal = openJsonLog<FleetEntry>(join(folder, "fleet.jsonl"));
  const startedAtMs = Date.now();
  const startedOnClock = performance.now();
  const fleet = createFleet({
    level,
    seed,
    folder,
    bundle,
    oldBundle,
    startedAtMs: monotonicMs(),
    urlFor: proxy.urlFor,
    journal,
    contender: options.contender,
  });
  injectStaleWrites(proxy, listProcessSlots("w", level.workers), level.leaseMs);
  const injector = createFaultInjector({
    plan,
    fleet,
    proxy,
    server,
    startedOnClock,
    untilMs: level.chaosMs + 3_000,
    signal: end.signal,
  });
  const removeExitHooks = killFleetOnExit(fleet);
  const metadata: RunMetadata = {
    level,
    seed,
    startedAtMs,
    healedAtMs: startedAtMs,
    drainedAtMs: null,
    struck: injector.log(),
    restartedAtMs: injector.restarted(),
    rollCall: [],
    idle: [],
  };
  const midRunChecks = checkWhileRunning(context, metadata);
  try {
    const deploys =
      level.beside &&
      deployInPhases({ fleet, proxy, level, folder, url: server.url, signal: end.signal });
    fleet.start();
    await runFaultPhase(context, injector, startedOnClock);
    const healedAtMs = Date.now();
    const rollback = await deploys;
    const drainedAtMs = await waitForDrain(context, fleet, injector, startedOnClock);
    if (end.signal.aborted) return;
    end.abort();
    await midRunChecks;
    const idleResults = await watchAndStop(context, fleet, drainedAtMs !== null);
    await writeLedger(context, { ...metadata, healedAtMs, drainedAtMs, rollback, ...idleResults });
  } finally {
    end.abort();
    removeExitHooks();
    fleet.killAll();
    journal.close();
  }
}

async function watchAndStop(
  { options, folder, proxy }: RunContext,
  fleet: Fleet,
  isDrained: boolean,
): Promise<Pick<RunMetadata, "rollCall" | "idle">> {
  const { idleMs } = options.level;
  const isNaive = options.contender === "naive";
  const rollCall = await waitForWorkerPolls(fleet, proxy, isNaive ? "app" : "main");
  // The idle check needs a drained queue. The naive queue never drains, but is observed anyway.
  const isWatched = idleMs > 0 && (isDrained || isNaive);
  const idle = isWatched ? await observeIdleWorkers(fleet, proxy, { idleMs, folder }) : [];
  await fleet.stop(STOP_TIMEOUT_MS);
  return { rollCall, idle };
}

async function writeLedger({ folder, server }: RunContext, facts: RunMetadata): Promise<void> {
  writeFileSync(join(folder, "run.jsonl"), `${JSON.stringify(facts)}\n`);
  const client = await connectDirectly(server.url);
  try {
    await exportLedger(client, folder);
  } finally {
    await client.end();
  }
}

const CHECK_INTERVAL_MS = 2_500;

/** Periodically passes the ledger to `options.until`, and aborts the run when that returns true. */
async function checkWhileRunning(context: RunContext, facts: RunMetadata): Promise<void> {
  const { options, folder, end } = context;
  while (options.until !== undefined && !end.signal.aborted) {
    // Skip this check if the server is down.
    const ledger = await pauseFor(CHECK_INTERVAL_MS, undefined, { signal: end.signal })
      .then(() => writeLedger(context, facts))
      .then(() => readLedger(folder))
      .catch(() => undefined);
    if (ledger !== undefined && options.until(ledger)) end.abort();
  }
}

/** Kills the child processes when this process exits. The server has its own exit handling. */
function killFleetOnExit(fleet: Fleet): () => void {
  const end = (signal: NodeJS.Signals): void => process.exit(signal === "SIGINT" ? 130 : 143);
  process.once("exit", fleet.killAll);
  process.once("SIGINT", end);
  process.once("SIGTERM", end);
  return () => {
    process.off("exit", fleet.killAll);
    process.off("SIGINT", end);
    process.off("SIGTERM", end);
  };
}

async function runFaultPhase(
  { options, server }: RunContext,
  injector: FaultInjector,
  startedOnClock: number,
) {
  const progressTimer = setInterval(() => {
    // Ignore errors while the server is down. The next tick retries.
    countJobs(server.url).then(
      (counts) =>
        options.onProgress?.(
          createProgressBuilder("chaos", options, injector, startedOnClock)(counts),
        ),
      () => undefined,
    );
  }, 1_000);
  try {
    await injector.run();
    await injector.heal();
  } finally {
    clearInterval(progressTimer);
  }
}

/** Waits until all jobs are finished. Returns the time, or null on timeout. */
async function waitForDrain(
  { options, server, end }: RunContext,
  fleet: Fleet,
  injector: FaultInjector,
  startedOnClock: number,
): Promise<number | null> {
  const untilMs = performance.now() + options.level.quietMs;
  while (performance.now() < untilMs && !end.signal.aborted) {
    const counts = await countJobs(server.url);
    options.onProgress?.(createProgressBuilder("quiet", options, injector, startedOnClock)(counts));
    if (fleet.producersAreDone() && counts.open === 0) return Date.now();
    await pauseFor(500);
  }
  return null;
}
