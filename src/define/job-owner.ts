/**
 * Decides which tenant a stored job belongs to. There is no tenant column, so the admin API,
 * `watch`, `waitForJob`, erasure and the dashboard all read what they can and ask here.
 */
import { currentJobName } from "./earlier-names.js";
import { resolveTenant, type Tenancy } from "./tenant.js";

/** What is stored about a job, or is left of a pruned one. */
export interface OwnerEvidence {
  readonly name?: string | null;
  /** The idempotency key and the ordering key. */
  readonly keys?: readonly (string | null)[];
  /** The `tenant` tag. Undefined if the job's tags are gone. */
  readonly tag?: string | null;
  /** The tenant that a worker stored with the job's output or steps. Null if it stored "none". */
  readonly recorded?: string | null | undefined;
  readonly context?: unknown;
}

/** What an app knows about its jobs. The CLI has neither definitions nor a context schema. */
export interface OwnerConfig {
  readonly jobs: Readonly<
    Record<string, { readonly sharedKeys?: boolean; readonly earlierNames?: readonly string[] }>
  >;
  readonly jobContext?: Tenancy | undefined;
}

const fieldsSql = (keys: string): string =>
  `'name', name, 'keys', array[${keys}, ordering_key], 'tag', tags ->> 'tenant'`;

/** SQL for the `json_build_object` arguments of an {@link OwnerEvidence}, by source table. */
export const OWNER_FIELDS_SQL = {
  processedKeys: "'name', name, 'keys', array[idempotency_key]",
  journal: fieldsSql("idempotency_key"),
  jobs: `${fieldsSql("idempotency_key, freed_key")}, 'context', context`,
  /** An app's role may have no grant on `freed_key`. */
  watchedJobs: `${fieldsSql("idempotency_key")}, 'context', context`,
} as const;

/**
 * Returns the job's tenant, null if it has none, or undefined if its context cannot be read.
 *
 * The tag and keys come first, since they outlive the job's row and need no definitions. The queue
 * gives neither to a job with `sharedKeys`, whose context names only the first tenant to enqueue it.
 * The tag outranks the keys, because an app without a context may use any key.
 */
export function resolveJobOwner(
  { jobs, jobContext }: OwnerConfig,
  { name, keys = [], tag, recorded, context }: OwnerEvidence,
): string | null | undefined {
  const stated = tag ?? recorded ?? keys.map(readKeyTenant).find((tenant) => tenant !== null);
  if (stated != null) return stated;
  if (context == null || isShared(jobs, name)) return null;
  try {
    return jobContext && resolveTenant(jobContext, context).tenant;
  } catch {
    return undefined;
  }
}

export const isShared = (jobs: OwnerConfig["jobs"], name: OwnerEvidence["name"]): boolean =>
  name != null && jobs[currentJobName(jobs, name)]?.sharedKeys === true;

/** Matches a tenant prefix, and captures its JSON string. */
const PREFIX_PATTERN = /^tenant:("(?:[^"\\]|\\.)*"):/;

export function readKeyTenant(key: string | null): string | null {
  try {
    return JSON.parse(PREFIX_PATTERN.exec(key ?? "")?.[1] ?? "null");
  } catch {
    // An app without tenants may use any key.
    return null;
  }
}
