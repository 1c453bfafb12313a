/**
 * Decides whether a requeue is safe, without accessing the database. A job reruns only if its
 * parents can still use its result, and resumes only from steps whose effects have not been undone
 * (ADR 0044).
 *
 * The "root" is the job that the caller asked to requeue. The "members" are the root and the
 * descendants that the requeue affects.
 */
import { listStepNames } from "../story/story.js";
import {
  isFailedOrCancelled,
  type JobForRequeue,
  type ParentLink,
  type RelatedJobs,
  type StepForRequeue,
} from "./families.js";
import type { PlannedJobChange, RequeueAction, RequeueChanges, StepAction } from "./sql.js";

/** `RequeueOptions` with defaults applied. */
export interface ResolvedRequeueOptions {
  readonly fromStart: boolean;
  readonly from: string | undefined;
  readonly evenIfHandled: boolean;
  readonly force: boolean;
  readonly keepTime: boolean;
  readonly reuseResults: boolean;
}

type ParentOutcome = "continued" | "done" | "deleted" | "cancelled" | "compensated";

/** A reason not to requeue a child job: its parent no longer needs its result. */
export interface AbandonedChild {
  readonly answer: "handled";
  readonly child: JobForRequeue;
  /** The parent job, or undefined if it was deleted. */
  readonly parent: JobForRequeue | undefined;
  readonly parentOutcome: ParentOutcome;
}

/** A reason why a requeue may be unsafe. Requeue options can override it. */
export type RequeueRisk =
  | AbandonedChild
  | {
      readonly answer: "unknown";
      readonly job: JobForRequeue;
      readonly step: StepForRequeue;
      /**
       * - `lost`: the job would continue without children that can no longer be retried.
       * - `blocked`: the step would enqueue them again, and their keys would return their failures.
       * - `conflict`: their keys may also reject the corrected payload.
       */
      readonly cause: "lost" | "blocked" | "conflict";
    }
  /**
   * The job missed a deadline, or the app may have undone its work, for example
   * with a refund. If `step` is set, that step failed and later steps may have undone the work.
   * Otherwise the job's `whenFailed` or `whenCancelled` job may have done so.
   */
  | {
      readonly answer: "gave_up";
      readonly job: JobForRequeue;
      readonly step?: string;
      readonly isExpired?: true;
    }
  | {
      readonly answer: "keys_taken";
      /** The steps whose rerun would reuse the results of already completed children. */
      readonly steps: readonly StepForRequeue[];
      readonly mayBeUndone: boolean;
      /** The steps that may give such a child another payload, which its key would reject. */
      readonly conflicts: readonly StepForRequeue[];
    };

export type RequeueDecision =
  | { readonly answer: "open" | "done" | "replaced" | "outdated" | "no_such_step" | "busy" }
  | { readonly answer: "rejected"; readonly objection: RequeueRisk }
  | {
      readonly answer: "requeued";
      readonly changeSet: RequeueChanges;
      /** The risks that the caller chose to accept, for example with `force`. */
      readonly objections: readonly RequeueRisk[];
    };

/** The action for the requeued job and each affected descendant, by job id. */
type ActionsById = ReadonlyMap<number, RequeueAction>;

/**
 * Decides whether a job can be requeued, and which related jobs and steps must change with it.
 *
 * @param restartedIds Jobs that the same call has already decided to requeue with `fromStart` or
 * `from`.
 */
export function decideRequeue(
  families: RelatedJobs,
  root: JobForRequeue,
  options: ResolvedRequeueOptions,
  restartedIds: ReadonlySet<number> = new Set(),
): RequeueDecision {
  if (root.isReplaced) return { answer: root.hasFreedKey ? "outdated" : "replaced" };
  if (!isFailedOrCancelled(root)) return { answer: isUnfinished(root) ? "open" : "done" };
  if (options.from !== undefined && !getStepNames(root).includes(options.from))
    return { answer: "no_such_step" };
  const members = planJobActions(families, root, options, restartedIds);
  const conflicts = findKeyConflicts(families, members);
  const objections = [
    ...findLostChildren(families, members, conflicts),
    ...findRequeueRisks(families, members, conflicts),
    ...checkDeadline(root),
  ];
  const objection = objections.find((each) => !isAccepted(each, options));
  if (objection !== undefined) return { answer: "rejected", objection };
  const changeSet = buildChangeSet(families, root, members, options);
  if (changeSet === undefined) return { answer: "busy" };
  return { answer: "requeued", changeSet, objections };
}

