/** Sums activity over time slices, and finds a surge of errors in them. */
import type { ActivityPeriod, ActivitySlice, JobActivity } from "../../admin/index.js";
import { html, type Markup } from "../ui/html.js";
import { formatCount } from "../ui/widgets.js";

export type Throughput = Pick<ActivitySlice, "at" | "done" | "failed" | "retried">;

export const sumOf = (
  slices: readonly Throughput[],
  kind: Exclude<keyof Throughput, "at">,
): number => slices.reduce((sum, slice) => sum + slice[kind], 0);

/** Adds up the activity of all job names. */
export const sumActivity = (activity: readonly JobActivity[]): readonly Throughput[] =>
  (activity[0]?.slices ?? []).map(({ at }, index) => {
    const all = activity.flatMap((job) => job.slices[index] ?? []);
    const [done, failed] = [sumOf(all, "done"), sumOf(all, "failed")];
    return { at, done, failed, retried: sumOf(all, "retried") };
  });

export const countErrors = (slices: readonly Throughput[]): number =>
  sumOf(slices, "failed") + sumOf(slices, "retried");

/** Dates the latest minutes with far more errors than usual, unless they began before the chart. */
export function describeSurge(minutes: readonly Throughput[]): Markup | undefined {
  const errors = minutes.map((minute) => countErrors([minute]));
  const usual = errors.toSorted((a, b) => a - b)[Math.floor(errors.length / 4)] ?? 0;
  const peak = Math.max(...errors);
  // Neither noise, a much smaller burst nor the few errors of a large batch count.
  const isHigh = minutes.map(
    ({ done }, at) => Number(errors[at]) > Math.max(3 * usual + 5, peak / 20, done / 100),
  );
  // Small bursts of one minute would otherwise link a spike to whatever came long before it.
  const high = errors.flatMap((count, at) =>
    isHigh[at] && (count > peak / 4 || isHigh[at - 1] || isHigh[at + 1]) ? at : [],
  );
  // Retries come in waves, but ten calm minutes separate two surges.
  const start = high.findLast((at, index) => at - (high[index - 1] ?? -Infinity) > 10);
  const span = [start ?? 0, Math.max(...high) + 1] as const;
  if (span[0] <= 0) return undefined;
  const [from, to = "now"] = span.map((at) => minutes[at] && timeSliceLabel(minutes[at], "hour"));
  return html`Surge: ${formatCount(countErrors(minutes.slice(...span)))} errors from ${from} to ${to}`;
}

/** Labels the zone of the slices. Days stay in UTC, whichever zone the page shows. */
export const zoneLabel = (period: ActivityPeriod): Markup =>
  html`<span${period !== "week" && html` data-zone`}>UTC</span>`;

/** The start of a time slice: "14:05" or "Mon", and with `hasDay`, "Mon 14:05" or "Mon 21 Dec". */
export function timeSliceLabel({ at }: Throughput, period: ActivityPeriod, hasDay = false): Markup {
  const [weekday, day, month] = at.toUTCString().split(/,? /);
  const time = at.toISOString().slice(11, 16);
  const [short, long] =
    period === "week"
      ? [weekday, `${weekday} ${Number(day)} ${month}`]
      : [time, `${weekday} ${time}`];
  return html`<time datetime="${at.toISOString()}">${hasDay ? long : short}</time>`;
}
