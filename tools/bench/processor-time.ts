import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import type pg from "pg";
import type { ServerCost } from "./server.js";

/** The kernel counts processor time in ticks of 10 ms. */
const TICK_MS = 10;

/** Processor time of a process and of its children, living and ended. */
export function processCpuMs(pid: number): number {
  return childrenOf(pid).reduce((sum, child) => sum + ticksOf(child), ticksOf(pid)) * TICK_MS;
}

const childrenOf = (pid: number): readonly number[] =>
  readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8").split(" ").filter(Boolean).map(Number);

/** Keeps a process on one core, with its children and those that it will have. */
export function keepOnCore(pid: number, core: number): void {
  const args = (each: number): string[] => ["-a", "-c", "-p", String(core), String(each)];
  execFileSync("taskset", args(pid));
  // A child may have ended meanwhile.
  for (const child of childrenOf(pid)) spawnSync("taskset", args(child));
}

/** Of one process, and of those of its children that have ended. */
function ticksOf(pid: number): number {
  let stat: string;
  try {
    stat = readFileSync(`/proc/${pid}/stat`, "utf8");
  } catch {
    // It has ended meanwhile: then its parent counts it.
    return 0;
  }
  // The second field is the name, in parentheses, and may hold anything.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const [user = 0, system = 0, endedUser = 0, endedSystem = 0] = fields.slice(11, 15).map(Number);
  return user + system + endedUser + endedSystem;
}

/** Finds the first process of a connection's server, which runs on this machine. */
export async function postmasterOf(client: pg.Client): Promise<number> {
  const { rows } = await client.query(
    "select split_part(pg_read_file('postmaster.pid'), chr(10), 1) as pid",
  );
  return Number(rows[0].pid);
}

/** Prepares to read what the server of a connection has cost. */
export async function serverCostOf(client: pg.Client): Promise<() => Promise<ServerCost>> {
  const postmaster = await postmasterOf(client);
  return async () => {
    const answer = await client.query(
      "select (pg_current_wal_insert_lsn() - '0/0')::float8 as wal",
    );
    return { cpuMs: processCpuMs(postmaster), walBytes: Number(answer.rows[0].wal) };
  };
}
