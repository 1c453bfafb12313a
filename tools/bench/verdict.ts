import type { Measurement } from "./benchmark.js";
import { formatNumber } from "./markdown.js";

export type Verdict = "ahead" | "behind" | "tie" | "bound by CPU" | "too few rounds";

interface Rules {
  readonly isHigherBetter: boolean;
  /** The order depends on the machine, so a lead of ours does not count. */
  readonly isCpuBound: boolean;
}

const MIN_ROUNDS = 3;

/** Ranges that meet only after rounding also tie, since that is what the reader sees. */
const asPrinted = (value: number): number => Number(formatNumber(value).replaceAll(",", ""));

const isAbove = (one: Measurement, other: Measurement): boolean =>
  asPrinted(one.lowest) > asPrinted(other.highest);

/** Says where we stand against a peer. Overlapping ranges tie, whatever their medians. */
export function judge(ours: Measurement, theirs: Measurement, rules: Rules): Verdict {
  if (Math.min(ours.runs.length, theirs.runs.length) < MIN_ROUNDS) return "too few rounds";
  if (!isAbove(ours, theirs) && !isAbove(theirs, ours)) return "tie";
  if (isAbove(ours, theirs) !== rules.isHigherBetter) return "behind";
  return rules.isCpuBound ? "bound by CPU" : "ahead";
}
