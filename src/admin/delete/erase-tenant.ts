/**
 * Implements `eraseTenant` (ADR 0051).
 *
 * Invariant: an erasure is reported as complete only after a pass over all tables has found nothing.
 * A job that finishes during a pass can write rows behind the cursor.
 */

import type { ActionDetails } from "../../base/action-event.js";
import { assertKnownOptions, checkBoolean, invalidOption } from "../../base/options.js";
import { tryOrUndefined } from "../../base/safe-read.js";
import { isTransaction, type PgExecutor, type Row } from "../../db/executor.js";
import { findHiddenRows } from "../../db/grants/row-security.js";
import {
  pgIntArray,
  pgTextArray,
  readIntegers,
  readJson,
  type Values,
} from "../../db/statements/statement.js";
import type { JobOwner } from "../../define/job-definition.js";
import { type OwnerEvidence, resolveJobOwner } from "../../define/job-owner.js";
import { addTenantPrefix, checkTenant } from "../../define/tenant.js";
import { runningJobIds } from "../../engine/attempt/running-jobs.js";
import { QueueError, usageError } from "../../errors.js";
import { type AdminQueueConfig, toWriteExecutor } from "../../feature-admin/arguments.js";
import { readPrunedJobEvidence, readTenants } from "../../feature-admin/job-tenants.js";
import { type ActionChanges, reportAction } from "../../feature-admin/report-action.js";
import { findSharedWork } from "../../feature-admin/shared-work.js";
import {
  ERASE_TENANT_JOBS,
  ERASE_TENANT_ROWS,
  FIND_RUNNING_JOBS,
  FIND_TENANT_ROWS,
  LIMIT_KEY_SCAN,
  MEASURE_TENANT_BATCH,
  TENANT_SCANS,
  type TenantScan,
  type TenantTable,
} from "./erase-sql.js";
import { type DeleteContext, prepareDelete } from "./sql.js";

/** The options of `eraseTenant`. */
export interface EraseOptions {
  /** Only counts the rows that would be erased. Takes no row locks. @default false */
  readonly dryRun?: boolean | undefined;
}

/** The result of `eraseTenant`. */
export interface EraseReport {
  /** The number of rows that were erased, or would be in a dry run, by table. */
  readonly rows: Readonly<Record<TenantTable, number>>;
  /** The ids of the tenant's running jobs, which keep their steps and output. */
  readonly running: readonly number[];
  /**
   * The ids of untagged jobs whose context mentions the tenant, but cannot be parsed by the queue's
   * context schema. They are kept. Tag or delete those that belong to the tenant.
   */
  readonly ambiguous: readonly number[];
  /**
   * Whether no remaining row can be traced to the tenant. False if jobs are running, ambiguous,
   * locked, still arriving or needed by a shared job, or if a dry run found any rows.
   */
  readonly isComplete: boolean;
}

/** Is called after each full page of a scan, with its name and the rows that it has read. */
export type EraseProgress = (scan: string, scannedRows: number) => void;

type EraseConfig = AdminQueueConfig & { readonly onProgress?: EraseProgress | undefined };

/** The state of one pass. `rows` accumulates over all passes. */
interface Erasure extends DeleteContext {
  readonly queue: EraseConfig;
  readonly tenant: string;
  readonly dryRun: boolean;
  readonly changes: ActionChanges;
  /** The queues in which the limit key that equals the tenant is known to be the tenant's. */
  readonly limitQueues: readonly string[];
  readonly rows: Record<TenantTable, number>;
  /** The job ids that a dry run has counted, since several scans can find the same job. */
  readonly counted: Set<string>;
  readonly ambiguous: Set<number>;
  /** The tenant's jobs that are kept because a shared job still needs them. */
  readonly sharedWork: Set<number>;
}

/** A row that a scan has found. Only a job has more than an id. */
interface Candidate extends OwnerEvidence {
  readonly id: string;
  readonly queue?: string;
}

/** Rows to erase. Untraced ones belong to pruned jobs of an unknown tenant. */
interface Batch {
  readonly ids: readonly string[];
  readonly isUntraced?: boolean;
}

