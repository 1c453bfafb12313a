/** Words the decision on a requeue for the operator. */
import { formatList, pluralize } from "../../feature-admin/format.js";
import type { JobState } from "../../row/types.js";
import { isUnstored, listStepNames } from "../story/story.js";
import type { JobForRequeue, RelatedJobs, StepForRequeue } from "./families.js";
import { type AbandonedChild, getStepNames, mayHaveRolledBack, type RequeueRisk } from "./rule.js";
import type { RequeueChanges } from "./sql.js";

/** Explains to the operator why requeueing `job` may be unsafe. */
export function describeRequeueRisk(job: JobForRequeue, objection: RequeueRisk): string {
  const blockingNote = job.blocksOrderingKey
    ? " It blocks its ordering key until it is requeued or skipped."
    : "";
  if (objection.answer === "keys_taken")
    return `Already completed under an idempotency key and will not run again: ${formatChildren(objection.steps, "doneWithKey")}.`;
  if (objection.answer === "handled") return describeParentOutcome(job, objection) + blockingNote;
  const subject = objection.job === job ? "It" : `Its child job ${formatJobLabel(objection.job)}`;
  if (objection.answer === "unknown") return `${subject} ${describeLostChildren(objection)}`;
  if (objection.isExpired)
    return `${subject} missed its ${objection.job.missedDeadline} deadline.${blockingNote}`;
  const { whenFailed } = objection.job;
  if (whenFailed?.compensates === true)
    return `${subject} triggered the follow-up "${whenFailed.job}", which undoes or replaces its work.${blockingNote}`;
  if (objection.step === undefined)
    return `${subject} was cancelled and triggered a follow-up, which may have undone its work.`;
  return `${subject} ran more steps after "${objection.step}" failed, and then gave up. Those steps may have undone or replaced earlier work.${blockingNote}`;
}

type Risk<Answer> = Extract<RequeueRisk, { readonly answer: Answer }>;

function describeLostChildren({ job, step, cause }: Risk<"unknown">): string {
  if (cause === "lost")
    return (
      `cannot retry child jobs that did not succeed and no longer exist: ${formatChildren([step], "lostIds")}. A forced requeue (--force) continues without them. ` +
      `Requeuing job ${job.id} from the step "${step.name}" repeats all of that step's children, even those that succeeded.`
    );
  return (
    "cannot run child jobs again that did not succeed and were deleted, because their idempotency keys are still taken: " +
    `${formatChildren([step], "blockingIds")}. Free the keys, and try again: ${freeKeysCommand([step], "blockingIds")}`
  );
}

/** Explains why a correction is refused. The remedy of reusing the results depends on the view. */
export function describeKeyConflicts({
  conflicts,
  steps,
  mayBeUndone,
}: Risk<"keys_taken">): string {
  // A child cannot be deleted while a step waits for it.
  const remedy = conflicts.some(({ isPending }) => isPending)
    ? "enqueue a new job whose children use different keys."
    : `undo their work, free their keys, and try again: ${freeKeysCommand(conflicts, "strictIds")}`;
  const undone = `The job may have undone ${formatChildren(steps, "doneWithKey")}. `;
  return (
    `${mayBeUndone ? undone : ""}These children completed under an idempotency key with the old payload: ${formatChildren(conflicts, "strictIds")}. ` +
    `If the job now gives one another payload under the same key, every attempt fails. If they need the new values, ${remedy}`
  );
}

/** Warns that the correction of a child does not reach its parent. */
export function describeParentOfCorrected(
  parent: JobLabel & { readonly status: JobState },
): string {
  const isStopped = parent.status === "failed" || parent.status === "cancelled";
  const stays = isStopped ? `stays ${parent.status} until you requeue it, and ` : "";
  return `Its parent, job ${formatJobLabel(parent)}, ${stays}keeps the old values. If a wrong value came from the parent, correct the parent's payload too.`;
}

type JobLabel = Pick<JobForRequeue, "id" | "name">;

export const formatJobLabel = ({ id, name }: JobLabel): string => `${id} ("${name}")`;

function describeParentOutcome(job: JobForRequeue, objection: AbandonedChild): string {
  const { child, parent, parentOutcome } = objection;
  const parentLabel = child === job ? "Its parent" : `The parent of job ${formatJobLabel(child)}`;
  if (parent === undefined)
    return `${parentLabel} has finished and been deleted, or was restarted.`;
  const without = child === job ? "without it" : "without that job";
  const subject = `${parentLabel}, job ${formatJobLabel(parent)},`;
  if (parentOutcome === "compensated") return `${subject} triggered a compensating follow-up.`;
  if (parentOutcome === "cancelled") return `${subject} was cancelled.`;
  return `${subject} ${parentOutcome === "done" ? "completed" : "continued"} ${without}.`;
}

