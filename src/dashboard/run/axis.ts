/**
 * The time axis of a job's timeline. It is linear, except that long idle periods are compressed
 * into axis breaks. Otherwise a 20 ms step would be invisible next to a one-day sleep.
 */
import { TIME_UNITS } from "../../base/time-units.js";
import type { TimeSpan } from "../../operator/job/timeline.js";

interface Tick {
  readonly left: number;
  readonly text: string;
}

/** The timeline's time axis. Positions and widths are percentages of its total width. */
export interface Axis {
  readonly toPercent: (ms: number) => number;
  readonly breaks: readonly Readonly<Record<"left" | "width", number>>[];
  /** The tick marks. Every label counts from the start of the axis. */
  readonly ticks: readonly Tick[];
}

/**
 * A stretch of the time axis. `width` is its relative size on screen. That is normally `to - from`,
 * but less for a long idle period, which is drawn compressed.
 */
interface AxisSegment {
  readonly from: number;
  to: number;
  readonly isCompressed: boolean;
  width: number;
}

/** Idle periods shorter than this are never compressed. */
const MIN_IDLE_TO_SHRINK_MS = 1_000;
/**
 * Long idle periods are drawn compressed. `each` limits the width of one such period, and `all`
 * their total width. Both are fractions of the width of the rest of the axis.
 */
const MAX_IDLE_WIDTH_RATIO = { each: 0.15, all: 0.6 };

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);

/** How much of an axis segment's drawn width lies before the time `ms`. */
const offsetInSegment = ({ from, to, width }: AxisSegment, ms: number): number =>
  width * Math.min(Math.max((ms - from) / (to - from), 0), 1);

export function createAxis(spans: readonly TimeSpan[]): Axis {
  const segments = buildSegments(spans);
  const scale = 100 / (sum(segments.map(({ width }) => width)) || 1);
  const toPercent = (ms: number): number =>
    scale * sum(segments.map((segment) => offsetInSegment(segment, ms)));
  const breaks = segments.flatMap(({ from, width, isCompressed }) =>
    isCompressed ? { left: toPercent(from), width: width * scale } : [],
  );
  const everyMs = chooseTickInterval(MIN_TICK_SPACING / scale);
  const startMs = segments[0]?.from ?? 0;
  const ticks: Tick[] = [];
  for (const { from, to } of segments.filter(({ isCompressed }) => !isCompressed))
    for (const ms of getTickTimes(from - startMs, to - startMs, everyMs)) {
      const tick = { left: toPercent(startMs + ms), text: formatElapsed(ms) };
      if (fitsAfter(ticks.at(-1), tick)) ticks.push(tick);
    }
  return { toPercent, breaks, ticks };
}

/** Returns the multiples of `everyMs` in a range, or its start if there are none. */
function getTickTimes(from: number, to: number, everyMs: number): readonly number[] {
  const first = Math.ceil(from / everyMs);
  const length = Math.floor(to / everyMs) - first + 1;
  return length > 0 ? Array.from({ length }, (_, index) => (first + index) * everyMs) : [from];
}

/** Ticks can crowd around a narrow break, and have equal labels after a long one. */
const fitsAfter = (previous: Tick | undefined, { left, text }: Tick): boolean =>
  text !== previous?.text &&
  Math.round(left - (previous?.left ?? 0)) >= MIN_TICK_SPACING &&
  left <= 100 - LAST_TICK_MARGIN;

function buildSegments(spans: readonly TimeSpan[]): readonly AxisSegment[] {
  const times = [...new Set(spans.flatMap(({ from, to }) => [from, to]))].toSorted((a, b) => a - b);
  const work = spans.filter(({ isBusy }) => isBusy);
  const gaps = times.slice(1).map((to, index) => {
    const from = times[index] ?? to;
    const isBusy = work.some((span) => span.from < to && span.to > from);
    return { from, to, ms: to - from, isBusy };
  });
  const busyMs = sum(gaps.map(({ ms, isBusy }) => (isBusy ? ms : 0)));
  const longMs = Math.max(MIN_IDLE_TO_SHRINK_MS, busyMs / 2);
  const long = new Set(gaps.filter(({ ms, isBusy }) => !isBusy && ms > longMs));
  const uncompressedMs = sum(gaps.map((gap) => (long.has(gap) ? 0 : gap.ms)));
  const breakWidthMs =
    uncompressedMs * Math.min(MAX_IDLE_WIDTH_RATIO.each, MAX_IDLE_WIDTH_RATIO.all / long.size);
  const segments: AxisSegment[] = [];
  for (const gap of gaps) {
    const { from, to, ms } = gap;
    const isCompressed = long.has(gap) && breakWidthMs > 0 && ms > breakWidthMs;
    const last = segments.at(-1);
    if (isCompressed || last?.isCompressed !== false)
      segments.push({ from, to, isCompressed, width: isCompressed ? breakWidthMs : ms });
    else Object.assign(last, { to, width: last.width + ms });
  }
  return segments;
}

/** Minimum distance between two ticks, and from a tick to the end of the axis, in percent. */
const MIN_TICK_SPACING = 9;
const LAST_TICK_MARGIN = 4;

const DAY_MS = 86_400_000;
const TICK_COUNTS = {
  milliseconds: [1, 2, 5, 10, 20, 50, 100, 200, 500],
  seconds: [1, 2, 5, 10, 15, 30],
  minutes: [1, 2, 5, 10, 15, 30],
  hours: [1, 2, 3, 6, 12],
  days: [1],
};
const TICK_INTERVALS = TIME_UNITS.toReversed().flatMap(({ field, ms }) =>
  TICK_COUNTS[field].map((count) => count * ms),
);

/** Returns the smallest round tick interval of at least `minMs`. */
const chooseTickInterval = (minMs: number): number =>
  TICK_INTERVALS.find((everyMs) => everyMs >= minMs) ?? Math.ceil(minMs / DAY_MS) * DAY_MS;

/** Formats a duration in its two largest units: "20 ms", "1.25 s", "2 h 30 min". */
function formatElapsed(ms: number): string {
  const [major, minor] = TIME_UNITS.filter((unit) => unit.ms <= ms);
  if (major === undefined || minor === undefined) return `${Math.floor(ms)} ms`;
  if (major.label === "s") return `${Math.floor(ms) / 1_000} s`;
  const remainder = Math.floor((ms % major.ms) / minor.ms);
  return `${Math.floor(ms / major.ms)} ${major.label}${remainder > 0 ? ` ${remainder} ${minor.label}` : ""}`;
}