type Search = DeleteContext & Pick<Erasure, "queue" | "tenant" | "limitQueues" | "changes">;

/** One pass erases, one catches what was written meanwhile, and one verifies. */
const MAX_PASSES = 3;
/** Small, because other tenants' claims need the rows of limits that a batch has locked. */
const LIMITS_PER_BATCH = 100;

const NO_ROWS: EraseReport["rows"] = {
  jobs: 0,
  steps: 0,
  output: 0,
  journal: 0,
  processedKeys: 0,
  messages: 0,
  userSchedules: 0,
  limits: 0,
  controls: 0,
};

export async function eraseTenant(
  queue: EraseConfig,
  db: PgExecutor,
  tenantId: string | number,
  options: EraseOptions = {},
): Promise<EraseReport> {
  const executor = toWriteExecutor("eraseTenant", db);
  const tenant = checkTenant("eraseTenant(): tenant", tenantId);
  if (tenant === null)
    throw invalidOption("eraseTenant(): tenant", "a string or a number", tenantId);
  assertKnownOptions("eraseTenant()", options, ["dryRun"]);
  const { dryRun = false } = options;
  checkBoolean("eraseTenant(): dryRun", dryRun);
  const describe = (): ActionDetails => ({ action: "eraseTenant", tenant });
  return reportAction(dryRun ? {} : queue, db, describe, async (changes) => {
    const call = await prepareDelete(executor, queue.tables, isTransaction(db) && !dryRun);
    const hidden = await findHiddenRows(executor, queue.tables);
    if (hidden) throw new QueueError("TABLES_HIDDEN", `${hidden.summary} ${hidden.remedy}`);
    const search: Search = { ...call, queue, tenant, changes, limitQueues: [] };
    if (!dryRun) await assertCallerIsNotErased(search);
    const withLimits: Search = { ...search, limitQueues: await findLimitQueues(search) };
    if (!dryRun) await assertMayEraseLimits(withLimits);
    return runPasses(withLimits, dryRun);
  });
}

async function runPasses(search: Search, dryRun: boolean): Promise<EraseReport> {
  const rows = { ...NO_ROWS };
  for (let pass = 1; ; pass += 1) {
    const ambiguous = new Set<number>();
    const sharedWork = new Set<number>();
    const erasure: Erasure = { ...search, dryRun, rows, ambiguous, sharedWork, counted: new Set() };
    const { found, running } = await runPass(erasure);
    const isComplete = found + ambiguous.size + sharedWork.size === 0;
    if (dryRun || found === running.length || pass === MAX_PASSES)
      return { rows, running, ambiguous: [...ambiguous], isComplete };
  }
}

/** Such a job would be reported as running for as long as it repeats the call. */
async function assertCallerIsNotErased({ executor, tables, queue, tenant }: Search): Promise<void> {
  const ids = runningJobIds.get();
  if (!ids?.length) return;
  const [row] = await executor.run(FIND_RUNNING_JOBS(tables, { ids: pgIntArray(ids) }));
  const tenants = await readTenants(executor, queue, readIntegers(row?.["ids"]));
  if (![...tenants.values()].includes(tenant)) return;
  throw usageError(
    `eraseTenant(): the running job belongs to tenant ${JSON.stringify(tenant)}, and cannot erase itself. ` +
      `Call it from a job with sharedKeys: true and no "tenant" tag. See docs/guide/tenants.md#erase-a-tenant-from-a-job in drizzle-queue.`,
  );
}

/**
 * Limit keys have no tenant prefix, so tenant 7 and user 7 look alike. The key is the tenant's in a
 * queue in which no other job has it, and a job of the tenant has it or all definitions use the
 * tenant as the key.
 */
async function findLimitQueues(search: Search): Promise<readonly string[]> {
  const isTenants = new Map<string, boolean>();
  const note = (queue: string, isOwned: boolean): unknown =>
    isTenants.set(queue, isOwned && isTenants.get(queue) !== false);
  for await (const jobs of scanPages(search, LIMIT_KEY_SCAN))
    for (const job of jobs)
      note(String(job.queue), resolveJobOwner(search.queue, job) === search.tenant);
  const keyed = Object.values(search.queue.jobs).filter(hasLimitKey);
  const byDefinition = keyed.filter(({ queue }) =>
    keyed.every((job) => job.queue !== queue || isKeyedByTenant(job)),
  );
  for (const { queue } of byDefinition) note(queue, true);
  return [...isTenants].flatMap(([queue, isOwned]) => (isOwned ? [queue] : []));
}

