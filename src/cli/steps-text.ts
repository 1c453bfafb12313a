import { timeText } from "../admin/time-texts.js";
import { stepErrorText, stepStateText } from "../admin/wait-texts.js";
import type { StoredChildren, StoredStep } from "../queries/steps/list-steps.js";
import type { Output } from "./output.js";
import { table } from "./table.js";

/** So many steps are shown, the latest: a job may have a thousand. */
const MOST_SHOWN = 100;

/** Writes the steps of a job as a table, in the order in which they have ended. */
export function stepsText(
  output: Output,
  steps: readonly StoredStep[],
  now: Date,
): readonly string[] {
  if (steps.length === 0) return [];
  const earlier = steps.length - MOST_SHOWN;
  const rows = table<StoredStep>(
    output,
    [
      { head: "step", value: ({ name }) => name, mayShrink: true },
      { head: "kind", value: ({ kind }) => kind },
      { head: "state", value: stepStateText },
      { head: "time", value: (step) => whenText(step, now) },
      { head: "", value: detailText, mayShrink: true },
    ],
    steps.slice(-MOST_SHOWN),
  );
  return [
    "",
    output.styled("bold", "Steps"),
    ...(earlier > 0 ? [`${earlier} earlier ones: --json has them all`] : []),
    rows,
  ];
}

function whenText({ endedAt, dueAt, startedAt }: StoredStep, now: Date): string {
  if (endedAt !== null) return timeText(endedAt, now);
  return dueAt === null ? `since ${timeText(startedAt, now)}` : `until ${timeText(dueAt, now)}`;
}

function detailText({ children, error, ...step }: StoredStep): string {
  if (error !== undefined) return stepErrorText(error);
  if (children !== null) return childrenText(children);
  return "value" in step ? JSON.stringify(step.value) : "";
}

function childrenText({ name, count, open, first }: StoredChildren): string {
  if (count === 0) return `0 "${name}"`;
  const listed = first.map(({ id, status }) => `${id} ${status}`).join(", ");
  const more = count > first.length ? ` and ${count - first.length} more` : "";
  return `${count} "${name}"${open > 0 ? `, ${open} open` : ""}: ${listed}${more}`;
}
