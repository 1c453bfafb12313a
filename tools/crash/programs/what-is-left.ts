import process from "node:process";
import { getHeapCodeStatistics, queryObjects, writeHeapSnapshot } from "node:v8";
import type { RestEntry } from "../ledger/entries.js";
import { statementBytes } from "./surroundings.js";

/** Node's own class of timers, which has no other name. */
const probe = setTimeout(() => undefined, 0);
clearTimeout(probe);

/**
 * Classes of which a job that is not let go of keeps an object: its signal, the
 * promise that waits for it, a timer.
 */
const CLASSES = { AbortSignal, Promise, Timeout: probe.constructor };

/**
 * A worker at rest has 12 timer objects with Node's own, about 100 promises, and a signal for each handler that never
 * ended, after 300 attempts as after 4,500. The bounds leave room for a connection that is being made, and for what a
 * later Node keeps; one object per job is beyond them after a hundred jobs.
 */
export const mostObjects = (stuck: number): Readonly<Record<string, number>> => ({
  AbortSignal: 10 + stuck,
  Promise: 130,
  Timeout: 60,
});

/** Writes a snapshot of the heap if there are too many objects. It shows who keeps them. */
export function saveHeapIfTooMany(
  { objects }: Pick<RestEntry, "objects">,
  stuck: number,
  file: string,
): void {
  const bounds = Object.entries(mostObjects(stuck));
  if (bounds.some(([name, most]) => (objects[name] ?? 0) > most)) writeHeapSnapshot(file);
}

/**
 * The heap without garbage, and without two kinds of code that are made once and then kept:
 *
 * - Compiled functions, which grow until every function that runs is optimised.
 * - The texts of statements. Each mix of outcomes has its own of about 10 kB, and chance decides which mixes occur.
 */
export function heapBytes(): number {
  if (globalThis.gc === undefined) throw new Error("Start this with --expose-gc.");
  globalThis.gc();
  const code = getHeapCodeStatistics();
  const compiledBytes = code.code_and_metadata_size + code.bytecode_and_metadata_size;
  return process.memoryUsage().heapUsed - compiledBytes - statementBytes();
}

/** Counts what is left in this process. Without garbage, so that the same work leaves the same. */
export function whatIsLeft(): Pick<RestEntry, "heapBytes" | "resources" | "objects"> {
  const resources: Record<string, number> = {};
  for (const kind of process.getActiveResourcesInfo()) resources[kind] = (resources[kind] ?? 0) + 1;
  const objects = Object.entries(CLASSES).map(([name, type]) => [name, queryObjects(type)]);
  return {
    heapBytes: heapBytes(),
    resources,
    objects: Object.fromEntries(objects) as Record<string, number>,
  };
}
