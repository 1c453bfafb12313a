import {
  checkBoolean,
  checkText,
  invalidOption,
  refuseUnknownOptions,
} from "../../options/option-checks.js";
import type { JobChange, Remark } from "../../queries/operate/change-jobs.js";
import {
  type JobAction,
  type RequeueAnswer,
  type RequeuePlan,
  requeueJobs,
} from "../../queries/operate/requeue-jobs.js";
import { findAwaiting } from "../../queries/settle/cancel-follow-ups.js";
import { type Families, type FamilyJob, readFamilies } from "../../queries/steps/read-families.js";
import type { TableNames } from "../../tables/table-names.js";
import type { RequeueOptions } from "../job-changes.js";
import { noSuchStepText, objectionText, rewindText } from "./objection-text.js";
import { type Decision, decideRequeue, type RequeueMode } from "./requeue-rule.js";

/**
 * Reads the options of a requeue. A list of ids mostly comes from a filter, so `requeueMany` skips what is handled.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown or wrong, or does not go with another one.
 */
export function modeOf(who: "requeue" | "requeueMany", options: RequeueOptions = {}): RequeueMode {
  refuseUnknownOptions(`${who}()`, options, ["anew", "from", "evenIfHandled", "reuseResults"]);
  const { anew = false, evenIfHandled = who === "requeue", reuseResults = false, from } = options;
  const switches = { anew, evenIfHandled, reuseResults };
  for (const [name, value] of Object.entries(switches)) checkBoolean(`${who}(): ${name}`, value);
  const mode = { ...switches, from };
  checkTogether(who, mode);
  return mode;
}

function checkTogether(who: string, mode: RequeueMode): void {
  const { anew, from, reuseResults } = mode;
  if (from !== undefined) checkText(`${who}(): from`, from, MAX_STEP_NAME_BYTES);
  if (from !== undefined && anew)
    throw invalidOption(
      `${who}(): from`,
      "left out with anew: true, which runs all steps again",
      from,
    );
  if (reuseResults && !forgetsSteps(mode))
    throw invalidOption(`${who}(): reuseResults`, "given only with anew: true, or with from", true);
}

const MAX_STEP_NAME_BYTES = 1_024;

/**
 * Prepares the requeue of jobs: it reads their families, asks {@link decideRequeue} for each job, and writes the plans
 * whose jobs have not changed meanwhile. The other jobs are `busy`.
 *
 * @param debounced The names of debounced jobs, as far as they are known.
 */
export function createRequeue(
  tables: TableNames,
  debounced: readonly string[] = [],
): (mode: RequeueMode) => JobChange<RequeueAnswer> {
  const read = readFamilies(tables);
  const write = requeueJobs(tables, debounced);
  return (mode) => async (executor, request) => {
    const answers = new Map<number, RequeueAnswer>();
    const remarks = new Map<number, Remark<RequeueAnswer>>();
    let { ids, transaction } = request;
    while (ids.length > 0) {
      const found = await read(executor, { ...request, ids, anew: mode.anew, from: mode.from });
      transaction ??= found.transaction;
      const awaiting = await findAwaiting(executor, tables, mayAwait(found.families, ids, mode));
      const { plans, verdicts } = decideFirst(found.families, ids, mode, awaiting);
      const written = await write(executor, plans, transaction);
      for (const id of ids) {
        const verdict = found.families.has(id) ? verdicts.get(id) : MISSING;
        if (verdict === undefined) continue;
        const { answer, planId, ...remark } = verdict;
        const ofPlan = planId === undefined ? "requeued" : (written.get(planId) ?? "busy");
        answers.set(id, ofPlan === "requeued" ? answer : ofPlan);
        if (ofPlan === "requeued") remarks.set(id, remark);
      }
      ids = ids.filter((id) => !answers.has(id));
    }
    return { answers, remarks, transaction, parents: [] };
  };
}

/** The answer for a job, before anything is written. */
interface Verdict extends Remark<RequeueAnswer> {
  readonly answer: RequeueAnswer;
  /** The answer holds only if this plan is written. */
  readonly planId?: number;
}

const MISSING: Verdict = { answer: "missing" };
const AWAITS_FOLLOW_UP: Verdict = {
  answer: "busy",
  note: "No worker has enqueued its whenCancelled job yet, which needs its steps. Try again when one has.",
};

/** The cancelled jobs whose steps would be forgotten before a follow-up could undo them. */
const mayAwait = (
  families: Families,
  ids: readonly number[],
  mode: RequeueMode,
): readonly number[] =>
  (forgetsSteps(mode) ? ids : []).filter((id) => {
    const job = families.get(id);
    return job?.status === "cancelled" && !job.isFollowedUp && !job.isReplaced;
  });

/**
 * How many jobs the plans of one statement may name before further plans have to wait. The plan of each parent of a
 * shared child names all other parents. Once the child is queued, the later plans are small.
 */
const MOST_PLANNED = 10_000;

/**
 * Decides for the jobs in their order, until their plans fill a statement. Mostly that is for all of them.
 *
 * A job that the plan of an earlier one changes needs no decision of its own. Parents are mostly the earlier ones.
 */
function decideFirst(
  families: Families,
  ids: readonly number[],
  mode: RequeueMode,
  awaiting: readonly number[],
): { readonly plans: readonly RequeuePlan[]; readonly verdicts: ReadonlyMap<number, Verdict> } {
  const plans: RequeuePlan[] = [];
  const verdicts = new Map(awaiting.map((id) => [id, AWAITS_FOLLOW_UP]));
  const forgetting = new Set<number>();
  const isPlanned = (id: number): boolean => verdicts.get(id)?.planId !== undefined;
  let planned = 0;
  for (const id of ids.filter((each) => !verdicts.has(each))) {
    if (planned > MOST_PLANNED) break;
    const job = families.get(id);
    if (job === undefined || isPlanned(id)) continue;
    const decision = decideRequeue(families, job, mode, forgetting);
    verdicts.set(id, verdictOf(job, decision, mode));
    if (decision.answer !== "requeued") continue;
    plans.push(decision.plan);
    // A job without a family does not count: the jobs of an ordering key are written together, however many they are.
    planned += decision.plan.jobs.length - 1;
    if (forgetsSteps(mode)) forgetting.add(id);
    for (const member of decision.plan.jobs) {
      const answer = ANSWERS[member.action];
      if (answer !== undefined && !isPlanned(member.id))
        verdicts.set(member.id, { answer, planId: id });
    }
  }
  return { plans, verdicts };
}

const forgetsSteps = ({ anew, from }: RequeueMode): boolean => anew || from !== undefined;

const ANSWERS: Readonly<Partial<Record<JobAction, RequeueAnswer>>> = {
  resume: "requeued",
  replace: "replaced",
};

function verdictOf(job: FamilyJob, decision: Decision, { from }: RequeueMode): Verdict {
  if (decision.answer === "no_such_step") return { ...decision, note: noSuchStepText(job) };
  if (decision.answer === "refused")
    return { answer: decision.objection.answer, note: objectionText(job, decision.objection) };
  if (decision.answer !== "requeued") return decision;
  const { objections } = decision;
  const note = [
    ...(from === undefined ? [] : [rewindText(job, from)]),
    ...objections.map((objection) => objectionText(job, objection)),
  ].join(" ");
  const despite = objections[0] && { despite: objections[0].answer };
  return { answer: "requeued", planId: job.id, ...despite, ...(note !== "" && { note }) };
}