function isAccepted(risk: RequeueRisk, options: ResolvedRequeueOptions): boolean {
  if (risk.answer === "keys_taken")
    return options.reuseResults || (!risk.mayBeUndone && risk.conflicts.length === 0);
  if (risk.answer === "unknown")
    return options.force && (risk.cause !== "conflict" || options.reuseResults);
  return options.evenIfHandled;
}

/** The valid values of `from`: the steps of the job's story, and those that the rule has read. */
export function getStepNames({ story, steps, error }: JobForRequeue): readonly string[] {
  const read = [steps.map(({ name }) => name), error?.afterStep ?? [], error?.step ?? []].flat();
  return [...new Set([...(story ? listStepNames(story) : []), ...read])];
}

const getJobs = (families: RelatedJobs, ids: Iterable<number>): readonly JobForRequeue[] =>
  [...ids].flatMap((id) => families.get(id) ?? []);

export const getChildren = (
  jobs: RelatedJobs,
  steps: readonly StepForRequeue[],
): readonly JobForRequeue[] => steps.flatMap(({ children }) => getJobs(jobs, children?.ids ?? []));

const getParent = (families: RelatedJobs, { jobId }: ParentLink): JobForRequeue | undefined =>
  jobId === null ? undefined : families.get(jobId);

const getParentStep = (parent: JobForRequeue, { stepId }: ParentLink): StepForRequeue | undefined =>
  parent.steps.find(({ id }) => id === stepId);

const isUnfinished = ({ status }: JobForRequeue): boolean =>
  status === "queued" || status === "running";

/** Whether this requeue action runs the job again with some or all of its stored step results. */
const keepsStepResults = (action?: RequeueAction): boolean =>
  action === "resume" || action === "rewind";

const rerunsJob = (action?: RequeueAction): boolean =>
  keepsStepResults(action) || action === "from_start";

/** Whether this requeue action drops the step's stored result, so that it cannot be replayed. */
const discardsStep = (action?: RequeueAction, step?: StepForRequeue): boolean =>
  keepsStepResults(action)
    ? step?.isOutdated === true || (action === "rewind" && step?.isRewound === true)
    : action === "from_start" || action === "replace" || action === "repeat";

const getDiscardedSteps = (job: JobForRequeue, members: ActionsById): readonly StepForRequeue[] =>
  job.steps.filter((step) => discardsStep(members.get(job.id), step));

/** Whether the requeue discards the parent step that `link` refers to. */
function isParentStepDiscarded(jobs: RelatedJobs, link: ParentLink, members: ActionsById): boolean {
  const parent = getParent(jobs, link);
  return parent !== undefined && discardsStep(members.get(parent.id), getParentStep(parent, link));
}

/**
 * Whether the job has enqueued another job to roll back its work, such as a refund: any
 * `whenCancelled` job, or a `whenFailed` job with `compensates: true`.
 */
const hasCompensatingJob = ({ hasCancelFollowUp, whenFailed }: JobForRequeue): boolean =>
  hasCancelFollowUp || whenFailed?.compensates === true;

const PERMANENT_ERROR_NAMES: readonly unknown[] = ["FailJob", "JobFailedError", "StepFailedError"];

/**
 * Whether this step's failure may be the reason why the job failed.
 *
 * The job's error normally names the step that it came from. If it names none and is not retryable,
 * the most recently failed step is assumed to be the cause.
 */
const mayHaveCausedFailure = (job: JobForRequeue, step: StepForRequeue): boolean =>
  job.error?.step === undefined
    ? PERMANENT_ERROR_NAMES.includes(job.error?.name) && step.isLastFailure
    : step.kind === "error" && step.name === job.error.step;

/**
 * A step's error is traced through every `cause`, so it must be the job's. `step.jobs` and a wait's
 * timeout throw nothing, so for children and waits it is enough that they may be the cause.
 */
const causedJobFailure = (job: JobForRequeue, step: StepForRequeue): boolean =>
  mayHaveCausedFailure(job, step) && (job.error?.step !== undefined || step.kind !== "error");

/**
 * Whether a requeued job should continue or retry this step. Pending steps continue.
 *
 * A failed step is not retried if the handler caught its error and started another step. A retry
 * could run both branches, such as a charge and its fallback. The exception is a step that caused
 * the job to fail: a requeue without `from` always retries it.
 */
