/**
 * An operator's change to some jobs, as data. The dashboard and the command line make a plan, ask
 * about it, preview it and carry it out (ADR 0023). Planning only reads.
 */

import { findParents, sortIds } from "../../admin/change/relatives-sql.js";
import { type RescheduleOptions, rescheduleJobs } from "../../admin/change/reschedule.js";
import {
  cancelJobs,
  type JobOperation,
  runJobsNow,
  runUnscheduledJobsNow,
  skipBlockingJobs,
} from "../../admin/change/sql.js";
import { type JobUpdate, updateJobs } from "../../admin/change/update-job.js";
import { deleteOperation } from "../../admin/delete/delete-sql.js";
import type { RequeueOneOptions } from "../../admin/requeue/options.js";
import { requeueCorrected, requeueJobs } from "../../admin/requeue/requeue.js";
import type { JobMap } from "../../define/job-definition.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { checkJobRefs } from "../../feature-admin/job-tenants.js";
import { debouncedJobNames } from "../../features/debounce/superseded-sql.js";
import type { AdminScope } from "../scope.js";
import { FIND_RELATIVES, type Kinship } from "./relatives-sql.js";
import { findScheduledJobs, type ScheduledJobs } from "./seen-jobs-sql.js";

export interface ChangeScope extends AdminScope {
  /** Receives the action's event. The command line has no definitions, unless it imports the app. */
  readonly appQueue: AdminQueueConfig & { readonly jobs: JobMap };
}

export type JobChange =
  | { readonly action: "run-now" | "skip" }
  /** The descendants of `root` are cancelled after it, even those that start after the preview. */
  | { readonly action: "cancel"; readonly root?: number | undefined }
  /** `replaces` is the JSON text of the payload that the operator saw. No other is replaced. */
  | { readonly action: "requeue"; readonly options: RequeueOneOptions; readonly replaces?: string }
  | { readonly action: "update"; readonly options: JobUpdate; readonly replaces?: string }
  | { readonly action: "reschedule"; readonly options: RescheduleOptions }
  | { readonly action: "delete"; readonly freeKey: boolean };

export const KINSHIPS: readonly Kinship[] = ["parents", "children"];

export interface ChangePlan {
  readonly change: JobChange;
  /** The jobs that the operator has named, or that the filter matched. */
  readonly matched: readonly number[];
  /** When they were read, in seconds since 1970. Null if they are changed whatever their state. */
  readonly seenAt: number | null;
  /** Those of `matched` that were sleeping or due later then. */
  readonly scheduled: readonly number[];
  readonly includesScheduled: boolean;
  /** Those of `scheduled` that are changed even without `includesScheduled`. */
  readonly included: readonly number[];
  /** The jobs that are meant even if they begin to sleep. */
  readonly picked: readonly number[];
  /** The relatives that each accepted offer has added. */
  readonly added: ReadonlyMap<Kinship, readonly number[]>;
}

/** Plans a change that depends on no job's state. */
export function planUnseen(change: JobChange, matched: readonly number[]): ChangePlan {
  checkJobRefs("ids", matched);
  const unread = { seenAt: null, scheduled: [], included: [], includesScheduled: true };
  return { change, matched, ...unread, picked: [], added: new Map() };
}

export const readScheduledJobs = (
  { db, tables }: AdminScope,
  ids: readonly number[],
): Promise<ScheduledJobs> => findScheduledJobs(toExecutor("preview", db), tables, ids);

/**
 * Plans a change that leaves out the jobs that are sleeping or due later. "run-now" still includes
 * a sleeping job's retry, which leaves its sleep alone. "cancel" includes the matching parents of
 * the jobs that it cancels, which would otherwise wake.
 *
 * @param picked Jobs that the operator has already decided to cancel.
 */
export async function planChange(
  scope: AdminScope,
  change: JobChange,
  matched: readonly number[],
  picked: readonly number[] = [],
): Promise<ChangePlan> {
  const unseen = planUnseen(change, matched);
  const { seenAt, scheduled, retrying } = await readScheduledJobs(scope, matched);
  const plan = { ...unseen, seenAt, scheduled, includesScheduled: false };
  if (change.action === "run-now") return { ...plan, included: retrying };
  if (change.action !== "cancel") return plan;
  const optional = without(scheduled, picked);
  const executor = toExecutor("preview", scope.db);
  const certain = without(matched, optional);
  const parents = await findParents(executor, scope.tables, certain, new Set(optional));
  return { ...plan, picked, included: sortIds([...without(scheduled, optional), ...parents]) };
}

export function without(ids: readonly number[], others: readonly number[]): readonly number[] {
  const excluded = new Set(others);
  return ids.filter((id) => !excluded.has(id));
}

/** The matching jobs that are left alone because they are sleeping or due later. */
export const getLeftOut = (plan: ChangePlan): readonly number[] =>
  plan.includesScheduled
    ? []
    : without(plan.scheduled, [plan.included, ...plan.added.values()].flat());

export function getPlannedIds(plan: ChangePlan): readonly number[] {
  const added = [...plan.added.values()].flat();
  return without(plan.matched, getLeftOut(plan).concat(added)).concat(added);
}

/** Returns the parents or children that cancelling affects, and that the plan does not include. */
export const findRelatives = (
  { db, tables }: AdminScope,
  plan: ChangePlan,
  kind: Kinship,
): Promise<readonly number[]> =>
  FIND_RELATIVES[kind](toExecutor("preview", db), tables, getPlannedIds(plan));

/** @throws {QueueError} `INVALID_OPTION` if the options of the change are invalid. */
export function toOperation(
  { appQueue }: ChangeScope,
  { change, includesScheduled }: ChangePlan,
): JobOperation<string> {
  switch (change.action) {
    case "cancel":
      return cancelJobs;
    case "run-now":
      return includesScheduled ? runJobsNow : runUnscheduledJobsNow;
    case "skip":
      return skipBlockingJobs;
    case "requeue": {
      const { payload, ...options } = change.options;
      // A blank field in the form corrects the payload to undefined.
      return "payload" in change.options
        ? requeueCorrected(appQueue, payload, { ...options, replaces: change.replaces })
        : requeueJobs(appQueue, "requeueMany", options);
    }
    case "update":
      return updateJobs(appQueue, change.options, true, change.replaces);
    case "reschedule":
      return rescheduleJobs(change.options);
    case "delete":
      return deleteOperation(undefined, change.freeKey, debouncedJobNames(appQueue.jobs));
  }
}
