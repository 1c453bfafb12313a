import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pauseFor } from "node:timers/promises";
import type { Slot } from "./fault.js";
import type { Level } from "./level.js";

/** A part of a run with two versions. */
export interface Phase {
  readonly runsOld: (slot: Slot) => boolean;
  readonly isRollback?: true;
}

/** Each version gets a worker that keeps done jobs, and one that deletes them. */
const isFirstTwo = (slot: Slot): boolean => Number(slot.slice(1)) <= 2;

/** 0.2.0 alone, both versions, ours alone, a rollback to 0.2.0, both again, and ours to the end. */
export const PHASES: readonly Phase[] = [
  { runsOld: () => true },
  { runsOld: isFirstTwo },
  { runsOld: () => false },
  { runsOld: () => true, isRollback: true },
  { runsOld: (slot) => !isFirstTwo(slot) },
  { runsOld: () => false },
];

const signOf = (folder: string, index: number): string => join(folder, `phase-${index}`);

/** Tells the producers that the workers of a phase are at work. */
export const openPhase = (folder: string, index: number): void =>
  writeFileSync(signOf(folder, index), "");

/** Waits for the phase into which an order falls. So each phase gets its jobs, however slow the machine is. */
export async function untilPhaseOf(folder: string, level: Level, atMs: number): Promise<void> {
  if (level.beside === undefined) return;
  const sign = signOf(folder, Math.floor((atMs / level.chaosMs) * PHASES.length));
  while (!existsSync(sign)) await pauseFor(50);
}
