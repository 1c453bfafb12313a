/** Keeps an admin call in a tenant's request from returning other tenants' jobs (ADR 0051). */

import { isObject } from "../base/options.js";
import type { PgExecutor } from "../db/executor.js";
import { requestTenant } from "../define/calling-job.js";
import type { OwnerEvidence } from "../define/job-owner.js";
import { runningJobIds } from "../engine/attempt/running-jobs.js";
import { type AdminQueueConfig, toExecutor } from "../feature-admin/arguments.js";
import { assertCallerOwnsJobs } from "../feature-admin/job-tenants.js";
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

type Filter<Result> = (result: Result, keep: (job: ListedJob) => boolean) => Result;

/** Filters the jobs in the results of the methods that search. Other methods check before they act. */
const FILTERS: { readonly [M in keyof QueueAdmin]?: Filter<Awaited<ReturnType<QueueAdmin[M]>>> } = {
  findJob: (job, keep) => (job && keep(job) ? job : undefined),
  findJobs: (jobs, keep) => jobs.filter(keep),
  listBlockedKeys: (keys, keep) =>
    keys.filter(({ head, orderingKey }) => keep({ ...head, orderingKey })),
  listFailures: (page, keep) => ({
    ...page,
    groups: page.groups.filter(({ latest }) => keep(latest)),
  }),
  listJobIds: (ids, keep) => ids.filter((id) => keep({ id })),
  listJobs: (page, keep) => ({ ...page, jobs: page.jobs.filter(keep) }),
  listJournal: (page, keep) => ({ ...page, entries: page.entries.filter(keep) }),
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
  const filter = FILTERS[method as keyof QueueAdmin] as Filter<unknown> | undefined;
  if (filter === undefined) return result;
  const jobs: ListedJob[] = [];
  // This first pass only collects the jobs.
  filter(result, (job) => jobs.push(job) > 0);
  const ids = jobs.map(({ id }) => id);
  const executor = toExecutor(method, db);
  const unproven = await assertCallerOwnsJobs(executor, app, ids, (at) => toEvidence(jobs[at]));
  // A job that was deleted after the search may be another tenant's. Only the journal lists such jobs.
  return method === "listJournal" ? result : filter(result, ({ id }) => !unproven.has(id));
}
