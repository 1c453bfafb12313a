/** Says how many of the selected jobs are sleeping or due later. */

import { pluralize } from "../../admin-shared/format.js";
import type { ChangePreview } from "../sql/preview-change.js";

export const formatJobs = (count: number): string => pluralize(count, "job");

export const describePreview = ({ ready, scheduled: { length } }: ChangePreview): string =>
  `${formatJobs(ready.length + length)} selected, of which ${length.toLocaleString("en")} ${length === 1 ? "is" : "are"} sleeping or due later.`;

export function describeIncluded(action: string, { included: { length } }: ChangePreview): string {
  if (length === 0) return "";
  return action === "cancel"
    ? ` Cancelling includes ${formatJobs(length)} of those, which wait for a selected child.`
    : ` In ${formatJobs(length)} with a sleeping step, a retry runs now even if the sleep continues.`;
}

/** The number of jobs for which it matters whether the operator includes the scheduled ones. */
export const countOptional = (action: string, { scheduled, included }: ChangePreview): number =>
  scheduled.length - (action === "cancel" ? included.length : 0);
