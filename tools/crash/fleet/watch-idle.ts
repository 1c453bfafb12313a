import { join } from "node:path";
import { setTimeout as pauseFor } from "node:timers/promises";
import type { AttemptEntry } from "../ledger/entries.js";
import { readJsonLog } from "../ledger/json-log.js";
import type { ProcessSlot } from "../plan/fault.js";
import type { Proxy, StatementCounts } from "../proxy/proxy.js";
import type { Fleet } from "./fleet.js";

/** The statements that one worker sent while the queue was empty. */
export interface IdleWorker {
  readonly who: string;
  readonly spanMs: number;
  /** Total statements, including those on the app's pool. */
  readonly statements: number;
  /** Statements that reference the jobs table. */
  readonly onJobs: number;
  /** Statement counts by label. */
  readonly byLabel: Readonly<Record<string, number>>;
}

/**
 * Time for workers to become idle: polling slows down, and a ping or statement deadline detects any
 * silently broken connection.
 */
const IDLE_TIMEOUT_MS = 25_000;
/** A worker counts as idle once it has polled at the minimum rate for this long. */
const IDLE_WINDOW_MS = 3_000;
/** Allows four polls a second and a few other statements per idle window. */
const MAX_IDLE_STATEMENTS = 15;

/**
 * Only a hung worker should reach this. Counting objects walks the heap synchronously, which is slow
 * on a busy machine, and a SIGTERM sent during the walk would look like a slow shutdown.
 */
const REPORT_TIMEOUT_MS = 120_000;

/**
 * Counts the workers' statements for `idleMs`, then has each worker report its memory usage.
 *
 * The proxy does the counting, so it covers every statement of the process.
 */
export async function observeIdleWorkers(
  fleet: Fleet,
  proxy: Proxy,
  { idleMs, folder }: { readonly idleMs: number; readonly folder: string },
): Promise<IdleWorker[]> {
  await waitUntilIdle(fleet, proxy);
  const before = fleet
    .workers()
    .map((slot) => ({ slot, who: fleet.who(slot), asked: proxy.statementCounts(slot) }));
  const startedMs = performance.now();
  await pauseFor(idleMs);
  const spanMs = performance.now() - startedMs;
  const idle = before.flatMap(({ slot, who, asked }) =>
    // Skip workers that exited meanwhile. Exits are checked separately.
    who === undefined || fleet.who(slot) !== who
      ? []
      : [{ slot, worker: { who, spanMs, ...diffCounts(asked, proxy.statementCounts(slot)) } }],
  );
  for (const { slot } of idle) fleet.signal(slot, "SIGUSR2");
  const slots = idle.map(({ slot }) => slot);
  await waitForUsageReports(
    folder,
    slots,
    idle.map(({ worker }) => worker.who),
  );
  return idle.map(({ worker }) => worker);
}

/**
 * Waits until every worker polls at its idle rate. Workers poll faster after a burst of jobs or a
 * new LISTEN. On timeout, the observation starts anyway.
 */
async function waitUntilIdle(fleet: Fleet, proxy: Proxy): Promise<void> {
  const isIdle = ({
    slot,
    asked,
  }: {
    readonly slot: ProcessSlot;
    readonly asked: StatementCounts;
  }): boolean => {
    const { statements, onJobs } = diffCounts(asked, proxy.statementCounts(slot));
    return onJobs > 0 && statements <= MAX_IDLE_STATEMENTS;
  };
  const untilMs = performance.now() + IDLE_TIMEOUT_MS;
  while (performance.now() < untilMs) {
    const before = fleet.workers().map((slot) => ({ slot, asked: proxy.statementCounts(slot) }));
    await pauseFor(IDLE_WINDOW_MS);
    if (before.every(isIdle)) return;
  }
}

function diffCounts(
  before: StatementCounts,
  now: StatementCounts,
): Omit<IdleWorker, "who" | "spanMs"> {
  const statements = [...now].map(([label, { count, isOnJobs }]) => ({
    label,
    count: count - (before.get(label)?.count ?? 0),
    isOnJobs,
  }));
  const sum = (list: readonly { readonly count: number }[]): number =>
    list.reduce((total, { count }) => total + count, 0);
  return {
    statements: sum(statements),
    onJobs: sum(statements.filter(({ isOnJobs }) => isOnJobs)),
    byLabel: Object.fromEntries(
      statements.filter(({ count }) => count > 0).map(({ label, count }) => [label, count]),
    ),
  };
}

/** Waits for the workers' memory reports. The checker flags any that are missing. */
async function waitForUsageReports(
  folder: string,
  slots: readonly ProcessSlot[],
  all: readonly string[],
): Promise<void> {
  const untilMs = performance.now() + REPORT_TIMEOUT_MS;
  const readReporters = (): Set<string> =>
    new Set(
      slots
        .flatMap((slot) => readJsonLog<AttemptEntry>(join(folder, `attempts-${slot}.jsonl`)))
        .flatMap((entry) => (entry.what === "rest" ? [entry.who] : [])),
    );
  while (performance.now() < untilMs) {
    const names = readReporters();
    if (all.every((who) => names.has(who))) return;
    await pauseFor(200);
  }
}
