/** Reads tags as operators type them. */
import { usageError } from "../../errors.js";
import type { StoredJob } from "../../row/read.js";

/**
 * Parses tags of the form `name=value`.
 *
 * @throws {QueueError} `INVALID_OPTION` if a tag has no "=", or a name is repeated.
 */
export function parseTagPairs(texts: readonly string[]): StoredJob["tags"] {
  const tags = new Map<string, string>();
  for (const text of texts) {
    const [name = "", ...value] = text.split("=");
    if (value.length === 0 || tags.has(name))
      throw usageError(
        `Tags must have the form name=value, such as tenant=acme, and each name may appear only once. Got "${text}".`,
      );
    tags.set(name, value.join("="));
  }
  return Object.fromEntries(tags);
}
