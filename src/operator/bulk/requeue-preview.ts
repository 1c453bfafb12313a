/** What the dashboard and the command line show before a requeue. It changes nothing. */

import { changeJobs, type JobResult } from "../../admin/change/change-jobs.js";
import { readRelatedJobs } from "../../admin/requeue/families.js";
import { discardsSteps, resolveRequeueOptions } from "../../admin/requeue/options.js";
import { formatJobLabel, formatQuotedList } from "../../admin/requeue/report.js";
import { MAX_DESCRIBED_JOBS } from "../../admin/requeue/requeue.js";
import {
  decideRequeue,
  getFailureHookNames,
  type ResolvedRequeueOptions,
} from "../../admin/requeue/rule.js";
import type { Executor } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { readTenants } from "../../feature-admin/job-tenants.js";
import type { StoredJob } from "../../row/read.js";
import { ALL_RESULT_MESSAGES } from "../text/result-messages.js";
import { formatJobs } from "./describe-plan.js";
import { type ChangePlan, type ChangeScope, getPlannedIds, toOperation } from "./plan.js";

export interface RequeuePreview {
  /** The result of each job that `lines` names. */
  readonly answers: readonly string[];
  readonly lines: readonly string[];
}

/**
 * Names each job, and what a dry run of the plan would do to it. Returns undefined if the plan is
 * no requeue, or if there is nothing to confirm.
 *
 * @param mayAsk Whether to ask even if no follow-up has run: if the requeue discards steps or a
 * payload, or if a job's result is notable. By default, one that overrides a risk is.
 */
export async function previewRequeue(
  scope: ChangeScope,
  plan: ChangePlan,
  mayAsk: boolean,
  isNotable = ({ despite }: JobResult<string>): boolean => despite !== undefined,
): Promise<RequeuePreview | undefined> {
  if (plan.change.action !== "requeue") return undefined;
  const { db, tables } = scope;
  const { payload, keepSteps: _keepSteps, ...given } = plan.change.options;
  const options = resolveRequeueOptions("requeueMany", given);
  const [executor, ids] = [toExecutor("requeue", db), getPlannedIds(plan)];
  const warnings = await describeFollowUps(executor, tables, ids, options);
  if (warnings.length === 0 && !mayAsk) return undefined;
  const described = ids.length <= MAX_DESCRIBED_JOBS ? ids : [];
  const dryRun = { executor, tables, isInTransaction: false, isDryRun: true };
  const results = await changeJobs(toOperation(scope, plan), dryRun, described);
  const asks = discardsSteps(options) || payload !== undefined || results.some(isNotable);
  if (warnings.length === 0 && !asks) return undefined;
  const { answers, lines } = await describeResults(scope, results, options);
  return { answers, lines: lines.concat(warnings) };
}

async function describeResults(
  { admin, db, appQueue }: ChangeScope,
  results: readonly JobResult<string>[],
  options: ResolvedRequeueOptions,
): Promise<RequeuePreview> {
  const ids = results.map(({ id }) => id);
  const tenants = await readTenants(toExecutor("requeue", db), appQueue, ids);
  const lines: string[] = [];
  for (const result of results) {
    const job = await admin.getJob(db, result.id);
    lines.push(...describeJob(job, tenants.get(result.id)), ...describeResult(result));
  }
  const answers = results.map(({ answer }) => answer);
  if (discardsSteps(options) && mayRequeue(answers))
    lines.push("Side effects such as payments or emails may happen twice.");
  return { answers, lines };
}

/** There are no answers if the jobs were too many to describe. */
export const mayRequeue = (answers: readonly string[]): boolean =>
  answers.length === 0 || answers.includes("requeued");

function describeJob(job: StoredJob | undefined, tenant?: string | null): readonly string[] {
  if (job === undefined) return [];
  const label = `Job ${formatJobLabel(job)}${tenant ? `, tenant ${tenant}` : ""}: ${job.status}.`;
  return job.lastError === null ? [label] : [label, `Last error: ${job.lastError}`];
}

const describeResult = ({ id, answer, note }: JobResult<string>): readonly string[] =>
  [
    answer === "requeued" ? [] : `Job ${id}: ${ALL_RESULT_MESSAGES[answer]?.text}.`,
    note ?? [],
  ].flat();

const JOBS_PER_READ = 1_000;

/** Warns if a job to be requeued has already enqueued its `whenFailed` job, which might be a refund. */
async function describeFollowUps(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  options: ResolvedRequeueOptions,
): Promise<readonly string[]> {
  const found: (readonly string[])[] = [];
  for (let start = 0; start < ids.length; start += JOBS_PER_READ) {
    const chunk = ids.slice(start, start + JOBS_PER_READ);
    const jobsById = await readRelatedJobs(executor, tables, { ...options, ids: chunk });
    for (const job of chunk.flatMap((id) => jobsById.get(id) ?? [])) {
      const names = getFailureHookNames(jobsById, job, options);
      if (names.length > 0 && decideRequeue(jobsById, job, options).answer === "requeued")
        found.push(names);
    }
  }
  if (found.length === 0) return [];
  const names = formatQuotedList([...new Set(found.flat())]);
  return [
    `A follow-up (${names}) has run or is queued for ${formatJobs(found.length)}. If it refunds or replaces the work, do not requeue.`,
  ];
}
