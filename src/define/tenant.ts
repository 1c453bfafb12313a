/** Resolves a job's tenant, and scopes its keys to that tenant with a prefix (ADR 0051). */
import { assertNotPromise, checkString, optionError } from "../base/options.js";
import { QueueError } from "../errors.js";
import type { JobOwner } from "./job-definition.js";
import { parseStoredValue } from "./parse-payload.js";
import type { Schema } from "./schema.js";

/** The context options needed to determine a tenant. */
export interface Tenancy<C = unknown> {
  readonly schema: Schema<unknown, C>;
  readonly tenant: ((context: never) => unknown) | false;
}

export const NO_TENANT: JobOwner = Object.freeze({ tenant: null });

/** Validates a tenant id. Numbers are converted to strings, so 7 and "7" are the same tenant. */
export function checkTenant(label: string, value: unknown): string | null {
  if (value == null) return null;
  const tenant = typeof value === "number" && Number.isFinite(value) ? String(value) : value;
  checkString(label, tenant);
  return tenant as string;
}

/**
 * Determines the tenant of a context.
 *
 * @param context An input of the context schema, or null or undefined for no context.
 * @throws {QueueError} `INVALID_PAYLOAD` when a non-null context fails validation, `INVALID_OPTION`
 * when its tenant is invalid.
 */
export function resolveTenant(tenancy: Tenancy | undefined, context: unknown): JobOwner {
  if (!tenancy?.tenant) return NO_TENANT;
  const parsed = parseStoredValue(tenancy.schema, context ?? null);
  if (!parsed.ok && context != null) {
    const message = "The context does not match its schema, so its tenant is unknown.";
    throw new QueueError("INVALID_PAYLOAD", message, { issues: parsed.issues });
  }
  if (!parsed.ok || parsed.output == null) return NO_TENANT;
  const tenant = tenancy.tenant(parsed.output as never);
  assertNotPromise("context.tenant", tenant);
  return { tenant: checkTenant("context.tenant", tenant) };
}

/** Like {@link resolveTenant}, for a context serialized as JSON. */
export const tenantFromJson = (tenancy: Tenancy | undefined, context: string | null): JobOwner =>
  tenancy?.tenant ? resolveTenant(tenancy, JSON.parse(context ?? "null")) : NO_TENANT;

/** The start of every tenant-scoped key. */
export const TENANT_PREFIX = 'tenant:"';

export const hasTenantPrefix = (key: string): boolean => key.startsWith(TENANT_PREFIX);

/** The tenant is JSON-quoted, so the boundary between tenant and key is unambiguous. */
export const addTenantPrefix = (tenant: string, key: string): string =>
  `tenant:${JSON.stringify(tenant)}:${key}`;

/** Reverses {@link addTenantPrefix} for display. Control characters in the tenant stay escaped. */
export function splitTenantPrefix(stored: string): [key: string, tenant: string | undefined] {
  const [prefix = "", tenant] = /^tenant:"((?:\\.|[^"\\])*)":/.exec(stored) ?? [];
  return [stored.slice(prefix.length), tenant?.replaceAll(/\\(["\\])/g, "$1")];
}

/**
 * Adds the tenant prefix unless the key already has it, so that handlers and operators can pass
 * back a stored key as it was shown to them.
 *
 * @throws {QueueError} `INVALID_OPTION` when the key has another tenant's prefix.
 */
export function ensureTenantPrefix(label: string, tenant: string, key: string): string {
  if (!hasTenantPrefix(key)) return addTenantPrefix(tenant, key);
  if (key.startsWith(addTenantPrefix(tenant, ""))) return key;
  throw optionError(label, "a key without another tenant's prefix");
}

/** The maximum size of a stored key in UTF-8 bytes. Keys must fit into an index entry. */
export const MAX_KEY_BYTES = 512;

/** The tenant that prefixes a job's idempotency and ordering keys. Undefined without tenancy. */
export type KeyTenant = JobOwner | undefined;

/** @param isShared Whether the job has `sharedKeys`, whose keys are not scoped to any tenant. */
export function resolveKeyTenant(
  tenancy: Tenancy | undefined,
  owner: JobOwner,
  isShared = false,
): KeyTenant {
  if (!tenancy?.tenant) return undefined;
  return isShared ? NO_TENANT : owner;
}

/**
 * Scopes an idempotency, ordering or schedule key to its tenant, if there is one.
 *
 * @throws {QueueError} `INVALID_OPTION` when the scoped key is too long, or the key has a tenant
 * prefix that is not its owner's.
 */
export function scopeKeyToTenant<Key extends string | null>(
  label: string,
  key: Key,
  owner: KeyTenant,
): Key | string {
  if (key === null || owner === undefined) return key;
  if (owner.tenant === null) {
    if (hasTenantPrefix(key)) throw optionError(label, "a key without a tenant prefix");
    return key;
  }
  const scopedKey = ensureTenantPrefix(label, owner.tenant, key);
  checkString(`${label}, with its tenant,`, scopedKey, MAX_KEY_BYTES);
  return scopedKey;
}
