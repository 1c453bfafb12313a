/** Argument types and validation shared by the admin methods. */
import {
  assertKnownOptions,
  checkInteger,
  checkString,
  invalidOption,
  isObject,
} from "../base/options.js";
import { readWriteExecutor } from "../db/connections/read-only.js";
import type { Executor, PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import { callExecutor } from "../db/transactions/caller-transaction.js";
import { assertRealIfTransaction } from "../db/transactions/real-transaction.js";
import { currentTenant } from "../define/calling-job.js";
import { allJobNames, currentJobName } from "../define/earlier-names.js";
import { type JobContext } from "../define/job-context.js";
import type { KeyInput } from "../define/job-definition.js";
import { isShared, readKeyTenant } from "../define/job-owner.js";
import type { CheckedLimits } from "../define/queue-limits.js";
import { serializeTags } from "../define/tags.js";
import { checkTenant, ensureTenantPrefix, hasTenantPrefix } from "../define/tenant.js";
import { parseRequiredKey } from "../enqueue/options.js";
import { usageError } from "../errors.js";
import { JOB_STATES, type JobState } from "../row/types.js";
import type { ActionReporter } from "./report-action.js";

/** The app's job definitions by job name, reduced to the fields that the admin API reads. */
export type AnyJobDefinitions = Readonly<
  Record<
    string,
    {
      readonly queue: string;
      readonly debounce?: unknown;
      readonly sharedKeys?: boolean;
      readonly whenFailed?: unknown;
      readonly whenCancelled?: unknown;
      readonly earlierNames?: readonly string[];
      readonly statesKeepKey?: boolean;
      readonly "~tagNames"?: string;
    }
  >
>;

/** The members of the queue object that the admin uses. */
export interface AdminQueueConfig extends ActionReporter {
  readonly tables: TableNames;
  readonly jobs: AnyJobDefinitions;
  /** The app's concurrency and rate limits. Absent in the CLI, which does not load the app. */
  readonly limits?: CheckedLimits | undefined;
  readonly jobContext?: JobContext | undefined;
  readonly allTenants?: boolean | undefined;
  /** The tenant whose request makes this call. Absent if the call may access any tenant's jobs. */
  readonly callerTenant?: string | undefined;
}

/**
 * @param owner Null for no tenant, undefined if it is unknown.
 * @throws {QueueError} `INVALID_OPTION` if a tenant's request may not access what `owner` owns. A
 * route for staff would take "missing" to mean that the job can no longer run.
 */
export function assertCallerOwns(
  { callerTenant }: Pick<AdminQueueConfig, "callerTenant">,
  what: string,
  owner: string | null | undefined,
): void {
  if (callerTenant === undefined || owner === null || owner === callerTenant) return;
  throw usageError(
    `${what} does not belong to the current tenant. Name the tenant in the call, as in { id, tenant }, findJobs(db, { tags: { tenant } }) or listUserSchedules(db, { tenant }). In a route that only your staff can reach, use createAdmin({ queue, allTenants: true }).`,
  );
}

/**
 * Wraps the `db` argument of an admin method in an executor.
 *
 * @throws {QueueError} `INVALID_OPTION` if `db` is not a Drizzle database or transaction.
 */
export function toExecutor(caller: string, db: PgExecutor): Executor {
  if (typeof (db as Partial<PgExecutor> | undefined)?.execute !== "function")
    throw invalidOption(`${caller}(): db`, "a Drizzle database or transaction", db);
  return readWriteExecutor(db);
}

/** Like {@link toExecutor}, for one call that writes. It refuses a transaction that is not real. */
export function toWriteExecutor(caller: string, db: PgExecutor): Executor {
  assertRealIfTransaction(db);
  return callExecutor(db, toExecutor(caller, db));
}

/**
 * Validates a job id. An unsafe integer may have been rounded to the id of another job.
 *
 * @throws {QueueError} `INVALID_OPTION` if `id` is not a positive safe integer.
 */
export function checkId(option: string, id: unknown): void {
  if (typeof id === "string")
    throw invalidOption(option, "a number (convert an id from a URL with Number(id))", id);
  checkInteger(option, id, 1, Number.MAX_SAFE_INTEGER);
}

/** Scopes an idempotency key or ordering key to a tenant. */
export interface OfTenant {
  /**
   * The tenant that the key belongs to, or null if it belongs to none.
   *
   * If the app uses tenants, keys are stored with a tenant prefix, so this option is required. You
   * may omit it if the key already has the prefix, or if you name a job defined with `sharedKeys`.
   * Such a job belongs to no tenant, so a call with a tenant can read it, but not change it. For an
   * ordering key that all tenants share, pass null. Undefined is rejected.
   * @default none
   */
  readonly tenant?: string | number | null;
}

/** The queue settings that decide whether idempotency and ordering keys get a tenant prefix. */
export type TenantKeyConfig = Pick<
  AdminQueueConfig,
  "jobs" | "jobContext" | "allTenants" | "callerTenant"
>;

/**
 * Validates a filter's tags and serializes them as JSON.
 *
 * @throws {QueueError} `INVALID_OPTION` if {@link serializeTags} rejects the tags, or if the call
 * runs in a tenant's context and the `tenant` tag is missing.
 */
export function serializeTagFilter(
  caller: string,
  { jobs, jobContext, allTenants }: TenantKeyConfig,
  { name, tags }: { readonly name?: string | undefined; readonly tags?: unknown },
): string {
  const tagsJson = serializeTags(`${caller}: tags`, tags);
  if (Object.hasOwn(tags as object, "tenant") || isShared(jobs, name)) return tagsJson;
  if (allTenants || jobContext === undefined || currentTenant(jobContext) === null) return tagsJson;
  throw usageError(
    `${caller}: called in a tenant's context, but these tags would match jobs of all tenants. Add the "tenant" tag.`,
  );
}

/**
 * Converts a key to its stored form, which includes the tenant if keys are scoped by tenant.
 *
 * @throws {QueueError} `INVALID_OPTION` if a required tenant is omitted, because the lookup would
 * silently match nothing, or if the key alone names another tenant than the caller's.
 */
export function toStoredKey(
  caller: string,
  { jobs, jobContext, callerTenant }: TenantKeyConfig,
  { name, tenant: tenantOption }: OfTenant & { readonly name?: string | undefined },
  key: string,
): string {
  const tenant = checkTenant(`${caller}: tenant`, tenantOption);
  assertCallerOwns({ callerTenant }, `${caller}: the key`, readKeyTenant(key));
  if (isShared(jobs, name)) return key;
  if (tenant !== null) return ensureTenantPrefix(`${caller}: the key`, tenant, key);
  if (tenantOption === null || !jobContext?.tenant || hasTenantPrefix(key)) return key;
  throw usageError(
    `${caller}: keys are scoped by tenant. Pass the tenant, or tenant: null for a key that is shared or has no tenant.`,
  );
}

/** Identifies a job by its name and idempotency key. */
export interface ByIdempotencyKey extends OfTenant {
  /** The job's name. Jobs stored under its former names (`earlierNames`) match too. */
  readonly name: string;
  readonly idempotencyKey: KeyInput;
}

/** Selects the jobs that have an ordering key, regardless of job name. */
export interface ByOrderingKey extends OfTenant {
  /** The jobs' queue, which is "default" unless their definition sets one. */
  readonly queue: string;
  readonly orderingKey: KeyInput;
  /**
   * Only jobs in this state. Selecting a finished state scans all jobs in that state.
   * @default depends on the method
   */
  readonly status?: JobState | undefined;
}

/**
 * A job state to match. The extra value "blocking" matches a failed job that prevents later jobs
 * with the same ordering key from running.
 */
export type StateFilter = JobState | "blocking";

/** Selects jobs by an idempotency key or an ordering key. */
export interface KeyLookupRequest {
  readonly kind: "idempotency" | "ordering";
  readonly key: string;
  /**
   * The job names to search for an idempotency key, or the queues to search for an ordering key.
   */
  readonly scope: readonly string[];
  readonly states: readonly StateFilter[];
}

export const isKeySelector = (selector: unknown): selector is ByIdempotencyKey | ByOrderingKey =>
  isObject(selector) && ("idempotencyKey" in selector || "orderingKey" in selector);

/**
 * Computes an idempotency key's stored form, and the job names under which it may be stored. A
 * job's current and former names select the same keys.
 *
 * @throws {QueueError} `INVALID_OPTION` when name or key is missing, or an option is unknown.
 */
export function parseIdempotencyKeySelector(
  caller: string,
  selector: ByIdempotencyKey,
  config: TenantKeyConfig,
  { isRead = false, maxKeyBytes }: { isRead?: boolean; maxKeyBytes?: number } = {},
): KeyLookupRequest {
  assertKnownOptions(caller, selector, ["name", "idempotencyKey", "tenant"]);
  checkString(`${caller}: name`, selector.name);
  const rawKey = parseRequiredKey(
    `${caller}: idempotencyKey`,
    selector.idempotencyKey,
    maxKeyBytes,
  );
  // A shared job belongs to no tenant, so a tenant's change is scoped even then, and finds nothing.
  const { tenant } = selector;
  const key = toStoredKey(caller, config, isRead || tenant == null ? selector : { tenant }, rawKey);
  const scope = allJobNames(config.jobs, currentJobName(config.jobs, selector.name));
  return { kind: "idempotency", key, scope, states: JOB_STATES };
}

/**
 * An app that cancels a job by its key may well enqueue that key again. Only the definition can say
 * whether that is new work or a redelivery (ADR 0054). A job that is not defined has no enqueues.
 *
 * @throws {QueueError} `INVALID_OPTION` if the job is defined without `keepKey`.
 */
export function assertCancellableByKey(jobs: AnyJobDefinitions, storedName: string): void {
  const name = currentJobName(jobs, storedName);
  if (jobs[name]?.statesKeepKey === false)
    throw usageError(
      `cancel(): to cancel "${name}" by its key, add keepKey to its definition. With keepKey: "while open", the key can be enqueued again once the job is cancelled, failed or done, as a reminder needs. ` +
        `With keepKey: "always", such an enqueue is dropped as a duplicate, as a payment or a webhook needs.`,
    );
}

/**
 * @param defaultStates The states to match if `status` is omitted.
 * @throws {QueueError} `INVALID_OPTION` if the queue or key is missing, or an option is unknown.
 */
export function parseOrderingKeySelector(
  caller: string,
  selector: ByOrderingKey,
  config: TenantKeyConfig,
  defaultStates: readonly StateFilter[],
): KeyLookupRequest {
  assertKnownOptions(caller, selector, ["queue", "orderingKey", "tenant", "status"]);
  const { queue, orderingKey, status } = selector;
  checkString(`${caller}: queue`, queue);
  if (status !== undefined && !JOB_STATES.includes(status))
    throw invalidOption(`${caller}: status`, `one of ${JOB_STATES.join(", ")}`, status);
  const rawKey = parseRequiredKey(`${caller}: orderingKey`, orderingKey);
  const key = toStoredKey(caller, config, selector, rawKey);
  const states = status === undefined ? defaultStates : [status];
  return { kind: "ordering", key, scope: [queue], states };
}

/** The default `status` filter of each admin method that selects jobs by ordering key or tags. */
export const DEFAULT_STATES = {
  findJobs: ["queued", "running", "failed"],
  cancel: ["queued", "running", "blocking"],
  requeue: ["failed"],
  skip: ["blocking"],
  runNow: ["queued"],
  reschedule: ["queued"],
  updateJob: ["queued"],
} as const satisfies Record<string, readonly StateFilter[]>;
