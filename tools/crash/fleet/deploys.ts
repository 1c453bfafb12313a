import { execFileSync } from "node:child_process";
import process from "node:process";
import { setTimeout as pauseFor } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { Slot } from "../plan/fault.js";
import type { Level } from "../plan/level.js";
import type { Fleet } from "./fleet.js";
import { connectDirectly } from "./server-faults.js";

/** The ids of the jobs that were open at the rollback, and of those among them that 0.2.0 did not end. */
export interface Rollback {
  readonly open: readonly number[];
  readonly left: readonly number[];
}

/** What `drizzle-queue sql --enqueue` of a release prints. */
export function enqueueFunctionOf(release: string): string {
  const program = new URL(
    `../../../node_modules/drizzle-queue-${release}/dist/cli/main.js`,
    import.meta.url,
  );
  return execFileSync(process.execPath, [fileURLToPath(program), "sql", "--enqueue"], {
    encoding: "utf8",
  });
}

/** Each version gets workers that keep done jobs, and one that deletes them. */
const firstTwo = (slot: Slot): boolean => Number(slot.slice(1)) <= 2;

/**
 * Takes a fleet through an upgrade: 0.2.0 alone, both versions, ours alone, a rollback to 0.2.0, both again, and ours to
 * the end. Call it before the fleet starts.
 *
 * The rollback lasts until the jobs that were open at its beginning have ended. Otherwise our workers would end what
 * 0.2.0 cannot, and nobody would notice.
 */
export async function deployInPhases(
  fleet: Fleet,
  level: Level,
  url: string,
  signal: AbortSignal,
): Promise<Rollback> {
  const phase = async (runsOld: (slot: Slot) => boolean): Promise<void> => {
    if (signal.aborted) return;
    fleet.deploy(runsOld);
    await pauseFor(level.chaosMs / 8);
  };
  await phase(() => true);
  await phase(firstTwo);
  await phase(() => false);
  const open = await openJobs(url, signal);
  await phase(() => true);
  const untilMs = performance.now() + level.quietMs;
  let left = open;
  while (left.length > 0 && performance.now() < untilMs) {
    await pauseFor(200);
    left = (await openJobs(url, signal)).filter((id) => left.includes(id));
  }
  await phase((slot) => !firstTwo(slot));
  await phase(() => false);
  return { open, left };
}

/** Asks until the server is up and has a session left. */
async function openJobs(url: string, signal: AbortSignal): Promise<number[]> {
  while (!signal.aborted) {
    try {
      const client = await connectDirectly(url, "crash watcher");
      const { rows } = await client
        .query<{ id: number }>("select id::int from public.queue_jobs where finished_at is null")
        .finally(() => client.end());
      return rows.map(({ id }) => id);
    } catch {
      await pauseFor(200);
    }
  }
  return [];
}
