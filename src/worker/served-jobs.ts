import type { JobMap } from "../define/job-definition.js";

/** What the statements of a worker say of the jobs that it serves. */
export interface ServedJobs {
  readonly names: readonly string[];
  /** The lease that most of them have, in milliseconds. */
  readonly leaseMs: number;
  /** Leases that differ from it, by the names of their jobs. */
  readonly leaseMsByName: Readonly<Record<string, number>>;
  readonly shortestLeaseMs: number;
}

/** Reads it from their definitions. */
export function servedJobs(jobs: JobMap, names: readonly string[]): ServedJobs {
  // In whole milliseconds, as the server takes them; never shorter than what the worker goes by.
  const leases = names.map((name) => [name, Math.ceil(jobs[name]?.leaseMs ?? 0)] as const);
  const common = leases[0]?.[1] ?? 0;
  return {
    names,
    leaseMs: common,
    leaseMsByName: Object.fromEntries(leases.filter(([, leaseMs]) => leaseMs !== common)),
    shortestLeaseMs: Math.min(...leases.map(([, leaseMs]) => leaseMs)),
  };
}
