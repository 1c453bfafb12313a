/** Lists the forms in which a key that an operator typed may be stored. */

import { originalJobName } from "../../define/earlier-names.js";
import { addTenantPrefix } from "../../define/tenant.js";
import { parseRequiredKey } from "../../enqueue/options.js";
import type { AnyJobDefinitions } from "../../feature-admin/arguments.js";

/** The forms of a key, without a tenant prefix. */
export interface KeyForms {
  /** As an idempotency key or an ordering key. */
  readonly keys: readonly string[];
  /** As the debounce key of each defined job. */
  readonly debounceKeys: readonly string[];
}

/** @param texts The readings of what was typed. Pages print a key as `INV-7 (tenant acme)`. */
export function listKeyForms(texts: readonly string[], jobs: AnyJobDefinitions): KeyForms {
  const compound = texts.flatMap(parseCompoundKey);
  const prefixed = texts.map((text) =>
    text.replace(/^(.+) \(tenant (.+)\)$/s, (_, key, tenant) => addTenantPrefix(tenant, key)),
  );
  const keys = [...new Set([...texts, ...prefixed, ...compound])];
  // A debounce key is a compound key that starts with the job's name.
  const debounceEnds = [
    ...keys.map((key) => `${JSON.stringify(key)}]`),
    ...compound.map((key) => key.slice(1)),
  ];
  const debounceKeys = Object.entries(jobs).flatMap(([name, job]) =>
    job.debounce
      ? debounceEnds.map((end) => `[${JSON.stringify(originalJobName(job, name))},${end}`)
      : [],
  );
  return { keys, debounceKeys };
}

/** Returns the stored form of a JSON array, however it is spaced. Empty for any other text. */
function parseCompoundKey(text: string): readonly string[] {
  try {
    const parts: unknown = JSON.parse(text);
    return Array.isArray(parts) ? [parseRequiredKey("key", parts)] : [];
  } catch {
    return [];
  }
}