export function shouldRunStep(
  job: JobForRequeue,
  step: StepForRequeue,
  action?: RequeueAction,
): boolean {
  if (!keepsStepResults(action) || discardsStep(action, step)) return false;
  if (step.isPending) return true;
  if (!step.hasFailed) return false;
  if (action === "resume") return !step.isMovedPast || causedJobFailure(job, step);
  // For `requeue({ from })`, retry this failed step only if the handler did not continue past it
  // and the `from` step is stored. An unstored `from` step could be the handler's fallback for this
  // failure, and then both would run.
  return !step.isMovedPast && job.steps.some(({ isRewound }) => isRewound);
}

/**
 * Finds the failed steps after which the handler may have undone its earlier work, for example with
 * a refund. For each, the handler caught the step's error, ran more steps, and then failed the job.
 */
const findRollbackCauses = (job: JobForRequeue): readonly string[] => [
  ...job.steps
    .filter((step) => step.hasFailed && step.isMovedPast && mayHaveCausedFailure(job, step))
    .map(({ name }) => name),
  ...(job.error?.afterStep !== undefined ? [job.error.afterStep] : []),
];

export const getRootAction = ({ fromStart, from }: ResolvedRequeueOptions): RequeueAction =>
  fromStart ? "from_start" : from === undefined ? "resume" : "rewind";

/** Chooses an action for the requeued job and each descendant that the requeue affects. */
function planJobActions(
  families: RelatedJobs,
  root: JobForRequeue,
  options: ResolvedRequeueOptions,
  restartedIds: ReadonlySet<number>,
): ActionsById {
  const members = new Map<number, RequeueAction>([[root.id, getRootAction(options)]]);

  /** Decides what happens to a child job when the requeue deletes the step that enqueued it. */
  const chooseOrphanAction = (child: JobForRequeue): RequeueAction => {
    if (child.status === "done") return "repeat";
    if (!child.hasIdempotencyKey) return "replace";
    // When the parent runs the step again, it finds this child by its idempotency key. Replacing
    // the child could duplicate its side effects.
    if (isUnfinished(child)) return "keep";
    const isShared = child.parents.some((link) => {
      const parent = getParent(families, link);
      if (parent === undefined || parent.isReplaced) return false;
      return !isParentStepDiscarded(families, link, members);
    });
    return isShared ? "resume" : "replace";
  };

  const add = (child: JobForRequeue, action: RequeueAction): void => {
    if (!members.has(child.id) && !child.isReplaced)
      members.set(child.id, restartedIds.has(child.id) ? "keep" : action);
  };

  // Breadth-first traversal: a Map iterator also visits entries added during the loop.
  for (const id of members.keys()) {
    const job = families.get(id);
    if (job === undefined) continue;
    const unresolved = job.steps.filter((step) => shouldRunStep(job, step, members.get(id)));
    for (const child of getChildren(families, unresolved))
      if (isFailedOrCancelled(child)) add(child, "resume");
    for (const child of getChildren(families, getDiscardedSteps(job, members)))
      add(child, chooseOrphanAction(child));
  }
  return members;
}

/**
 * Returns a reason not to requeue the job if it missed a deadline. Descendants are
 * not checked: an expired child runs again if its requeued parent needs it.
 */
const checkDeadline = (root: JobForRequeue): readonly RequeueRisk[] =>
  root.missedDeadline ? [{ answer: "gave_up", job: root, isExpired: true }] : [];

/** A step that has lost all of its children enqueues them again. It cannot enqueue only some. */
const enqueuesAgain = (job: JobForRequeue, step: StepForRequeue, action?: RequeueAction): boolean =>
  discardsStep(action, step) ||
  (step.children?.areAllDeleted === true && shouldRunStep(job, step, action));

/**
 * Finds the steps that enqueue their children again after a correction, under keys that reject
 * another payload. Only the handler knows what a child gets, so each of them may conflict.
 */
function findKeyConflicts(families: RelatedJobs, members: ActionsById): readonly StepForRequeue[] {
  const affected = new Set(
    getJobs(families, members.keys()).flatMap((job) =>
      job.steps.filter(
        (step) => step.hasOldPayload && enqueuesAgain(job, step, members.get(job.id)),
      ),
    ),
  );
  for (const step of affected)
    for (const child of getChildren(families, [step]))
      for (const inner of getDiscardedSteps(child, members)) affected.add(inner);
  return [...affected].filter(({ children }) => children?.strictIds.length);
}

