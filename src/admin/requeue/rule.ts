/**
 * The rule of every requeue: a job runs again only while its parents can use its result, and goes on only from steps that
 * still hold (ADR 0044). Nothing here reads or writes the database.
 */
import { type Families, type FamilyJob, type FamilyWait, isOver, type Parent } from "./families.js";
import type { ChangeSet, JobAction, JobInSet, WaitAction } from "./sql.js";

/** How jobs are requeued. See `RequeueOptions`. */
export interface RequeueMode {
  readonly anew: boolean;
  readonly from: string | undefined;
  readonly evenIfHandled: boolean;
  readonly force: boolean;
  readonly reuseResults: boolean;
}

/** A job whose parent does not need it any more, and what that parent did. */
export interface Handled {
  readonly answer: "handled";
  readonly child: FamilyJob;
  /** Undefined if it is deleted. */
  readonly parent: FamilyJob | undefined;
  readonly parentDid: "went_on" | "done" | "deleted" | "cancelled" | "compensated";
}

/** Why a requeue may do harm. */
export type Objection =
  | Handled
  /** Without `step` or `isExpired`, a follow-up may have undone the job's work. */
  | {
      readonly answer: "gave_up";
      readonly job: FamilyJob;
      readonly step?: string;
      readonly isExpired?: true;
    }
  | {
      readonly answer: "keys_taken";
      /** The waits whose done children would answer the new steps. */
      readonly waits: readonly FamilyWait[];
      readonly mayBeUndone: boolean;
    };

/** What the rule says of a job. */
export type Decision =
  | { readonly answer: "open" | "done" | "replaced" | "outdated" | "no_such_step" | "busy" }
  | { readonly answer: "refused"; readonly objection: Objection }
  | {
      readonly answer: "requeued";
      readonly changeSet: ChangeSet;
      /** What the mode has overruled. */
      readonly objections: readonly Objection[];
    };

/** What is to happen to jobs, by their ids. */
type Members = ReadonlyMap<number, JobAction>;

/**
 * Decides whether a job runs again, and what else has to change with it.
 *
 * @param forgetting The jobs that begin anew, or go back to a step, by an earlier decision of the same call.
 */
export function decideRequeue(
  families: Families,
  root: FamilyJob,
  mode: RequeueMode,
  forgetting: ReadonlySet<number> = new Set(),
): Decision {
  if (root.isReplaced) return { answer: root.hasFreedKey ? "outdated" : "replaced" };
  if (!isOver(root)) return { answer: isOpen(root) ? "open" : "done" };
  if (mode.from !== undefined && !stepNames(root).includes(mode.from))
    return { answer: "no_such_step" };
  const members = membersOf(families, root, mode, forgetting);
  const objections = [...objectionsTo(families, members), ...expiryOf(root)];
  const objection = objections.find((each) =>
    each.answer === "keys_taken" ? each.mayBeUndone && !mode.reuseResults : !mode.evenIfHandled,
  );
  if (objection !== undefined) return { answer: "refused", objection };
  const changeSet = changeSetOf(families, root, members, mode);
  return changeSet === undefined
    ? { answer: "busy" }
    : { answer: "requeued", changeSet, objections };
}

/** The steps to which a job can go back: those that have a row, and those that its last error names. */
export const stepNames = ({ waits, error }: FamilyJob): readonly string[] => [
  ...new Set([...waits.map(({ name }) => name), error?.afterStep ?? [], error?.step ?? []].flat()),
];

const jobsOf = (families: Families, ids: Iterable<number>): readonly FamilyJob[] =>
  [...ids].flatMap((id) => families.get(id) ?? []);

const childrenOf = (families: Families, waits: readonly FamilyWait[]): readonly FamilyJob[] =>
  jobsOf(
    families,
    waits.flatMap(({ children }) => children?.ids ?? []),
  );

const parentOf = (families: Families, { jobId }: Parent): FamilyJob | undefined =>
  jobId === null ? undefined : families.get(jobId);

