/** Keeps an admin call in a tenant's request from returning other tenants' jobs (ADR 0051). */
import { type AdminQueueConfig, toExecutor } from "../admin-shared/arguments.js";
import { assertCallerOwnsJobs } from "../admin-shared/job-tenants.js";
import { runningJobIds } from "../admin-shared/running-jobs.js";
import { isObject } from "../base/options.js";
import type { PgExecutor } from "../db/executor.js";
import { requestTenant } from "../define/calling-job.js";
import type { OwnerEvidence } from "../define/job-owner.js";
import type { JournalEntry } from "../features/journal/admin.js";
import type { QueueAdmin } from "./admin.js";

const namesTenant = (target: unknown): boolean => isObject(target) && target["tenant"] != null;

/**
 * Returns the tenant that restricts a call, or undefined if none does.
 *
 * @param target The argument after `db`. If it names a tenant, it selects only that tenant's jobs.
 */
export function findCallerTenant(app: AdminQueueConfig, target: unknown): string | undefined {
  if (app.allTenants || !app.jobContext || runningJobIds.get() !== undefined) return undefined;
  if (namesTenant(target) || namesTenant(Object(target).tags)) return undefined;
  return requestTenant(app.jobContext) ?? undefined;
}

type ListedJob = Pick<JournalEntry, "id"> &
  Partial<Pick<JournalEntry, "name" | "idempotencyKey" | "orderingKey" | "tags">>;

/** The jobs in the results of the methods that search. Other methods check before they act. */
const LISTED_JOBS: {
  readonly [M in keyof QueueAdmin]?: (
    result: Awaited<ReturnType<QueueAdmin[M]>>,
  ) => readonly ListedJob[];
} = {
  findJob: (job) => (job === undefined ? [] : [job]),
  findJobs: (jobs) => jobs,
  listBlockedKeys: (keys) => keys.map(({ head, orderingKey }) => ({ ...head, orderingKey })),
  listFailures: ({ groups }) => groups.map(({ latest }) => latest),
  listJobIds: (ids) => ids.map((id) => ({ id })),
  listJobs: ({ jobs }) => jobs,
  listJournal: ({ entries }) => entries,
};

const toEvidence = (job: Partial<ListedJob> = {}): OwnerEvidence => ({
  name: job.name ?? null,
  keys: [job.idempotencyKey ?? null, job.orderingKey ?? null],
  tag: job.tags?.["tenant"] ?? null,
});

/**
 * Returns the call's result.
 *
 * @throws {QueueError} `INVALID_OPTION` if it has a job of another tenant than the caller's.
 */
export async function assertCallerOwnsResult(
  app: AdminQueueConfig,
  method: string,
  db: PgExecutor,
  call: unknown,
): Promise<unknown> {
  const result = await call;
  const jobs = LISTED_JOBS[method as keyof QueueAdmin]?.(result as never) ?? [];
  const ids = jobs.map(({ id }) => id);
  await assertCallerOwnsJobs(toExecutor(method, db), app, ids, (at) => toEvidence(jobs[at]));
  return result;
}
