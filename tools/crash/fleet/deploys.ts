import { execFileSync } from "node:child_process";
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { groupBy } from "../checker/history.js";
import type { Rollback } from "../ledger/entries.js";
import type { ProcessSlot } from "../plan/fault.js";
import type { CrashLevel } from "../plan/level.js";
import { listProcessSlots } from "../plan/make-plan.js";
import { DEPLOY_PHASES, markPhaseStarted } from "../plan/phases.js";
import type { Proxy } from "../proxy/proxy.js";
import type { Fleet } from "./fleet.js";
import { connectDirectly } from "./server-faults.js";

/** Returns the output of `drizzle-queue sql --enqueue` in the given release. */
export function getEnqueueFunctionSql(release: string): string {
  const program = new URL(
    `../../../node_modules/drizzle-queue-${release}/dist/cli/main.js`,
    import.meta.url,
  );
  return execFileSync(process.execPath, [fileURLToPath(program), "sql", "--enqueue"], {
    encoding: "utf8",
  });
}

export interface DeployOptions {
  readonly fleet: Fleet;
  readonly proxy: Proxy;
  readonly level: CrashLevel;
  readonly folder: string;
  /** Direct database URL, bypassing the proxy. */
  readonly url: string;
  readonly signal: AbortSignal;
}

/**
 * Takes the fleet through the phases of an upgrade. Call it before the fleet starts.
 *
 * The rollback phase lasts until the jobs that were unfinished at its start have finished.
 * Otherwise the new version would later finish jobs that the old one cannot, hiding the bug.
 */
export async function deployInPhases(options: DeployOptions): Promise<Rollback> {
  const { fleet, proxy, level, folder, url, signal } = options;
  const workers = listProcessSlots("w", level.workers);
  const isPolling = (slot: ProcessSlot): boolean =>
    proxy.silentMs(slot, "main") < fleet.deployedMs(slot);
  const until = async (condition: () => boolean | Promise<boolean>): Promise<void> => {
    const untilMs = performance.now() + level.quietMs;
    while (!signal.aborted && performance.now() < untilMs && !(await condition()))
      await pauseFor(200);
  };
  let open: readonly number[] = [];
  let left = open;
  for (const [index, { runsOld, isRollback }] of DEPLOY_PHASES.entries()) {
    if (signal.aborted) break;
    if (isRollback) left = open = await fetchUnfinishedJobIds(url, signal);
    fleet.deploy(runsOld);
    const versions = [...groupBy(workers, runsOld).values()];
    await until(() => versions.every((ofVersion) => ofVersion.some(isPolling)));
    markPhaseStarted(folder, index);
    // The deploys take the rest of the time.
    await pauseFor(level.chaosMs / (DEPLOY_PHASES.length + 2));
    if (!isRollback) continue;
    await until(async () => {
      left = (await fetchUnfinishedJobIds(url, signal)).filter((id) => left.includes(id));
      return left.length === 0;
    });
  }
  return { open, left };
}

/** Returns the ids of unfinished jobs, retrying until the server accepts a connection. */
async function fetchUnfinishedJobIds(url: string, signal: AbortSignal): Promise<number[]> {
  while (!signal.aborted) {
    try {
      const client = await connectDirectly(url, "crash watcher");
      const open = client.query<{ id: number }>(
        "select id::int from public.queue_jobs where finished_at is null",
      );
      const { rows } = await open.finally(() => void client.end());
      return rows.map(({ id }) => id);
    } catch {
      await pauseFor(200);
    }
  }
  return [];
}