const waitOf = (parent: FamilyJob, { stepId }: Parent): FamilyWait | undefined =>
  parent.waits.find(({ id }) => id === stepId);

const isOpen = ({ status }: FamilyJob): boolean => status === "queued" || status === "running";

/** Whether the job runs again with its steps, or with some of them. */
const goesOn = (action: JobAction | undefined): boolean =>
  action === "resume" || action === "rewind";

const runsAgain = (action: JobAction | undefined): boolean => goesOn(action) || action === "anew";

/** Whether a step of the job no longer counts, since a new one takes its place. */
const forgets = (action: JobAction | undefined, wait: FamilyWait | undefined): boolean =>
  action === "rewind"
    ? wait?.isRewound === true
    : action === "anew" || action === "replace" || action === "repeat";

const forgottenWaits = (job: FamilyJob, members: Members): readonly FamilyWait[] =>
  job.waits.filter((wait) => forgets(members.get(job.id), wait));

/** Whether the step that waits for a child no longer counts. */
function isForgotten(families: Families, link: Parent, members: Members): boolean {
  const parent = parentOf(families, link);
  return parent !== undefined && forgets(members.get(parent.id), waitOf(parent, link));
}

/** Whether a follow-up may have undone the job's work. That of `whenCancelled` always counts. */
const isCompensated = ({ isFollowedUp, whenFailed }: FamilyJob): boolean =>
  isFollowedUp || whenFailed?.compensates === true;

const VERDICTS: readonly unknown[] = ["FailJob", "JobFailedError", "StepFailedError"];

const isVerdict = ({ error }: FamilyJob): boolean => VERDICTS.includes(error?.name);

/**
 * Whether the job's function gave up over a failure, outside of a step. With the same records it would do that again.
 *
 * If the error names no step, the last failure is taken for the reason. A step's final failure is named by the error that
 * it is or has caused.
 */
const gaveUpOver = (job: FamilyJob, wait: FamilyWait): boolean =>
  job.error?.step === undefined
    ? isVerdict(job) && wait.isLastFailure
    : wait.kind === "error" && wait.name === job.error.step;

/**
 * Whether a wait is open, or its failure may be why the job ended.
 *
 * If the function began a step after a failure, it has handled that: a second try could run both branches, such as a
 * charge and its fallback. The exception is the failure over which the function gave up, unless the operator has named
 * the step to go back to.
 */
function isUnhandled(job: FamilyJob, wait: FamilyWait, action: JobAction | undefined): boolean {
  if (!goesOn(action) || forgets(action, wait)) return false;
  if (wait.isOpen) return true;
  if (!wait.hasFailed) return false;
  if (action === "resume") return !wait.wentOn || gaveUpOver(job, wait);
  // A named step that only threw has no row, and may be the fallback of any failure.
  return !wait.wentOn && job.waits.some(({ isRewound }) => isRewound);
}

const unhandledWaits = (job: FamilyJob, members: Members): readonly FamilyWait[] =>
  job.waits.filter((wait) => isUnhandled(job, wait, members.get(job.id)));

/** The failed steps and waits after which a function took further steps, and then gave up. */
const gaveUpAfter = (job: FamilyJob): readonly string[] => [
  ...job.waits
    .filter((wait) => wait.hasFailed && wait.wentOn && gaveUpOver(job, wait))
    .map(({ name }) => name),
  ...(job.error?.afterStep !== undefined ? [job.error.afterStep] : []),
];

