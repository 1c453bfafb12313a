/** The units of time, and lengths of time in a single unit as text. */

export interface TimeUnit {
  /** Its field in a `Duration`. */
  readonly field: "days" | "hours" | "minutes" | "seconds" | "milliseconds";
  /** How it is typed, as in `40m`. */
  readonly suffix: string;
  /** How it is shown, as in "40 min". */
  readonly label: string;
  readonly ms: number;
}

export const MILLISECOND: TimeUnit = { field: "milliseconds", suffix: "ms", label: "ms", ms: 1 };

/** The largest is first. */
export const TIME_UNITS: readonly TimeUnit[] = [
  { field: "days", suffix: "d", label: "d", ms: 86_400_000 },
  { field: "hours", suffix: "h", label: "h", ms: 3_600_000 },
  { field: "minutes", suffix: "m", label: "min", ms: 60_000 },
  { field: "seconds", suffix: "s", label: "s", ms: 1_000 },
  MILLISECOND,
];

/** Reads a whole number with a unit, such as `40m` or `40 m`. Undefined for other text. */
export function parseTimeSpan(text: string): { amount: number; unit: TimeUnit } | undefined {
  const [, amount, suffix] = /^(\d+) ?([a-z]+)$/.exec(text) ?? [];
  const unit = TIME_UNITS.find((each) => each.suffix === suffix);
  return unit && { amount: Number(amount), unit };
}

/** Formats a length of time in the first of `units` that needs no rounding: "10 min", "90 s". */
export function formatTimeSpan(ms: number, units: readonly TimeUnit[] = TIME_UNITS): string {
  const unit = units.find((each) => ms % each.ms === 0) ?? MILLISECOND;
  return `${ms / unit.ms} ${unit.label}`;
}
