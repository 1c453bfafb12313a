/** Reads the tenants of jobs, and restricts a call to the tenant that it names or comes from. */
import { assertKnownOptions, invalidOption } from "../base/options.js";
import type { Executor, PgExecutor } from "../db/executor.js";
import { pgIntArray, statement, statementByShape } from "../db/statements/statement.js";
import { CALL_MARK_COLUMN } from "../db/transactions/caller-transaction.js";
import { OWNER_FIELDS_SQL, type OwnerEvidence, resolveJobOwner } from "../define/job-owner.js";
import { checkTenant } from "../define/tenant.js";
import { assertCallerOwns, checkId, toExecutor } from "./arguments.js";
import { findSharedWork, type TenantLookupConfig } from "./shared-work.js";

/** Names a job of one tenant. Another tenant's job is treated as if it did not exist. */
export interface ById {
  readonly id: number;
  /**
   * The tenant that the job must belong to. A job's tenant comes from its keys, its `tenant` tag or
   * the context that it was enqueued with. Pass null for a job without a tenant. Undefined is
   * rejected. To calls that change jobs, a job with `sharedKeys` has no tenant.
   */
  readonly tenant: string | number | null;
}

/** Reads ignore `sharedKeys`, so a shared job is shown to the tenant whose context it has. */
export const forReads = (queue: TenantLookupConfig): TenantLookupConfig => ({ ...queue, jobs: {} });

const READ_JOB_OWNERS = statement(
  "read_job_owners",
  `select id::text as id, json_build_object(${OWNER_FIELDS_SQL.jobs})::text as evidence, ${CALL_MARK_COLUMN}
  from {jobs} where id = any($ids::text::bigint[])`,
);

/** See {@link resolveJobOwner} for the values. */
type TenantsById = ReadonlyMap<number, string | null | undefined>;

/** Reads each job's tenant. */
export async function readTenants(
  executor: Executor,
  queue: TenantLookupConfig,
  ids: readonly number[],
): Promise<TenantsById> {
  const values = { ids: pgIntArray(ids) };
  const rows = await executor.run(READ_JOB_OWNERS(queue.tables, values));
  const tenants = rows.map(
    ({ id, evidence }) =>
      [Number(id), resolveJobOwner(queue, JSON.parse(String(evidence)))] as const,
  );
  return new Map(tenants);
}

/** Like {@link readTenants}, for a change. The work of a shared job is then no tenant's either. */
async function readTenantsForChange(
  ...[executor, queue, ids]: Parameters<typeof readTenants>
): ReturnType<typeof readTenants> {
  const tenants = await readTenants(executor, queue, ids);
  const sharedWork = await findSharedWork(executor, queue, [...tenants.keys()]);
  const owners = [...tenants].map(
    ([id, owner]) => [id, sharedWork.has(id) ? null : owner] as const,
  );
  return new Map(owners);
}

const READ_PRUNED_OWNERS = statementByShape<boolean>(
  (hasOutput) => `read_pruned_owners${hasOutput ? "_and_output" : ""}`,
  (hasOutput) => `
  select requested.id::text as id, json_build_array(
    (select json_build_object('recorded', tenant) from {steps} where job_id = requested.id and tenant is not null limit 1),
    ${hasOutput ? `(select json_build_object('recorded', notes::json -> 'tenant') from {output} where job_id = requested.id and pg_catalog.starts_with(notes, '{"tenant":') limit 1),` : ""}
    (select json_build_object(${OWNER_FIELDS_SQL.processedKeys}) from (select * from {processedKeys} where job_id = requested.id offset 0) as processed order by id desc limit 1),
    (select json_build_object(${OWNER_FIELDS_SQL.journal}) from {journal} where id = requested.id limit 1)
  )::text as evidence
  from unnest($ids::text::bigint[]) as requested(id)`,
  "read_pruned_owners",
);

/** A call that may read every table. `hasOutput` is whether the optional output table exists. */
interface PrunedJobLookup {
  readonly executor: Executor;
  readonly hasOutput: boolean;
}

