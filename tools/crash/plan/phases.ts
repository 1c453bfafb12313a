import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pauseFor } from "node:timers/promises";
import type { ProcessSlot } from "./fault.js";
import type { CrashLevel } from "./level.js";

/** One deploy phase of a mixed-version run. */
export interface DeployPhase {
  readonly runsOld: (slot: ProcessSlot) => boolean;
  readonly isRollback?: true;
}

/** Each version gets a worker that keeps done jobs, and one that deletes them. */
const isFirstTwo = (slot: ProcessSlot): boolean => Number(slot.slice(1)) <= 2;

/** Old release only, both, new only, rollback to the old release, both again, new workers only. */
export const DEPLOY_PHASES: readonly DeployPhase[] = [
  { runsOld: () => true },
  { runsOld: isFirstTwo },
  { runsOld: () => false },
  { runsOld: () => true, isRollback: true },
  { runsOld: (slot) => !isFirstTwo(slot) },
  // Producer 3 stays on the old release, so new workers must run its jobs (invariant V4). The earlier
  // phases do not ensure that: old workers may claim every job that an old producer enqueues.
  { runsOld: (slot) => slot === "p3" },
];

const markerPath = (folder: string, index: number): string => join(folder, `phase-${index}`);

/** Signals to the producers, through a marker file, that the phase's workers are running. */
export const markPhaseStarted = (folder: string, index: number): void =>
  writeFileSync(markerPath(folder, index), "");

/** Waits for the phase that contains `atMs`, so each phase gets its jobs even on a slow machine. */
export async function waitForPhase(folder: string, level: CrashLevel, atMs: number): Promise<void> {
  if (level.beside === undefined) return;
  const marker = markerPath(folder, Math.floor((atMs / level.chaosMs) * DEPLOY_PHASES.length));
  while (!existsSync(marker)) await pauseFor(50);
}
