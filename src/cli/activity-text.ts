import type { Activity, ActivityPeriod, JobActivity, TypicalTimes } from "../admin/activity.js";
import { preciseText } from "../admin/time-texts.js";
import type { Output } from "./output.js";
import { type Column, table } from "./table.js";

/** What ran of a queue and job name, in sum. */
export type JobFigures = Omit<JobActivity, "slices">;

/** Leaves out the slices of the period. */
export function inSum(activity: JobActivity): JobFigures {
  const { slices: _, ...figures } = activity;
  return figures;
}

/** Writes what ran in a period as a table. Empty if nothing did. */
export function activityText(
  output: Output,
  period: ActivityPeriod,
  ran: readonly JobFigures[],
): string {
  if (ran.length === 0) return "";
  const time = (
    head: string,
    which: keyof TypicalTimes,
    of: (figures: Activity) => TypicalTimes | null,
  ): Column<JobFigures> => ({
    head,
    value(figures) {
      const times = of(figures);
      return times === null ? "" : preciseText(times[which]);
    },
  });
  const columns: readonly Column<JobFigures>[] = [
    { head: "queue", value: ({ queue }) => queue, mayShrink: true },
    { head: "name", value: ({ name }) => name, mayShrink: true },
    { head: "done", value: ({ done }) => done },
    { head: "retried", value: ({ retried }) => retried },
    { head: "failed", value: ({ failed }) => failed },
    time("waited", "median", ({ waitedMs }) => waitedMs),
    time("p99", "p99", ({ waitedMs }) => waitedMs),
    time("took", "median", ({ tookMs }) => tookMs),
    time("p99", "p99", ({ tookMs }) => tookMs),
  ];
  return `In the last ${period}:\n\n${table(output, columns, ran)}`;
}