/** Lists the step names that are valid for the `from` option. */
export function describeAvailableSteps(job: JobForRequeue): string {
  const names = getStepNames(job);
  return names.length === 0 ? "It has no steps." : `Its steps are ${formatQuotedList(names)}.`;
}

/** A function can have a thousand steps. */
const MAX_LISTED_STEPS = 100;
const MAX_LISTED_ITEMS = 10;

const UNNAMED_STEP_WARNING =
  "A run was interrupted, possibly in a step whose name is unknown. That step also gets a new key.";

/** Names the steps that `changes` deletes or restarts, and those that ran and left no row. */
export function describeRerunSteps(
  job: JobForRequeue,
  changes: RequeueChanges,
  from: string | undefined,
): readonly string[] {
  const { id, steps, story } = job;
  if (story === undefined) return [];
  const fromStart = changes.jobs.some((each) => each.id === id && each.action === "from_start");
  const changed = steps.filter((step) => changes.steps.has(step.id));
  const rerun = new Set([
    from,
    ...[...changed, ...story.entries.filter(isUnstored)].map(({ name }) => name),
  ]);
  const names = getStepNames(job).filter((name) => fromStart || rerun.has(name));
  const hasNewKeys = fromStart || from !== undefined;
  const children = steps
    .filter((step) => fromStart || changes.steps.get(step.id) === "delete")
    .reduce((sum, step) => sum + (step.children?.count ?? 0), 0);
  return [
    names.length > 0 &&
      `If the function reaches them, these steps run again${hasNewKeys ? " with new step keys" : ""}: ${formatQuotedList(names, MAX_LISTED_STEPS)}.`,
    children > 0 &&
      `They will again enqueue the ${pluralize(children, "child job")} that they had.`,
    hasNewKeys && story.mayLackStep && UNNAMED_STEP_WARNING,
    ...describeKeptSteps(
      job,
      fromStart ? [] : listStepNames(story).filter((name) => !rerun.has(name)),
    ),
  ].filter((sentence) => sentence !== false);
}

/** Names the steps that do not run again, if the job has gone on after a failure or may be undone. */
function describeKeptSteps(
  job: JobForRequeue,
  kept: readonly string[],
): readonly (string | false)[] {
  const failed = kept.filter((name) => job.steps.some((s) => s.name === name && s.hasFailed));
  const others = kept.filter((name) => !failed.includes(name));
  return [
    failed.length > 0 && `These steps keep their failures: ${formatQuotedList(failed)}.`,
    others.length > 0 &&
      mayHaveRolledBack(job) &&
      `These steps are skipped: ${formatQuotedList(others)}. If any has been undone, requeue the job from the start (--from-start) instead.`,
  ];
}

/** Says what a correction means for the job's unfinished waits, and for its parents. */
export function describeCorrection(families: RelatedJobs, job: JobForRequeue): readonly string[] {
  const outdated = job.steps.flatMap(({ name, isOutdated }) => (isOutdated ? name : []));
  const parents = job.parents.flatMap(({ jobId }) => families.get(jobId ?? 0) ?? []);
  return [
    outdated.length > 0 && `These unfinished steps begin again: ${formatQuotedList(outdated)}.`,
    ...parents.slice(0, MAX_LISTED_ITEMS).map(describeParentOfCorrected),
  ].filter((sentence) => sentence !== false);
}

export function formatQuotedList(names: readonly string[], maxListed = MAX_LISTED_ITEMS): string {
  const quoted = names.map((name) => `"${name}"`);
  return formatList(quoted, maxListed);
}

type ChildList = "doneWithKey" | "lostIds" | "strictIds" | "blockingIds";

function formatChildren(steps: readonly StepForRequeue[], list: ChildList): string {
  const jobs = steps.flatMap(
    ({ children }) => children?.[list].map((id) => `job ${id} ("${children.name}")`) ?? [],
  );
  return formatList(jobs, MAX_LISTED_ITEMS);
}

const freeKeysCommand = (steps: readonly StepForRequeue[], list: ChildList): string =>
  `drizzle-queue delete ${steps.flatMap(({ children }) => children?.[list] ?? []).join(" ")} --free-key`;