/**
 * Limits are erased after the jobs that show whose they are, so a later call could not make up for
 * a missing grant. Erasing no rows makes the server check it beforehand.
 */
async function assertMayEraseLimits(search: Search): Promise<void> {
  if (search.limitQueues.length === 0) return;
  const values = { ...tenantValues(search), ids: pgTextArray([]) };
  for (const scan of TENANT_SCANS.filter(({ key }) => key === "queue"))
    for await (const _ of scanPages(search, scan))
      await search.executor.run(ERASE_TENANT_ROWS(search.tables, scan, values));
}

interface KeyedJob {
  readonly queue: string;
  readonly limitKey: (payload: unknown, owner: JobOwner) => unknown;
}

const hasLimitKey = <J extends object>(job: J): job is J & KeyedJob =>
  "limitKey" in job && typeof job.limitKey === "function";

/** Whether `limitKey` returns the tenant, and never reads the payload, which would throw here. */
function isKeyedByTenant({ limitKey }: KeyedJob): boolean {
  const { proxy: payload, revoke } = Proxy.revocable({}, {});
  revoke();
  const tenant = "any tenant";
  const keys = tryOrUndefined(() => [tenant, null].map((id) => limitKey(payload, { tenant: id })));
  return keys?.[0] === tenant;
}

async function runPass(erasure: Erasure): Promise<{ found: number; running: readonly number[] }> {
  const running = new Set<number>();
  let found = 0;
  for (const scan of TENANT_SCANS) {
    if (scan.table === "output" && !erasure.hasOutput) continue;
    for await (const { ids, isUntraced } of findBatches(erasure, scan)) {
      // Other tenants keep producing untraced rows, so those must not prevent completion.
      if (!isUntraced || erasure.dryRun) found += ids.length;
      if (scan.jobId === undefined) await eraseRows(erasure, scan, ids);
      else for (const id of await eraseJobs(erasure, scan, ids)) running.add(id);
    }
  }
  return { found, running: [...running] };
}

const tenantValues = ({ tenant, queue, limitQueues }: Search): Values => ({
  tenant,
  prefix: addTenantPrefix(tenant, ""),
  queues: pgTextArray(limitQueues),
  reads_context: queue.jobContext?.tenant !== false,
});

async function* scanPages(search: Search, scan: TenantScan): AsyncGenerator<readonly Candidate[]> {
  const { executor, tables } = search;
  let after: string | null = null;
  let scannedRows = 0;
  do {
    const values: Values = { ...tenantValues(search), after };
    const [page] = await executor.run(FIND_TENANT_ROWS(tables, scan, values));
    const candidates = readJson<readonly Candidate[]>(page?.["candidates"]);
    if (candidates !== null) yield candidates;
    after = page?.["next"] as string | null;
    scannedRows += Number(page?.["scanned"]);
    if (after !== null) search.queue.onProgress?.(scan.name, scannedRows);
  } while (after !== null);
}

async function* findBatches(erasure: Erasure, scan: TenantScan): AsyncGenerator<Batch> {
  for await (const candidates of scanPages(erasure, scan)) {
    const rows = scan.table === "jobs" ? filterTenantJobs(erasure, candidates) : candidates;
    const { executor, queue, sharedWork, counted } = erasure;
    const ids = [...new Set(rows.map(({ id }) => id))];
    if (scan.table === "jobs")
      for (const id of await findSharedWork(executor, queue, ids.map(Number))) sharedWork.add(id);
    const isSkipped = (id: string): boolean => sharedWork.has(Number(id)) || counted.has(id);
    const found = scan.jobId === undefined ? ids : ids.filter((id) => !isSkipped(id));
    const groups = scan.isOrphanScan ? await groupOrphans(erasure, found) : [{ ids: found }];
    for (const group of groups) yield* splitBatch(erasure, scan, group);
  }
}