/** Collects what the other tables say about the tenants of jobs whose rows are gone. */
export async function readPrunedJobEvidence(
  { executor, hasOutput }: PrunedJobLookup,
  { tables }: TenantLookupConfig,
  ids: readonly number[],
): Promise<ReadonlyMap<number, OwnerEvidence>> {
  const values = { ids: pgIntArray(ids) };
  const rows = await executor.run(READ_PRUNED_OWNERS(tables, hasOutput, values));
  return new Map(
    rows.map(({ id, evidence }) => [
      Number(id),
      Object.assign({}, ...JSON.parse(String(evidence))),
    ]),
  );
}

/**
 * Whether a job, or what is left of it after pruning, matches the reference's tenant.
 *
 * @throws {QueueError} as {@link assertCallerOwns} does, for a plain id.
 */
export async function belongsToTenant(
  call: PrunedJobLookup,
  queue: TenantLookupConfig,
  ref: JobRef,
): Promise<boolean> {
  if (!needsOwners(queue, [ref])) return true;
  const { id } = ref;
  const tenants = await readTenantsForChange(call.executor, queue, [id]);
  if (tenants.has(id)) return matchesOwner(queue, ref, tenants.get(id));
  const evidence = (await readPrunedJobEvidence(call, queue, [id])).get(id);
  return matchesOwner(queue, ref, resolveJobOwner(queue, evidence ?? {}));
}

/**
 * Maps job ids to tenants, omitting jobs without one. Skips the query if the app has no tenants.
 */
export async function getJobTenants(
  db: PgExecutor,
  queue: TenantLookupConfig,
  ids: readonly number[],
): Promise<ReadonlyMap<number, string>> {
  if (!queue.jobContext?.tenant || ids.length === 0) return new Map();
  const tenants = await readTenants(toExecutor("tenantsOfJobs", db), queue, ids);
  return new Map([...tenants].flatMap(([id, tenant]) => (tenant == null ? [] : [[id, tenant]])));
}

/** A validated job id. Without `tenant`, only the caller's tenant restricts it. */
export interface JobRef {
  readonly id: number;
  readonly tenant?: string | null;
}

/** @throws {QueueError} `INVALID_OPTION` unless `job` is an id or a {@link ById}. */
export function checkJobRef(option: string, job: number | ById): JobRef {
  if (typeof job !== "object" || job === null) {
    checkId(option, job);
    return { id: job };
  }
  checkId(option, job.id);
  assertKnownOptions(option, job, ["id", "tenant"]);
  // Reject undefined, or an app user whose tenant is unset would see every tenant's jobs.
  if (job.tenant === undefined)
    throw invalidOption(`${option}: tenant`, "a tenant, or null for a job without one", undefined);
  return { id: job.id, tenant: checkTenant(`${option}: tenant`, job.tenant) };
}

/** Validates a list of job references with {@link checkJobRef}. */
export function checkJobRefs(option: string, jobs: readonly (number | ById)[]): readonly JobRef[] {
  if (!Array.isArray(jobs)) throw invalidOption(option, "an array of ids", jobs);
  return Array.from(jobs, (job, index) => checkJobRef(`${option}[${index}]`, job));
}

export const needsOwners = (queue: TenantLookupConfig, refs: readonly JobRef[]): boolean =>
  queue.callerTenant !== undefined || refs.some(({ tenant }) => tenant !== undefined);

function matchesOwner(queue: TenantLookupConfig, ref: JobRef, owner?: string | null): boolean {
  if (ref.tenant !== undefined) return owner === ref.tenant;
  assertCallerOwns(queue, `Job ${ref.id}`, owner);
  return true;
}

/** A list can have millions of ids, and each comes with its context. */
const OWNERS_PER_READ = 2_000;

/**
 * Checks the jobs that a call has found.
 *
 * @param getEvidence Says what the call knows of a job whose row is gone.
 * @returns The ids of such jobs, unless that shows them to be the caller's.
 * @throws {QueueError} as {@link assertCallerOwns} does.
 */
