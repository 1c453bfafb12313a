import type { JobCircumstances } from "../queries/operate/job-circumstances.js";
import type { StoredChildren, StoredStep } from "../queries/steps/list-steps.js";
import { AGES_MS, timeText } from "./time-texts.js";

/** Whether a job waits for no time, only for a message or other jobs: then it is due in a hundred years. */
export const waitsForNoTime = (availableAt: Date, now: Date): boolean =>
  Number(availableAt) - Number(now) > AGES_MS;

/**
 * The steps that a job waits for. Empty if its next run comes anyway: it is due, or is about to try
 * again after an error.
 */
export function waitsOf({ job, waits, now }: JobCircumstances): readonly StoredStep[] {
  const due = waits.steps.flatMap(({ dueAt }) => (dueAt === null ? [] : [Number(dueAt)]));
  const isWaiting =
    due.length === 0
      ? waitsForNoTime(job.availableAt, now)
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

/** Says in a word or two how a step or a wait has ended. */
export function endText({
  kind,
  hasFailed,
  hasLost,
  isUnreached,
  error,
  attempts,
}: StoredStep): string {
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