async function* splitBatch(search: Search, scan: TenantScan, batch: Batch): AsyncGenerator<Batch> {
  const rest = [...batch.ids];
  while (rest.length > 0)
    yield { ...batch, ids: rest.splice(0, await measureBatch(search, scan, rest)) };
}

/** Returns how many of the ids, from the first, one statement may erase. */
async function measureBatch(
  { executor, tables, hasOutput }: Search,
  { table, key, jobId }: TenantScan,
  ids: readonly string[],
): Promise<number> {
  if (key === "queue") return LIMITS_PER_BATCH;
  const measured: TenantTable[] = jobId ? ["jobs", "processedKeys", "steps"] : [table];
  if (jobId && hasOutput) measured.push("output");
  const values = { ids: pgTextArray(ids) };
  const [row] = await executor.run(MEASURE_TENANT_BATCH(tables, measured, values));
  return Number(row?.["size"] ?? ids.length);
}

/** Returns the tenant's jobs, and records the ambiguous ones. */
function filterTenantJobs(
  { queue, tenant, ambiguous }: Erasure,
  jobs: readonly Candidate[],
): readonly Candidate[] {
  return jobs.filter((job) => {
    const owner = resolveJobOwner(queue, job);
    // The CLI has no context schema, and a stored context may not match the app's.
    if (owner === undefined && containsValue(job.context, tenant)) ambiguous.add(Number(job.id));
    return owner === tenant;
  });
}

/**
 * Selects the pruned jobs whose steps and output must go. With `done: 0`, nothing may say whose they
 * are. They could then be the tenant's, and workers are about to prune them anyway.
 */
async function groupOrphans(erasure: Erasure, ids: readonly string[]): Promise<readonly Batch[]> {
  const own: string[] = [];
  const untraced: string[] = [];
  const jobs = await readPrunedJobEvidence(erasure, erasure.queue, ids.map(Number));
  for (const [id, evidence] of jobs) {
    const owner = resolveJobOwner(erasure.queue, evidence);
    if (owner === erasure.tenant) own.push(String(id));
    else if (owner === null && evidence.recorded === undefined) untraced.push(String(id));
  }
  return [{ ids: own }, { ids: untraced, isUntraced: true }];
}

const containsValue = (json: unknown, value: string): boolean =>
  typeof json === "object"
    ? Object.values(json ?? {}).some((each) => containsValue(each, value))
    : json === value || JSON.stringify(json) === value;

async function eraseRows(
  erasure: Erasure,
  scan: TenantScan,
  ids: readonly string[],
): Promise<void> {
  const { executor, tables, dryRun, rows } = erasure;
  const values = { ...tenantValues(erasure), ids: pgTextArray(ids) };
  const erased = dryRun ? ids : await executor.run(ERASE_TENANT_ROWS(tables, scan, values));
  rows[scan.table] += erased.length;
  erasure.changes.hasOthers ||= erased.length > 0;
}

/** Returns the ids of the jobs that were skipped because they are running. */
async function eraseJobs(
  erasure: Erasure,
  scan: TenantScan,
  ids: readonly string[],
): Promise<readonly number[]> {
  const { executor, tables, dryRun, counted } = erasure;
  if (dryRun) for (const id of ids) counted.add(id);
  const values = {
    ...tenantValues(erasure),
    ids: pgTextArray(ids),
    owns_jobs: scan.table === "jobs",
  };
  const [row] = await executor.run(ERASE_TENANT_JOBS(tables, erasure, values));
  recordErased(erasure, row);
  return readIntegers(row?.["running"]);
}

function recordErased({ rows, changes }: Erasure, row: Row | undefined): void {
  const counts = readJson<Record<string, number>>(row?.["counts"]) ?? {};
  for (const [table, count] of Object.entries(counts)) rows[table as TenantTable] += count;
  changes.hasOthers ||= Object.values(counts).some((count) => count > 0);
  for (const id of readIntegers(row?.["erased"])) changes.jobIds.add(id);
}