export async function assertCallerOwnsJobs(
  executor: Executor,
  queue: TenantLookupConfig,
  ids: readonly number[],
  getEvidence: (index: number) => OwnerEvidence = () => ({}),
): Promise<ReadonlySet<number>> {
  const unproven = new Set<number>();
  if (queue.callerTenant === undefined) return unproven;
  for (let from = 0; from < ids.length; from += OWNERS_PER_READ) {
    const part = ids.slice(from, from + OWNERS_PER_READ);
    const tenants = await readTenantsForChange(executor, queue, part);
    for (const [at, id] of part.entries()) {
      const owner = tenants.has(id)
        ? tenants.get(id)
        : resolveJobOwner(queue, getEvidence(from + at));
      assertCallerOwns(queue, `Job ${id}`, owner);
      if (!tenants.has(id) && owner !== queue.callerTenant) unproven.add(id);
    }
  }
  return unproven;
}

/**
 * An id that no job has. It replaces the id of another tenant's job, so that queries report that
 * job as missing.
 */
const NO_SUCH_JOB_ID = 0;

/**
 * Returns the ids in order, with {@link NO_SUCH_JOB_ID} for jobs the tenant may not change. That
 * includes a missing job, since another tenant's enqueue may be about to commit it.
 *
 * @throws {QueueError} as {@link assertCallerOwns} does, for a plain id.
 */
export async function scopeIdsToTenant(
  executor: Executor,
  queue: TenantLookupConfig,
  refs: readonly JobRef[],
): Promise<readonly number[]> {
  const ids = refs.map(({ id }) => id);
  if (!needsOwners(queue, refs)) return ids;
  const tenants = await readTenantsForChange(executor, queue, ids);
  const isVisible = (ref: JobRef): boolean =>
    !needsOwners(queue, [ref]) ||
    (tenants.has(ref.id) && matchesOwner(queue, ref, tenants.get(ref.id)));
  return refs.map((ref) => (isVisible(ref) ? ref.id : NO_SUCH_JOB_ID));
}

/**
 * Returns those of the jobs that `tenant` may change.
 *
 * @throws {QueueError} as {@link assertCallerOwns} does, if `tenant` is undefined.
 */
export async function keepTenantsJobs(
  executor: Executor,
  queue: TenantLookupConfig,
  ids: readonly number[],
  tenant: JobRef["tenant"],
): Promise<readonly number[]> {
  if (tenant === undefined) return assertCallerOwnsJobs(executor, queue, ids).then(() => ids);
  const refs = ids.map((id) => ({ id, tenant }));
  return (await scopeIdsToTenant(executor, queue, refs)).filter((id) => id !== NO_SUCH_JOB_ID);
}

/**
 * Validates the job id or `{ id, tenant }` argument of a read, and returns the id. For another
 * tenant's job, returns an id that matches no row.
 *
 * @throws {QueueError} as {@link assertCallerOwns} does, for a plain id.
 */
export async function scopeIdToTenant(
  caller: string,
  db: PgExecutor,
  queue: TenantLookupConfig,
  job: number | ById,
): Promise<number> {
  const { id, tenant } = checkJobRef(`${caller}(): id`, job);
  const executor = toExecutor(caller, db);
  if (tenant === undefined) return (await scopeIdsToTenant(executor, queue, [{ id }]))[0] ?? id;
  const tenants = await readTenants(executor, forReads(queue), [id]);
  return tenants.get(id) === tenant ? id : NO_SUCH_JOB_ID;
}

/**
 * Call this after {@link scopeIdToTenant} to read steps or output, which outlive their job. If
 * nothing says whose they are, a tenant finds them already deleted, as they soon will be.
 */
export async function scopePrunedId(
  call: PrunedJobLookup,
  queue: TenantLookupConfig,
  job: number | ById,
  scopedId: number,
): Promise<number> {
  if (scopedId !== NO_SUCH_JOB_ID || typeof job !== "number") return scopedId;
  const evidence = (await readPrunedJobEvidence(call, queue, [job])).get(job) ?? {};
  assertCallerOwns(queue, `Job ${job}`, resolveJobOwner(queue, evidence));
  return Object.keys(evidence).length > 0 ? job : NO_SUCH_JOB_ID;
}
