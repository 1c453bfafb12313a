/** What the dashboard and the command line show before a requeue. It changes nothing. */
import { toExecutor } from "../../admin-shared/arguments.js";
import { readTenants } from "../../admin-shared/job-tenants.js";
import type { TenantLookupConfig } from "../../admin-shared/shared-work.js";
import type { StoredJob } from "../../row/read.js";
import { changeJobs } from "../change-jobs.js";
import { REQUEUE_MESSAGES } from "../report/result-messages.js";
import type { AdminScope } from "../scope.js";
import type { JobOperation } from "../sql/change-jobs.js";
import type { RequeueOptions } from "./options.js";
import { formatJobLabel } from "./report.js";
import { getFailureHookWarning } from "./requeue.js";
import type { RequeueResult } from "./sql.js";

export interface PlannedRequeue {
  readonly ids: readonly number[];
  readonly options: RequeueOptions;
  readonly operation: JobOperation<RequeueResult>;
}

export interface RequeuePreview {
  readonly answers: readonly RequeueResult[];
  readonly lines: readonly string[];
}

/** More jobs than this are not described one by one. */
const MAX_DESCRIBED_JOBS = 10;

/**
 * Names each job, and what a dry run of the operation would do to it. Returns undefined if there is
 * nothing to confirm: no follow-up has run, and the caller has no reason of its own (`mustAsk`).
 */
export async function previewRequeue(
  { admin, db, tables, appQueue }: AdminScope & { readonly appQueue: TenantLookupConfig },
  { ids, options, operation }: PlannedRequeue,
  mustAsk: boolean,
): Promise<RequeuePreview | undefined> {
  const executor = toExecutor("requeue", db);
  const warning = await getFailureHookWarning(executor, tables, ids, options);
  if (warning === undefined && !mustAsk) return undefined;
  const described = ids.length <= MAX_DESCRIBED_JOBS ? ids : [];
  const dryRun = { executor, tables, isInTransaction: false, isDryRun: true };
  const results = await changeJobs(operation, dryRun, described);
  const tenants = await readTenants(executor, appQueue, described);
  const lines: (string | undefined)[] = [];
  for (const { id, answer, note } of results) {
    const job = await admin.getJob(db, id);
    if (job) lines.push(...describeJob(job, tenants.get(id)));
    if (answer !== "requeued") lines.push(`Job ${id}: ${REQUEUE_MESSAGES[answer].text}.`);
    lines.push(note);
  }
  const answers = results.map(({ answer }) => answer);
  if ((options.fromStart || options.from) && answers.includes("requeued"))
    lines.push("Side effects such as payments or emails may happen twice.");
  return { answers, lines: [...lines, warning].filter((line) => line !== undefined) };
}

const describeJob = (job: StoredJob, tenant: string | null | undefined): readonly string[] => [
  `Job ${formatJobLabel(job)}${tenant ? `, tenant ${tenant}` : ""}: ${job.status}.`,
  ...(job.lastError === null ? [] : [`Last error: ${job.lastError}`]),
];
