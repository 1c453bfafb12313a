/** Tells whether work fits into the heap. V8 ends a process that exhausts it, without an error. */
import { tryOrUndefined } from "./safe-read.js";

const MIB = 1024 * 1024;
/** What is left for the rest of the app, unless that is more than half of the heap. */
const RESERVED_BYTES = 64 * MIB;

let heapBytes: number | undefined;

/**
 * Compares with the heap's limit, and not with what is free, so that the answer depends neither on
 * load nor on garbage. Always false in a runtime that reports no limit.
 */
export function exceedsHeap(bytes: number): boolean {
  if (bytes < 16 * MIB) return false;
  heapBytes ??= tryOrUndefined(readHeapLimit) || Number.POSITIVE_INFINITY;
  return bytes > Math.max(heapBytes - RESERVED_BYTES, heapBytes / 2);
}

/** Prefers the flag, since V8's figure includes up to 192 MiB that only new objects can use. */
function readHeapLimit(): number {
  const { env, execArgv, getBuiltinModule } = globalThis.process;
  const flags = `${env["NODE_OPTIONS"]} ${execArgv.join(" ")}`;
  const [, size] = /.*--max[-_]old[-_]space[-_]size=(\d+)/s.exec(flags) ?? [];
  const { heap_size_limit: limit } = getBuiltinModule("node:v8").getHeapStatistics();
  // A worker thread has a limit of its own, and an app may change NODE_OPTIONS for its children.
  const flagged = Number(size) * MIB;
  return flagged <= limit && limit <= flagged + 192 * MIB ? flagged : limit;
}
