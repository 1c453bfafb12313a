import type { JobCircumstances } from "../queries/operate/job-circumstances.js";
import type { StoredChildren, StoredStep } from "../queries/steps/list-steps.js";
import type { WaitsFor } from "../tables/job-states.js";
import { isNever, timeText } from "./time-texts.js";

/** What a job waits for, as it follows "waits for". */
export const WAITS_FOR_TEXTS: Readonly<Record<WaitsFor, string>> = {
  retry: "a retry",
  snooze: "the end of a snooze",
  sleep: "the end of a sleep",
  message: "a message",
  children: "its children",
};

/**
 * The steps that a job waits for. Empty if its next run comes anyway: it is due, or is about to try
 * again after an error.
 */
export function waitsOf({ job, waits, now }: JobCircumstances): readonly StoredStep[] {
  const due = waits.steps.flatMap(({ dueAt }) => (dueAt === null ? [] : [Number(dueAt)]));
  const isWaiting =
    due.length === 0
      ? isNever(job.availableAt)
      : job.availableAt > now && Number(job.availableAt) === Math.min(...due);
  return isWaiting ? waits.steps : [];
}

/** Says what a step waits for. */
export function waitText(step: StoredStep, now: Date): string {
  const { kind, name, dueAt, message, key, children, error, attempts = 0 } = step;
  const until = dueAt === null ? "" : timeText(dueAt, now);
  if (error !== undefined)
    return `It waits for try ${attempts + 1} of step "${name}" at ${until}. The last one threw ${stepErrorText(error)}`;
  if (kind === "sleep") return `It sleeps in step "${name}" until ${until}.`;
  const atMost = until && `, until ${until} at the latest`;
  if (children !== null) return `It waits for ${childrenText(children)}${atMost}.`;
  return `It waits for message "${message}" with key "${key}"${atMost}.`;
}

/** Says in a few words how a step has ended, or that it waits. */
export function stepStateText(step: StoredStep): string {
  if (step.endedAt !== null) return endText(step);
  if (step.attempts !== undefined) return `waits for try ${step.attempts + 1}`;
  return step.kind === "sleep" ? "sleeps" : "waits";
}

function endText({ kind, hasFailed, hasLost, isUnreached, error, attempts }: StoredStep): string {
  if (hasLost === true) return "lost a race";
  if (isUnreached === true) return "no longer reached";
  if (attempts !== undefined) return attempts === 1 ? "failed" : `failed ${attempts} times`;
  if (error !== undefined) return "threw, caught";
  if (!hasFailed) return "done";
  return kind === "message" ? "timed out" : "not all done";
}

/** The error of a step, in one line. */
export const stepErrorText = ({ name, code, message }: NonNullable<StoredStep["error"]>): string =>
  `${code ?? name}: ${message.split("\n", 1)[0]}`;

/** So many jobs are named in a sentence. */
const NAMED = 5;

/** "job 17 ("charge")", or "2 of 200 jobs "page": 17 and 18". */
function childrenText({ name, count, open, first }: StoredChildren): string {
  const ids = first.flatMap(({ id, status }) =>
    status === "queued" || status === "running" ? [id] : [],
  );
  if (count === 1 && ids.length === 1) return `job ${ids[0]} ("${name}")`;
  if (ids.length === 0) return `jobs "${name}", which have ended: a worker is about to wake it`;
  const named = ids.slice(0, NAMED).join(", ");
  const more = Math.max(open, ids.length) > NAMED ? " and others" : "";
  return `${Math.max(open, ids.length).toLocaleString("en")} of ${count.toLocaleString("en")} jobs "${name}": ${named}${more}`;
}