/** The job, and all below it that the requeue concerns. */
function membersOf(
  families: Families,
  root: FamilyJob,
  { anew, from }: RequeueMode,
  forgetting: ReadonlySet<number>,
): Members {
  const ofRoot = anew ? "anew" : from === undefined ? "resume" : "rewind";
  const members = new Map<number, JobAction>([[root.id, ofRoot]]);

  /** What becomes of a child whose parent forgets the step that waits for it. */
  const whenForgotten = (child: FamilyJob): JobAction => {
    if (child.status === "done") return "repeat";
    if (!child.hasIdempotencyKey) return "replace";
    // The new step finds it by its key. A second job of that key would be a second effect.
    if (isOpen(child)) return "keep";
    const isShared = child.parents.some((link) => {
      const parent = parentOf(families, link);
      return parent !== undefined && !parent.isReplaced && !isForgotten(families, link, members);
    });
    return isShared ? "resume" : "replace";
  };

  const add = (child: FamilyJob, action: JobAction): void => {
    if (!members.has(child.id) && !child.isReplaced)
      members.set(child.id, forgetting.has(child.id) ? "keep" : action);
  };

  // The loop also visits the members that it adds.
  for (const id of members.keys()) {
    const job = families.get(id);
    if (job === undefined) continue;
    for (const child of childrenOf(families, unhandledWaits(job, members)).filter(isOver))
      add(child, "resume");
    for (const child of childrenOf(families, forgottenWaits(job, members)))
      add(child, whenForgotten(child));
  }
  return members;
}

/** Applies only to the root: an expired child runs again if its requeued parent needs it. */
const expiryOf = (root: FamilyJob): readonly Objection[] =>
  root.isExpired ? [{ answer: "gave_up", job: root, isExpired: true }] : [];

function objectionsTo(families: Families, members: Members): readonly Objection[] {
  const jobs = jobsOf(families, members.keys());
  const where = (fits: (action: JobAction | undefined) => boolean): readonly FamilyJob[] =>
    jobs.filter(({ id }) => fits(members.get(id)));
  const handled = where(runsAgain).flatMap((job) => whyHandled(families, job, members) ?? []);
  const forgetsAll = (job: FamilyJob): boolean =>
    members.get(job.id) === "rewind" && job.waits.every(({ isRewound }) => isRewound);
  const gaveUpAfterSteps = where(goesOn)
    .filter((job) => !forgetsAll(job))
    .flatMap((job): readonly Objection[] =>
      isCompensated(job)
        ? [{ answer: "gave_up", job }]
        : gaveUpAfter(job).map((step) => ({ answer: "gave_up", job, step })),
    );
  const beginAnew = where((action) => action !== "resume" && action !== "keep");
  const waits = beginAnew.flatMap((job) =>
    forgottenWaits(job, members).filter(hasDoneIdempotencyKeys),
  );
  const idempotencyKeysTaken: readonly Objection[] =
    waits.length > 0 ? [{ answer: "keys_taken", waits, mayBeUndone: beginAnew.some(mayUndo) }] : [];
  return [...handled.slice(0, 1), ...gaveUpAfterSteps.slice(0, 1), ...idempotencyKeysTaken];
}

const hasDoneIdempotencyKeys = ({ children }: FamilyWait): boolean =>
  children !== null && children.doneWithKey.length > 0;

/**
 * Whether a job has had a compensating follow-up, or its function has the shape of a saga: it took a step after a
 * failure, or between a child's success and `FailJob`.
 */
const mayUndo = (job: FamilyJob): boolean =>
  isCompensated(job) ||
  job.error?.afterStep !== undefined ||
  job.waits.some(
    (wait) =>
      (wait.hasFailed && wait.wentOn) ||
      (job.error?.name === "FailJob" &&
        job.error.step === undefined &&
        hasDoneIdempotencyKeys(wait) &&
        wait.wentOnWell),
  );

/**
 * Why no parent can use a job's result. Undefined if one can, or if there is no parent.
 *
 * One parent that went on without the job decides for all, since its fallback has taken effect. A cancelled parent
 * decides only if no other one needs the job.
 */
