import { readFileSync } from "node:fs";
import type pg from "pg";
import type { ServerCost } from "./store.js";

/** The kernel counts processor time in ticks of 10 ms. */
const TICK_MS = 10;

/** Returns the CPU time of a process and its children, including those that have exited. */
export function processCpuMs(pid: number): number {
  return childPids(pid).reduce((sum, child) => sum + totalTicks(child), totalTicks(pid)) * TICK_MS;
}

const childPids = (pid: number): readonly number[] =>
  readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8").split(" ").filter(Boolean).map(Number);

/** Reads a file of `/proc`. Returns undefined if the process has exited. */
export function readProcFile(pid: number, file: string): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/${file}`, "utf8");
  } catch {
    return undefined;
  }
}

/**
 * Reads the CPU ticks of a process and of its exited children, which the kernel credits to the
 * parent.
 */
function readTicks(pid: number): { readonly own: number; readonly exited: number } {
  const stat = readProcFile(pid, "stat") ?? "";
  // The second field is the name, in parentheses, and may contain anything.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const [user = 0, system = 0, endedUser = 0, endedSystem = 0] = fields.slice(11, 15).map(Number);
  return { own: user + system, exited: endedUser + endedSystem };
}

export const exitedChildrenCpuMs = (pid: number): number => readTicks(pid).exited * TICK_MS;

function totalTicks(pid: number): number {
  const { own, exited } = readTicks(pid);
  return own + exited;
}

/**
 * Returns the CPU time of a process's single-threaded children, running or exited. Running children
 * are read in nanoseconds, because an idle backend uses only a few ticks a minute.
 */
export function childrenCpuMs(pid: number, excluded: readonly number[]): number {
  const { exited } = readTicks(pid);
  const livingNs = childPids(pid)
    .filter((child) => !excluded.includes(child))
    .reduce((sum, child) => sum + Number.parseInt(readProcFile(child, "schedstat") ?? "0", 10), 0);
  // A child that exited during the reading may be in neither sum.
  if (readTicks(pid).exited !== exited) return childrenCpuMs(pid, excluded);
  return exited * TICK_MS + livingNs / 1e6;
}

/** Returns the postmaster's pid. The server must be local. */
export async function readPostmasterPid(client: pg.Client): Promise<number> {
  const { rows } = await client.query(
    "select split_part(pg_read_file('postmaster.pid'), chr(10), 1) as pid",
  );
  return Number(rows[0].pid);
}

/** Returns a function that reads the server's cumulative CPU time and WAL bytes. */
export async function createCostReader(client: pg.Client): Promise<() => Promise<ServerCost>> {
  const postmaster = await readPostmasterPid(client);
  return async () => {
    const result = await client.query(
      "select (pg_current_wal_insert_lsn() - '0/0')::float8 as wal",
    );
    return { cpuMs: processCpuMs(postmaster), walBytes: Number(result.rows[0].wal) };
  };
}
