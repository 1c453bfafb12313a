import { cpus } from "node:os";
import process from "node:process";
import { describeMeasuredSource } from "../../release/measured-version.js";
import { groupBy } from "../checker/history.js";
import type { InvariantResult } from "../checker/verdict.js";
import type { Ledger } from "../ledger/read-ledger.js";
import type { FaultPlan } from "../plan/fault.js";
import { computeAvailability, getFaultPhaseStart } from "./availability.js";
import {
  listSlowestReclaims,
  measureRecoveries,
  RECLAIM_TARGET_MS,
  SLOWEST_RECLAIMS_HEADER,
} from "./recoveries.js";
import { formatPercent, formatPercentiles, mixedVersionNotes } from "./report.js";
import { describeThroughput } from "./throughput.js";

/** The report of a run as a section of tools/crash/crash-report.md. */
export function formatMarkdownReport(
  ledger: Ledger,
  plan: FaultPlan,
  verdicts: readonly InvariantResult[],
): string {
  const { facts } = ledger;
  const isGreen = verdicts.every(({ violations }) => violations.length === 0);
  const { name, beside } = facts.level;
  return [
    `## Level ${name}${beside ? ` beside ${beside}` : ""}, seed ${facts.seed}: ${isGreen ? "no violations" : "FAIL"}`,
    `\`npm run crash-test -- --level ${name}${beside ? ` --beside ${beside}` : ""} --seed ${facts.seed}\``,
    `${describeMeasuredSource()}.`,
    ...mixedVersionNotes(facts.level),
    markdownTable(["", ""], runRows(ledger)),
    "### Faults",
    markdownTable(["kind", "injected", "planned"], faultRows(ledger, plan)),
    "### Recovery",
    markdownTable(["metric", "measured", "target"], recoveryRows(ledger)),
    "### Slowest reclaims",
    markdownTable(SLOWEST_RECLAIMS_HEADER, listSlowestReclaims(ledger)),
    "### Invariants",
    markdownTable(["", "invariant", "checks", "violations"], verdicts.map(verdictRow)),
    "",
  ].join("\n\n");
}

export function markdownTable(
  head: readonly string[],
  rows: readonly (readonly string[])[],
): string {
  const line = (cells: readonly string[]): string =>
    `| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |`;
  return [line(head), line(head.map(() => "---")), ...rows.map(line)].join("\n");
}

function runRows(ledger: Ledger): string[][] {
  const { facts, audit, attempts, effects, fleet, final } = ledger;
  const count = (list: readonly { readonly what: string }[], what: string): string =>
    String(list.filter((entry) => entry.what === what).length);
  const drain =
    facts.drainedAtMs === null ? "did not drain" : seconds(facts.drainedAtMs - facts.healedAtMs);
  return [
    ["machine", `${cpus().length} cores, Node ${process.version}, PostgreSQL ${final.server}`],
    ["jobs", String(audit.filter(({ op }) => op === "INSERT").length)],
    ["attempts started", count(attempts, "start")],
    ["effects committed", String(effects.length)],
    ["processes started", count(fleet, "spawn")],
    ["fault phase", seconds(facts.healedAtMs - getFaultPhaseStart(ledger))],
    [
      "workers available during faults, each from its first claim",
      `${formatPercent(computeAvailability(ledger))} of the time`,
    ],
    ["time to drain afterwards", drain],
    ["throughput", describeThroughput(ledger)],
  ];
}

const seconds = (ms: number): string => `${(ms / 1_000).toFixed(1)} s`;

function faultRows({ facts }: Ledger, plan: FaultPlan): string[][] {
  const injected = groupBy(facts.struck, ({ action }) => action.kind);
  const planned = groupBy(plan.faults, ({ action }) => action.kind);
  const rows = [...planned].map(([kind, faults]) => [
    kind,
    String(injected.get(kind)?.length ?? 0),
    String(faults.length),
  ]);
  const sum = ["all", String(facts.struck.length), String(plan.faults.length)];
  return [...rows.sort(([a = ""], [b = ""]) => (a < b ? -1 : 1)), sum];
}

function recoveryRows(ledger: Ledger): string[][] {
  const { afterKill, afterLease, overtakings, afterKillPerKey, afterRestart } =
    measureRecoveries(ledger);
  const boundMs = ledger.facts.level.leaseMs + RECLAIM_TARGET_MS;
  return [
    [
      "worker kill to reclaim of each of its jobs outside `perKey` queues (first lease expiry only; suspected poison jobs are delayed on purpose)",
      formatPercentiles(afterKill),
      `lease + 2 s = ${boundMs} ms`,
    ],
    [
      "lease expiry to reclaim (an in-flight renewal may extend the lease after the kill)",
      formatPercentiles(afterLease),
      `${RECLAIM_TARGET_MS} ms`,
    ],
    [
      "new jobs of the same queue, due later and of no higher priority, that overtook each reclaim that missed this target",
      formatPercentiles(overtakings, "jobs"),
      "",
    ],
    [
      "worker kill to reclaim in `perKey` queues, where a job waits for its key's next turn",
      formatPercentiles(afterKillPerKey),
      "",
    ],
    ["server restart to first completed job", formatPercentiles(afterRestart), "3,000 ms (p95)"],
  ];
}

export const verdictRow = ({ id, description, checked, violations }: InvariantResult): string[] => [
  id,
  description,
  String(checked),
  checked + violations.length === 0 ? "not exercised" : String(violations.length),
];
