/** Derives and validates job tags and tag filters. */
import { ignoreRejections } from "../base/ignore-rejections.js";
import { assertNotPromise, checkString, invalidOption, isObject } from "../base/options.js";
import { usageError } from "../errors.js";
import type { JobDefinition, JobOwner } from "./job-definition.js";
import { NO_TENANT } from "./tenant.js";

/** How many tags a job or a filter may have. */
export const MAX_TAGS = 16;
/** The longest value of a tag, in bytes of UTF-8. */
export const MAX_TAG_BYTES = 512;

type TagEntry = readonly [name: string, value: unknown];

/**
 * Derives a job's tags from its parsed payload and serializes them. Returns null if the job has
 * neither a `tags` option nor a tenant. Tags without a value are omitted, since payload fields may
 * be optional.
 *
 * A tenant's job always gets the `tenant` tag, which its definition cannot override. A job with
 * `sharedKeys` does not, since it may be shared by several tenants.
 *
 * @throws {QueueError} `INVALID_OPTION` when there are too many tags, or a tag is invalid.
 */
export function deriveTags(
  name: string,
  { tags, sharedKeys }: JobDefinition,
  payload: unknown,
  owner: JobOwner,
): string | null {
  const { tenant } = sharedKeys ? NO_TENANT : owner;
  const tenantTag = tenant === null ? null : { tenant };
  if (tags === undefined) return tenantTag && JSON.stringify(tenantTag);
  const label = `Job "${name}": tags`;
  const rawTags = tags(payload as never, { tenant });
  assertNotPromise(label, rawTags);
  ignoreRejections(rawTags, 1);
  const entries = rawTags === null ? [] : toTagEntries(label, rawTags);
  const all = Object.entries({ ...Object.fromEntries(entries), ...tenantTag });
  const nonEmpty = all.filter(([, value]) => (value ?? "") !== "");
  return serializeEntries(label, nonEmpty);
}

/**
 * Validates and serializes a tag filter. A tag without a value is an error, since dropping it would
 * widen the filter, possibly to other customers' jobs.
 *
 * @throws {QueueError} `INVALID_OPTION` when the filter is empty, or a tag has no value.
 */
export function serializeTags(label: string, rawTags: unknown): string {
  const entries = toTagEntries(label, rawTags);
  if (entries.length > 0) return serializeEntries(label, entries);
  throw usageError(`${label} is empty. Pass a tag, such as { tenant: id }.`);
}

function toTagEntries(label: string, rawTags: unknown): readonly TagEntry[] {
  if (isObject(rawTags) && !Array.isArray(rawTags)) return Object.entries(rawTags);
  throw invalidOption(label, "an object such as { tenant: id }", rawTags);
}

/** Numbers are stored as strings, so that values from a URL or the command line match them. */
function serializeEntries(label: string, entries: readonly TagEntry[]): string {
  if (entries.length > MAX_TAGS) throw invalidOption(label, `at most ${MAX_TAGS}`, entries.length);
  const stringEntries = entries.map(([name, value]) => {
    checkString(`${label}: a name`, name);
    if (name.includes("=")) throw usageError(`${label}: the name "${name}" must not contain "=".`);
    const text = Number.isFinite(value) ? String(value) : value;
    checkString(`${label}.${name}`, text, MAX_TAG_BYTES);
    return [name, text];
  });
  return JSON.stringify(Object.fromEntries(stringEntries));
}