function whyHandled(
  families: Families,
  child: FamilyJob,
  members: Members,
  below: readonly number[] = [],
): Handled | undefined {
  const reasons = child.parents.map((link): Handled | undefined => {
    const parent = parentOf(families, link);
    if (parent === undefined) return { answer: "handled", child, parent, parentDid: "deleted" };
    const action = members.get(parent.id);
    if (goesOn(action) && !waitsAgain(parent, link, action))
      return { answer: "handled", child, parent, parentDid: "went_on" };
    if (members.has(parent.id) || below.includes(parent.id)) return undefined;
    const parentDid = whatParentDid(parent, link);
    if (parentDid !== undefined) return { answer: "handled", child, parent, parentDid };
    return isOpen(parent) ? undefined : whyHandled(families, parent, members, [...below, child.id]);
  });
  const decisive = reasons.find((reason) => reason && reason.parentDid !== "cancelled");
  return decisive ?? (reasons.includes(undefined) ? undefined : reasons[0]);
}

/** Whether a parent that goes on will wait for its child, in the same step or in a new one. */
function waitsAgain(parent: FamilyJob, link: Parent, action: JobAction | undefined): boolean {
  const wait = waitOf(parent, link);
  return wait !== undefined && (forgets(action, wait) || isUnhandled(parent, wait, action));
}

/** Undefined if the parent still waits for its child, or has failed with the child's failure. */
function whatParentDid(parent: FamilyJob, link: Parent): Handled["parentDid"] | undefined {
  if (parent.isReplaced) return "cancelled";
  if (parent.status === "done") return "done";
  const wait = waitOf(parent, link);
  // An open parent whose wait has ended was told of the failure, and may be in its fallback.
  if (wait === undefined || wait.wentOn || (isOpen(parent) && !wait.isOpen)) return "went_on";
  if (parent.whenFailed?.compensates === true) return "compensated";
  return parent.status === "cancelled" ? "cancelled" : undefined;
}

/** A parent that is no member, and its wait for a member that runs again. */
interface OtherParent {
  readonly child: FamilyJob;
  readonly parent: FamilyJob;
  readonly wait: FamilyWait;
}

/** Undefined if a parent that waits is running: it may be reading the failure of its child just now. */
function changeSetOf(
  families: Families,
  root: FamilyJob,
  members: Members,
  mode: RequeueMode,
): ChangeSet | undefined {
  const others = otherParents(families, members);
  const waiting = others.filter(({ parent, wait }) => isOpen(parent) && wait.isOpen);
  if (waiting.some(({ parent }) => parent.isHeld)) return undefined;
  const stopped = others.filter(
    ({ parent, wait }) => isOver(parent) && !wait.isOpen && !wait.wentOn,
  );
  const resumed = jobsOf(families, members.keys()).filter(({ id }) => goesOn(members.get(id)));
  const waits = new Map<number, WaitAction>([
    ...stopped.map(({ wait }) => [wait.id, "reopen"] as const),
    ...resumed.flatMap((job) => whenResumed(job, members)),
  ]);
  // Only jobs with an ordering key can be debounced.
  const dataFrom = (mode.evenIfHandled ? [] : endedAncestors(families, root))
    .filter(({ hasOrderingKey }) => hasOrderingKey)
    .map(({ id }) => id);
  const checked = [...dataFrom, ...[...waiting, ...stopped].map(({ parent }) => parent.id)];
  // Behind an ordering key, a child may wait for its own parent. The parent's next run finds that out.
  const woken = waiting.filter(({ child }) => child.hasOrderingKey);
  const actions = new Map<number, JobAction>([
    ...checked.map((id) => [id, "check"] as const),
    ...woken.map(({ parent }) => [parent.id, "wake"] as const),
    ...members,
  ]);
  const jobs = [...actions].flatMap(([id, action]): readonly JobInSet[] => {
    const job = families.get(id);
    if (job === undefined || action === "repeat") return [];
    const parentStepId = parentStepOf(families, job, members, waits);
    return [{ id, version: job.version, action, parentStepId }];
  });
  return { id: root.id, jobs, waits, dataFrom };
}

