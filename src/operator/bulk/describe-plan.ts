/** Says how many of a plan's jobs are sleeping or due later. */

import { pluralize } from "../../feature-admin/format.js";
import type { ChangePlan } from "./plan.js";

export const formatJobs = (count: number): string => pluralize(count, "job");

export const describeScheduled = ({ matched, scheduled: { length } }: ChangePlan): string =>
  `${formatJobs(matched.length)} selected, of which ${length.toLocaleString("en")} ${length === 1 ? "is" : "are"} sleeping or due later.`;

export function describeIncluded({ change, included: { length } }: ChangePlan): string {
  if (length === 0) return "";
  return change.action === "cancel"
    ? ` Cancelling includes ${formatJobs(length)} of those, which wait for a selected child.`
    : ` In ${formatJobs(length)} with a sleeping step, a retry runs now even if the sleep continues.`;
}

/** The number of jobs for which it matters whether the operator includes the scheduled ones. */
export const countOptional = ({ change, scheduled, included }: ChangePlan): number =>
  scheduled.length - (change.action === "cancel" ? included.length : 0);