const findLostChildren = (
  families: RelatedJobs,
  members: ActionsById,
  conflicts: readonly StepForRequeue[],
): readonly RequeueRisk[] =>
  getJobs(families, members.keys()).flatMap((job) =>
    job.steps.flatMap((step): readonly RequeueRisk[] => {
      if (step.children === null) return [];
      const { blockingIds, lostIds } = step.children;
      const [risk, action] = [{ answer: "unknown", job, step } as const, members.get(job.id)];
      if (!enqueuesAgain(job, step, action))
        return lostIds.length > 0 && shouldRunStep(job, step, action)
          ? [{ ...risk, cause: "lost" }]
          : [];
      if (blockingIds.length === 0) return [];
      if (conflicts.includes(step)) return [{ ...risk, cause: "conflict" }];
      // A handler that has coped with these failures will do so again.
      return step.isMovedPast && !mayHaveCausedFailure(job, step)
        ? []
        : [{ ...risk, cause: "blocked" }];
    }),
  );

function findRequeueRisks(
  families: RelatedJobs,
  members: ActionsById,
  conflicts: readonly StepForRequeue[],
): readonly RequeueRisk[] {
  const jobs = getJobs(families, members.keys());
  const jobsWithAction = (matches: (action?: RequeueAction) => boolean): readonly JobForRequeue[] =>
    jobs.filter(({ id }) => matches(members.get(id)));
  const rerunJobs = jobsWithAction(rerunsJob);
  const handled = rerunJobs.flatMap((job) => findAbandonedChild(families, job, members) ?? []);
  const discardsAllSteps = (job: JobForRequeue): boolean =>
    members.get(job.id) === "rewind" && job.steps.every(({ isRewound }) => isRewound);
  const gaveUpAfterSteps = jobsWithAction(keepsStepResults)
    .filter((job) => !discardsAllSteps(job))
    .flatMap((job): readonly RequeueRisk[] =>
      hasCompensatingJob(job)
        ? [{ answer: "gave_up", job }]
        : findRollbackCauses(job).map((step) => ({ answer: "gave_up", job, step })),
    );
  const restartedJobs = jobsWithAction((action) => action !== "resume" && action !== "keep");
  const steps = restartedJobs.flatMap((job) =>
    getDiscardedSteps(job, members).filter(hasReusableChild),
  );
  const objections = [...handled.slice(0, 1), ...gaveUpAfterSteps.slice(0, 1)];
  if (steps.length + conflicts.length === 0) return objections;
  const mayBeUndone = restartedJobs.some(mayHaveRolledBack);
  return [...objections, { answer: "keys_taken", steps, mayBeUndone, conflicts }];
}

const hasReusableChild = ({ children }: StepForRequeue): boolean =>
  children !== null && children.doneWithKey.length > 0;

/**
 * Whether a job may have rolled back its own work, for example with a refund. Any of these suggests
 * a rollback:
 *
 * - The job enqueued a compensating job.
 * - The handler ran another step after a step failed.
 * - A child job succeeded, and the handler then ran another step and threw `FailJob`.
 */
export const mayHaveRolledBack = (job: JobForRequeue): boolean =>
  hasCompensatingJob(job) ||
  job.error?.afterStep !== undefined ||
  job.steps.some(
    (step) =>
      (step.hasFailed && step.isMovedPast) ||
      (job.error?.name === "FailJob" &&
        job.error.step === undefined &&
        hasReusableChild(step) &&
        step.hasLaterSuccess),
  );

/**
 * Returns why a job's parents no longer need its result, or undefined if the result is still needed
 * or there is no parent.
 *
 * A single parent that continued without the job is enough, because its fallback has already taken
 * effect. A cancelled parent matters only if no other parent needs the job.
 */
