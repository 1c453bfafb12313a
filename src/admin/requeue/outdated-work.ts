/**
 * Finds the work that a job began with its old payload.
 *
 * Invariant: a correction leaves no such work unfinished, and repeats no completed work unless the
 * caller asked for that. If it cannot have both, it is refused (ADR 0067).
 */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { allJobNames, currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import { usageError } from "../../errors.js";
import { isUnfinished } from "../../row/states.js";
import type { JobForRequeue, RelatedJobs, StepForRequeue } from "./families.js";
import { discardsSteps } from "./options.js";
import { getChildren, getRootAction, type ResolvedRequeueOptions, shouldRunStep } from "./rule.js";
import type { RequeueAction, RequeueChanges } from "./sql.js";

function getDescendants(jobs: RelatedJobs, step: StepForRequeue): readonly JobForRequeue[] {
  const found = new Set(getChildren(jobs, [step]));
  for (const { steps } of found) for (const child of getChildren(jobs, steps)) found.add(child);
  return [...found];
}

const hasDoneChild = ({ children }: StepForRequeue): boolean => children?.hasDone === true;

const isPartlyDone = (jobs: RelatedJobs, step: StepForRequeue): boolean =>
  hasDoneChild(step) ||
  getDescendants(jobs, step).some((job) => job.hasCompletedStep || job.steps.some(hasDoneChild));

/**
 * Marks the unfinished waits of the jobs in `ids` as outdated, so that the requeue discards them
 * and the handler begins them again. A sleep then loses the time that it has slept, so that is done
 * only if the caller chose to repeat steps.
 *
 * @param isChanged Whether the new payload differs from the stored one.
 */
export function markOutdatedSteps(
  jobs: RelatedJobs,
  ids: readonly number[],
  options: ResolvedRequeueOptions,
  isChanged: boolean,
): RelatedJobs {
  const canBeginAgain = (step: StepForRequeue): boolean =>
    step.kind === "message" ||
    (step.kind === "sleep" && discardsSteps(options)) ||
    (step.kind === "jobs" && !isPartlyDone(jobs, step));
  const marked = new Map(jobs);
  for (const job of ids.flatMap((id) => jobs.get(id) ?? [])) {
    const steps = job.steps.map((step) => ({
      ...step,
      hasOldPayload: isChanged || step.hasOldPayload === true,
      isOutdated: shouldRunStep(job, step, getRootAction(options)) && canBeginAgain(step),
    }));
    marked.set(job.id, { ...job, steps });
  }
  return marked;
}

/** @throws {QueueError} `INVALID_OPTION`, naming a step that would go on with the old payload. */
export function assertNoOutdatedSteps(jobs: RelatedJobs, changes: RequeueChanges): void {
  const actions = new Map(changes.jobs.map(({ id, action }) => [id, action]));
  for (const step of jobs.get(changes.id)?.steps ?? []) {
    const isKept =
      actions.get(changes.id) !== "from_start" && changes.steps.get(step.id) !== "delete";
    const reason =
      isKept && step.kind === "sleep" && step.isPending
        ? `sleeps until a time that may come from the old payload. To begin the sleep again, ${fromAdvice(step)}`
        : getDescendants(jobs, step)
            .map((job) => describeOutdatedJob(job, actions.get(job.id), isKept ? step : undefined))
            .find(Boolean);
    if (reason !== undefined)
      throw usageError(`Job ${changes.id} was not corrected: its step "${step.name}" ${reason}.`);
  }
}

const fromAdvice = ({ name }: StepForRequeue): string =>
  `correct the job from the step "${name}" (from, --from)`;

function describeOutdatedJob(
  { id, name, status }: JobForRequeue,
  action: RequeueAction | undefined,
  keptStep: StepForRequeue | undefined,
): string | undefined {
  const subject = `led to job ${id} ("${name}"), which`;
  // Replacing a running job only asks it to stop, so it could still have its effect.
  if (status === "running" || (status === "queued" && action !== "replace"))
    return `${subject} is ${status} with data from the old payload. Cancel that job or let it finish, and try again`;
  if (action !== "resume") return undefined;
  const advice = `${subject} would run again with data from the old payload. Correct or requeue that job first, and let it finish`;
  return keptStep
    ? `${advice}. Or, to repeat the step's completed work too, ${fromAdvice(keptStep)}`
    : `${advice}, since another parent shares it`;
}

/** Only its payload links a follow-up to its job, so this scans the unfinished jobs. */
const FIND_UNFINISHED_FOLLOW_UP = statement(
  "find_unfinished_follow_up",
  `
  select id::text as id, name from {jobs}
  where ${isUnfinished()} and name = any($names::text::text[]) and payload ->> 'id' = any($ids::text::text[]) limit 1`,
);

/**
 * A follow-up that undoes or replaces a job's work acts on its copy of the old payload.
 *
 * @throws {QueueError} `INVALID_OPTION` if one of `jobs` has such a follow-up that is unfinished.
 */
export async function assertNoUnfinishedFollowUp(
  executor: Executor,
  tables: TableNames,
  definitions: JobMap,
  jobs: readonly JobForRequeue[],
): Promise<void> {
  const getFollowUp = ({
    name,
    whenFailed,
    hasCancelFollowUp,
  }: JobForRequeue): string | undefined => {
    if (hasCancelFollowUp) return definitions[currentJobName(definitions, name)]?.whenCancelled;
    return whenFailed?.compensates ? currentJobName(definitions, whenFailed.job) : undefined;
  };
  const followUps = new Set(jobs.flatMap((job) => getFollowUp(job) ?? []));
  if (followUps.size === 0) return;
  const names = pgTextArray([...followUps].flatMap((name) => allJobNames(definitions, name)));
  const ids = pgTextArray(jobs.map(({ id }) => String(id)));
  const [row] = await executor.run(FIND_UNFINISHED_FOLLOW_UP(tables, { names, ids }));
  if (row === undefined) return;
  throw usageError(
    `The job was not corrected: the follow-up "${String(row["name"])}" (job ${String(row["id"])}) has data from the old payload. Let it finish or cancel it, and try again.`,
  );
}
