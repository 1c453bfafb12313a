/** Builds job families for the requeue rule, and puts its decisions into words. */
import type { RequeueOptions } from "drizzle-queue/admin";
import type { JobForRequeue, StepForRequeue } from "../../../src/admin/requeue/families.js";
import { resolveRequeueOptions } from "../../../src/admin/requeue/options.js";
import {
  decideRequeue,
  getFailureHookNames,
  type RequeueRisk,
} from "../../../src/admin/requeue/rule.js";

/** By default, a step has succeeded. */
export interface Step extends Partial<StepForRequeue> {
  readonly childNames?: readonly string[];
  readonly doneWithKey?: readonly number[];
  readonly areAllDeleted?: boolean;
  /** Only its children refer to it: a requeue does not read most steps that have succeeded. */
  readonly isUnread?: boolean;
}

/** By default, a job has failed. */
export interface Job extends Partial<Omit<JobForRequeue, "steps">> {
  readonly steps?: Readonly<Record<string, Step>>;
  /** The step in its `parent_id`. */
  readonly wakes?: string;
  /** Whether the same call has already started it over. */
  readonly isRestarted?: boolean;
}

/** Jobs by name, of which `job` is requeued. No two jobs or steps have the same name. */
export type Family = Readonly<Record<string, Job>>;

const JOB = {
  status: "failed",
  version: "1",
  isLeased: false,
  isReplaced: false,
  hasFreedKey: false,
  hasCancelFollowUp: false,
  whenFailed: null,
  missedDeadline: null,
  hasIdempotencyKey: false,
  hasOrderingKey: false,
  blocksOrderingKey: false,
  error: null,
} as const;

const STEP = {
  kind: "step",
  isPending: false,
  hasFailed: false,
  hasLostRace: false,
  endedAtUs: 5,
  isOverdue: false,
  isLastFailure: false,
  isMovedPast: false,
  hasLaterSuccess: false,
  isRewound: false,
} as const;

function buildJobs(family: Family, idOf: (name: string) => number): JobForRequeue[] {
  const toStep = ([name, step]: [string, Step]): StepForRequeue => {
    const { childNames, doneWithKey = [], areAllDeleted = false } = step;
    const ids = childNames?.map(idOf);
    const lists = { doneWithKey, lostIds: [], strictIds: [], blockingIds: [] };
    const children = ids ? { name, ids, ...lists, areAllDeleted } : null;
    return { ...STEP, id: idOf(name), name, children, ...step };
  };
  const getLinks = (child: string) =>
    Object.entries(family).flatMap(([parent, { steps = {} }]) =>
      Object.entries(steps)
        .filter(([, step]) => step.childNames?.includes(child))
        .map(([name]) => ({ jobId: idOf(parent), stepId: idOf(name) })),
    );
  return Object.entries(family).map(([name, { steps = {}, parents = [], wakes, ...job }]) => ({
    ...JOB,
    ...job,
    id: idOf(name),
    name,
    parents: [...parents, ...getLinks(name)],
    parentStepId: wakes === undefined ? null : idOf(wakes),
    steps: Object.entries(steps)
      .filter(([, step]) => !step.isUnread)
      .map(toStep),
  }));
}

function describeRisk(risk: RequeueRisk): string {
  if (risk.answer === "handled")
    return `handled: ${risk.parent?.name ?? "parent"} ${risk.parentOutcome}`;
  if (risk.answer === "keys_taken")
    return `keys_taken: ${risk.steps.map(({ name }) => name).join()}`;
  if (risk.answer === "unknown") return `unknown: ${risk.step.name}`;
  const cause = risk.isExpired ? "its deadline" : (risk.step ?? "a follow-up");
  return `${risk.answer}: ${risk.job.name} after ${cause}`;
}

/** Decides on `job` as `requeueMany` does. `plan` lists the changes, or says why there are none. */
export function decide(family: Family, rawOptions?: RequeueOptions) {
  const names = Object.entries(family).flatMap(([name, { steps = {} }]) => [
    name,
    ...Object.keys(steps),
  ]);
  const idOf = (name: string) => names.indexOf(name);
  const jobs = new Map(buildJobs(family, idOf).map((job) => [job.id, job]));
  const root = jobs.get(idOf("job"));
  if (root === undefined) throw new Error('The family has no "job".');
  const options = resolveRequeueOptions("requeueMany", rawOptions);
  const restarted = new Set(names.filter((name) => family[name]?.isRestarted).map(idOf));
  const decision = decideRequeue(jobs, root, options, restarted);
  if (decision.answer === "rejected") return { plan: describeRisk(decision.objection) };
  if (decision.answer !== "requeued") return { plan: decision.answer };
  const { changeSet, objections } = decision;
  const changes = [
    ...changeSet.jobs.map(({ id, action }) => [id, action] as const),
    ...changeSet.steps,
  ];
  return {
    plan: changes
      .toSorted(([one], [other]) => one - other)
      .map(([id, action]) => `${action} ${names[id]}`)
      .join(", "),
    despite: objections.map(describeRisk),
    wakes: changeSet.jobs.flatMap(({ parentStepId: id }) => (id === null ? [] : [names[id]])),
    ancestors: changeSet.ancestorIds.map((id) => names[id]),
    followUps: getFailureHookNames(jobs, root, options),
  };
}