function findAbandonedChild(
  families: RelatedJobs,
  child: JobForRequeue,
  members: ActionsById,
  visitedIds: readonly number[] = [],
): AbandonedChild | undefined {
  const reasons = child.parents.map((link): AbandonedChild | undefined => {
    const parent = getParent(families, link);
    if (parent === undefined) return { answer: "handled", child, parent, parentOutcome: "deleted" };
    const action = members.get(parent.id);
    if (keepsStepResults(action) && !willWaitForChild(parent, link, action))
      return { answer: "handled", child, parent, parentOutcome: "continued" };
    if (members.has(parent.id) || visitedIds.includes(parent.id)) return undefined;
    const parentOutcome = getParentOutcome(parent, link);
    if (parentOutcome !== undefined) return { answer: "handled", child, parent, parentOutcome };
    return isUnfinished(parent)
      ? undefined
      : findAbandonedChild(families, parent, members, [...visitedIds, child.id]);
  });
  const decisive = reasons.find((reason) => reason && reason.parentOutcome !== "cancelled");
  return decisive ?? (reasons.includes(undefined) ? undefined : reasons[0]);
}

/** Whether a resumed parent will wait for its child again, in the same step or a new one. */
function willWaitForChild(job: JobForRequeue, link: ParentLink, action?: RequeueAction): boolean {
  const step = getParentStep(job, link);
  if (step === undefined) return false;
  return discardsStep(action, step) || shouldRunStep(job, step, action);
}

/**
 * Returns why a parent job no longer needs its child's result, for example because the parent was
 * cancelled. Undefined if the parent is still waiting, or failed because the child failed.
 */
function getParentOutcome(parent: JobForRequeue, link: ParentLink): ParentOutcome | undefined {
  if (parent.isReplaced) return "cancelled";
  if (parent.status === "done") return "done";
  const step = getParentStep(parent, link);
  // If an unfinished parent has stopped waiting, it knows that the child failed. It may already be
  // running a fallback.
  if (step === undefined || step.isMovedPast || (isUnfinished(parent) && !step.isPending))
    return "continued";
  if (parent.whenFailed?.compensates === true) return "compensated";
  return parent.status === "cancelled" ? "cancelled" : undefined;
}

/** A parent that is not being requeued itself, and its step that waits for a requeued child. */
interface AffectedParent {
  readonly child: JobForRequeue;
  readonly parent: JobForRequeue;
  readonly step: StepForRequeue;
}

/**
 * Builds the job and step changes for one requeue. Returns undefined if a parent that awaits a
 * requeued job is running right now, because it may be reading that job's failure.
 */
function buildChangeSet(
  families: RelatedJobs,
  root: JobForRequeue,
  members: ActionsById,
  options: ResolvedRequeueOptions,
): RequeueChanges | undefined {
  const others = findAffectedParents(families, members);
  const waiting = others.filter(({ parent, step }) => isUnfinished(parent) && step.isPending);
  if (waiting.some(({ parent }) => parent.isLeased)) return undefined;
  const stopped = others.filter(
    ({ parent, step }) => isFailedOrCancelled(parent) && !step.isPending && !step.isMovedPast,
  );
  const memberJobs = getJobs(families, members.keys());
  const resumed = memberJobs.filter(({ id }) => keepsStepResults(members.get(id)));
  const steps = new Map<number, StepAction>([
    ...stopped.map(({ step }) => [step.id, "reopen"] as const),
    ...resumed.flatMap((job) => planStepActions(job, members)),
  ]);
  // A debounced ancestor is stale if a newer job has its ordering key, and the requeue must then be
  // rejected. Collect the ancestors that the SQL statement has to check.
  const ancestorIds = (options.evenIfHandled ? [] : getUnsuccessfulAncestors(families, root))
    .filter(({ hasOrderingKey }) => hasOrderingKey)
    .map(({ id }) => id);
  const checked = [...ancestorIds, ...[...waiting, ...stopped].map(({ parent }) => parent.id)];
  // A child with the same ordering key as its parent may deadlock: the parent waits for the child,
  // which cannot start until the parent finishes. Wake the parent, which detects this when it runs.
  const woken = waiting.filter(({ child }) => child.hasOrderingKey);
  const actions = new Map<number, RequeueAction>([
    ...checked.map((id) => [id, "check"] as const),
    ...woken.map(({ parent }) => [parent.id, "wake"] as const),
    ...members,
  ]);
  const jobs = [...actions].flatMap(([id, action]): readonly PlannedJobChange[] => {
    const job = families.get(id);
    if (job === undefined || action === "repeat") return [];
    const parentStepId = findStepToWake(families, job, members, steps);
    return [{ id, version: job.version, action, parentStepId }];
  });
  return { id: root.id, jobs, steps, ancestorIds };
}

