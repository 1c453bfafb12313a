import { groupBy } from "../checker/history.js";
import type { InvariantResult } from "../checker/verdict.js";
import { markdownTable, verdictRow } from "../report/markdown.js";
import { DRIVERS } from "./app/config.js";
import type { Evidence } from "./check.js";
import type { Hit } from "./faults.js";
import { checkTrials, type TrialResult } from "./sick/check.js";
import { CALLERS } from "./tables.js";

const SHOWN_VIOLATIONS = 10;

/** Formats the faults of the server, and the COMMITs that they hit, as Markdown. */
export function formatHits(evidence: Evidence): string {
  const hits = evidence.faults.flatMap((fault) => fault.hits);
  const appRows = evidence.apps.map(({ name }) => [
    name,
    ...countByCaller(hits.filter(({ app }) => app === name)),
  ]);
  return [
    markdownTable(["fault", "injected", "COMMITs hit", "longest outage"], faultRows(evidence)),
    markdownTable(
      ["COMMITs hit", ...CALLERS],
      [...appRows, [`all ${hits.length}`, ...countByCaller(hits)]],
    ),
  ].join("\n\n");
}

/** Shows each trial's slowest job, or the invariants that it violates. */
export function formatTrials(trials: readonly TrialResult[]): string {
  const describe = (trial: TrialResult): string =>
    checkTrials([trial])
      .flatMap(({ id, violations }) => (violations.length > 0 ? [id] : []))
      .join(", ") ||
    Math.max(...(trial.seen?.jobs ?? []).map(({ leases }) => leases ?? Infinity)).toFixed(1);
  return markdownTable(
    ["slowest job, in leases", ...DRIVERS],
    [...groupBy(trials, ({ fault }) => fault)].map(([fault, group]) => [
      fault,
      ...group.map(describe),
    ]),
  );
}

export function formatVerdicts(verdicts: readonly InvariantResult[]): string {
  return [
    markdownTable(["", "invariant", "checks", "violations"], verdicts.map(verdictRow)),
    verdicts
      .flatMap(({ id, violations }) =>
        violations.slice(0, SHOWN_VIOLATIONS).map((text) => `- ${id}: ${text}\n`),
      )
      .join(""),
  ].join("\n\n");
}

const countByCaller = (hits: readonly Hit[]): string[] =>
  CALLERS.map((caller) => String(hits.filter((hit) => hit.caller === caller).length));

function faultRows({ faults }: Evidence): string[][] {
  const variants = groupBy(faults, ({ kind, stall }) => `${kind}, waiting for ${stall}`);
  return [...variants]
    .sort(([a], [b]) => a.localeCompare(b))
    .map(([name, group]) => [
      name,
      String(group.length),
      String(group.flatMap(({ hits }) => hits).length),
      `${(Math.max(...group.map(({ outageMs }) => outageMs)) / 1_000).toFixed(1)} s`,
    ]);
}