const otherParents = (families: Families, members: Members): readonly OtherParent[] =>
  jobsOf(families, members.keys())
    .filter(({ id }) => runsAgain(members.get(id)))
    .flatMap((child) =>
      child.parents.flatMap((link) => {
        const parent = parentOf(families, link);
        const wait = parent && waitOf(parent, link);
        return parent && wait && !members.has(parent.id) ? [{ child, parent, wait }] : [];
      }),
    );

/** What becomes of the steps of a job that goes on. */
function whenResumed(
  job: FamilyJob,
  members: Members,
): readonly (readonly [id: number, WaitAction])[] {
  const changed = job.waits.flatMap((wait) => {
    const action = actionOfWait(job, wait, members.get(job.id));
    return action === undefined ? [] : [{ ...wait, action }];
  });
  // A race whose winner runs again is open again. A sleep or a time-out that has lost it would win at once.
  // A pause stays lost until the function waits for it: otherwise its step would be tried before the race is decided.
  const sinceUs = Math.min(...changed.flatMap(({ endedAtUs }) => endedAtUs ?? []));
  const losers = job.waits.filter(
    ({ kind, hasLost, endedAtUs }) =>
      hasLost && (kind === "sleep" || kind === "message") && Number(endedAtUs) >= sinceUs,
  );
  return [
    ...changed.map(({ id, action }) => [id, action] as const),
    ...losers.map(({ id }) => [id, "forget"] as const),
  ];
}

/**
 * A job that goes on forgets what has failed, or it would fail at the same step again. It also forgets the pauses of
 * steps, since these count the tries. A pause that has lost a race stays, since nothing else keeps its step from running.
 */
function actionOfWait(
  job: FamilyJob,
  wait: FamilyWait,
  ofJob: JobAction | undefined,
): WaitAction | undefined {
  const { kind, hasFailed, hasLost, isOverdue, children } = wait;
  if ((kind === "retry" && !hasLost) || forgets(ofJob, wait)) return "forget";
  if (!isUnhandled(job, wait, ofJob)) return undefined;
  if (kind === "error") return "forget";
  if (children !== null) return children.areGone ? "forget" : "begin";
  return hasFailed || isOverdue ? "begin" : undefined;
}

/**
 * The `whenFailed` follow-ups that an operator should confirm: those of the job, its ended ancestors
 * and the children requeued with it. `force` already confirms the compensating ones.
 */
export function followUpsOf(
  families: Families,
  root: FamilyJob,
  mode: RequeueMode,
): readonly string[] {
  const members = jobsOf(families, membersOf(families, root, mode, new Set()).keys());
  return [...members, ...endedAncestors(families, root)].flatMap(({ whenFailed }) =>
    !whenFailed || (mode.force && whenFailed.compensates) ? [] : whenFailed.job,
  );
}

function endedAncestors(families: Families, job: FamilyJob): readonly FamilyJob[] {
  const lineage = new Set([job]);
  for (const { parents } of lineage)
    for (const link of parents) {
      const parent = parentOf(families, link);
      if (parent !== undefined && isOver(parent)) lineage.add(parent);
    }
  return [...lineage].slice(1);
}

/** The step that a job's end is to wake: one that waits for it, and none that is lost. */
function parentStepOf(
  families: Families,
  { parents, parentStepId }: FamilyJob,
  members: Members,
  waits: ReadonlyMap<number, WaitAction>,
): number | null {
  const left = parents.filter((link) => !isForgotten(families, link, members));
  const waiting = left.filter((link) => {
    const parent = parentOf(families, link);
    return waits.has(link.stepId) || (parent !== undefined && waitOf(parent, link)?.isOpen);
  });
  const isPresent = ({ stepId }: Parent): boolean => stepId === parentStepId;
  return (waiting.find(isPresent) ?? waiting[0] ?? left.find(isPresent))?.stepId ?? null;
}