const findAffectedParents = (jobs: RelatedJobs, members: ActionsById): readonly AffectedParent[] =>
  getJobs(jobs, members.keys())
    .filter(({ id }) => rerunsJob(members.get(id)))
    .flatMap((child) =>
      child.parents.flatMap((link) => {
        const parent = getParent(jobs, link);
        const step = parent && getParentStep(parent, link);
        return parent && step && !members.has(parent.id) ? [{ child, parent, step }] : [];
      }),
    );

/** Decides which stored steps of a requeued job to reset or delete. */
function planStepActions(
  job: JobForRequeue,
  members: ActionsById,
): readonly (readonly [id: number, StepAction])[] {
  const changed = job.steps.flatMap((step) => {
    const action = chooseStepAction(job, step, members.get(job.id));
    return action === undefined ? [] : [{ ...step, action }];
  });
  // If the winner of a `step.race` runs again, the race is repeated. Delete the losing sleeps and
  // message waits, or their expired timers would win immediately. Other losing steps are kept,
  // since deleting them would run them again before the race is decided.
  const sinceUs = Math.min(...changed.flatMap(({ endedAtUs }) => endedAtUs ?? []));
  const losers = job.steps.filter(
    ({ kind, hasLostRace, endedAtUs }) =>
      hasLostRace && (kind === "sleep" || kind === "message") && Number(endedAtUs) >= sinceUs,
  );
  return [
    ...changed.map(({ id, action }) => [id, action] as const),
    ...losers.map(({ id }) => [id, "delete"] as const),
  ];
}

/**
 * Decides whether to restart, delete or keep one stored step of a requeued job.
 *
 * A stored failure is cleared, or the job would fail at the same step again. A row of kind `retry`
 * counts a step's tries, and is deleted to reset the count. It is kept if the step lost a
 * `step.race`, so that the loser does not run again.
 */
function chooseStepAction(
  job: JobForRequeue,
  step: StepForRequeue,
  action?: RequeueAction,
): StepAction | undefined {
  const { kind, hasFailed, hasLostRace, isOverdue, children } = step;
  if ((kind === "retry" && !hasLostRace) || discardsStep(action, step)) return "delete";
  if (!shouldRunStep(job, step, action)) return undefined;
  if (kind === "error") return "delete";
  if (children !== null) return children.areAllDeleted ? "delete" : "restart";
  return hasFailed || isOverdue ? "restart" : undefined;
}

/**
 * A job can enqueue a `whenFailed` job, such as a refund, when it fails. Returns the names of those
 * already enqueued, so that the operator can be warned before a requeue. Covers `root`, its failed
 * or cancelled ancestors, and its affected descendants. With `force`, jobs marked `compensates` are
 * omitted.
 */
export function getFailureHookNames(
  families: RelatedJobs,
  root: JobForRequeue,
  options: ResolvedRequeueOptions,
): readonly string[] {
  const members = getJobs(families, planJobActions(families, root, options, new Set()).keys());
  return [...members, ...getUnsuccessfulAncestors(families, root)].flatMap(({ whenFailed }) =>
    !whenFailed || (options.force && whenFailed.compensates) ? [] : whenFailed.job,
  );
}

function getUnsuccessfulAncestors(jobs: RelatedJobs, job: JobForRequeue): readonly JobForRequeue[] {
  const lineage = new Set([job]);
  for (const { parents } of lineage)
    for (const link of parents) {
      const parent = getParent(jobs, link);
      if (parent !== undefined && isFailedOrCancelled(parent)) lineage.add(parent);
    }
  return [...lineage].slice(1);
}

/**
 * Chooses the parent step to wake when the job finishes. Prefers a step that is waiting for the
 * job, and never returns a discarded step.
 */
function findStepToWake(
  families: RelatedJobs,
  { parents, parentStepId }: JobForRequeue,
  members: ActionsById,
  steps: ReadonlyMap<number, StepAction>,
): number | null {
  const remaining = parents.filter((link) => !isParentStepDiscarded(families, link, members));
  const waiting = remaining.filter((link) => {
    const parent = getParent(families, link);
    return steps.has(link.stepId) || (parent && getParentStep(parent, link)?.isPending);
  });
  const isCurrent = ({ stepId }: ParentLink): boolean => stepId === parentStepId;
  return (waiting.find(isCurrent) ?? waiting[0] ?? remaining.find(isCurrent))?.stepId ?? null;
}
