import { groupBy } from "../checker/history.js";
import type { InvariantResult } from "../checker/verdict.js";
import { NETWORK_FAULT_KINDS } from "../fleet/network-faults.js";
import type { Ledger } from "../ledger/read-ledger.js";
import type { FaultPlan } from "../plan/fault.js";
import type { CrashLevel } from "../plan/level.js";
import { computeAvailability } from "./availability.js";
import {
  listSlowestReclaims,
  measureRecoveries,
  RECLAIM_TARGET_MS,
  SLOWEST_RECLAIMS_HEADER,
} from "./recoveries.js";
import { describeThroughput } from "./throughput.js";

const MAX_SHOWN_VIOLATIONS = 5;

/** Formats each invariant with its number of checks and its first violations. */
export function describeVerdicts(verdicts: readonly InvariantResult[]): string {
  return verdicts
    .map(({ id, description, checked, violations }) => {
      if (checked + violations.length === 0)
        return `       ${id.padEnd(4)}  not exercised  ${description}`;
      const mark = violations.length === 0 ? "ok  " : "FAIL";
      const shown = violations
        .slice(0, MAX_SHOWN_VIOLATIONS)
        .map((violation) => `\n        ${violation}`);
      const count = `${violations.length} of ${checked}`;
      return `  ${mark} ${id.padEnd(4)} ${count.padStart(14)}  ${description}${shown.join("")}`;
    })
    .join("\n");
}

/** Describes the deploy phases, if this is a mixed-version run. */
export const mixedVersionNotes = ({ beside }: CrashLevel): string[] =>
  beside === undefined
    ? []
    : [
        `Phases: ${beside} alone, both versions, this version alone, a rollback to ${beside}, both again, and this version's workers with a producer of ${beside}. The SQL function of ${beside} enqueues in all of them.`,
      ];

/** Formats the plain-text report of a run. */
export function describeRun(
  ledger: Ledger,
  plan: FaultPlan,
  verdicts: readonly InvariantResult[],
): string {
  const { facts, audit, attempts, effects } = ledger;
  const jobs = audit.filter(({ op }) => op === "INSERT").length;
  const starts = attempts.filter(({ what }) => what === "start").length;
  const chaosMs = facts.healedAtMs - facts.startedAtMs;
  const drain =
    facts.drainedAtMs === null
      ? "did not drain"
      : `drained in ${((facts.drainedAtMs - facts.healedAtMs) / 1_000).toFixed(1)} s`;
  return [
    `level ${facts.level.name}, seed ${facts.seed}`,
    ...mixedVersionNotes(facts.level),
    `jobs ${jobs}, attempts started ${starts}, effects committed ${effects.length}`,
    `faults ${(chaosMs / 1_000).toFixed(1)} s, then ${drain}`,
    describeFaults(ledger, plan),
    describeRecoveries(ledger),
    describeThroughput(ledger),
    "invariants (violations of checks):",
    describeVerdicts(verdicts),
  ].join("\n");
}

function describeFaults({ facts, attempts }: Ledger, plan: FaultPlan): string {
  const planned = groupBy(plan.faults, ({ action }) => action.kind);
  const injected = groupBy(facts.struck, ({ action }) => action.kind);
  const lines = [...planned.keys()].sort().map((kind) => {
    const count = injected.get(kind)?.length ?? 0;
    return `${kind} ${count}/${planned.get(kind)?.length}`;
  });
  const connection = NETWORK_FAULT_KINDS.reduce(
    (sum, kind) => sum + (injected.get(kind)?.length ?? 0),
    0,
  );
  const poison = attempts.filter(
    (entry) => entry.what === "start" && entry.kind === "poison",
  ).length;
  return `faults (injected/planned): ${lines.join(", ")}\n  (${connection} of them on connections; poison jobs killed ${poison} more workers)`;
}

function describeRecoveries(ledger: Ledger): string {
  const { afterKill, afterLease, overtakings, afterKillPerKey, afterRestart } =
    measureRecoveries(ledger);
  return [
    `workers were available for ${formatPercent(computeAvailability(ledger))} of the time under faults`,
    `recovery of a killed worker's jobs, excluding suspected poison jobs and perKey queues: ${formatPercentiles(afterKill)} (target ${ledger.facts.level.leaseMs + RECLAIM_TARGET_MS} ms)`,
    `  from lease expiry: ${formatPercentiles(afterLease)} (target ${RECLAIM_TARGET_MS} ms)`,
    `  jobs of the same queue that overtook a late reclaim: ${formatPercentiles(overtakings, "jobs")}`,
    `recovery in perKey queues, at the key's next turn: ${formatPercentiles(afterKillPerKey)}`,
    `slowest reclaims (${SLOWEST_RECLAIMS_HEADER.join(", ")}):`,
    ...listSlowestReclaims(ledger).map((row) => `  ${row.join(", ")}`),
    `first completion after the server's restart: ${formatPercentiles(afterRestart)}`,
  ].join("\n");
}

export const formatPercent = (share: number): string => `${Math.round(share * 100)} %`;

/** Formats the p50, p99 and sample count. */
export function formatPercentiles(values: readonly number[], unit = "ms"): string {
  if (values.length === 0) return "no samples";
  const sorted = values.toSorted((a, b) => a - b);
  const at = (share: number) =>
    Math.round(sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0);
  return `p50 ${at(0.5)} ${unit}, p99 ${at(0.99)} ${unit}, n = ${sorted.length}`;
}
