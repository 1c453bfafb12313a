/** Lists the forms in which a key that an operator typed may be stored. */
import type { AnyJobDefinitions } from "../../admin-shared/arguments.js";
import { originalJobName } from "../../define/earlier-names.js";
import { parseRequiredKey } from "../../enqueue/options.js";

/** The forms of a key, without a tenant prefix. */
export interface KeyForms {
  /** As an idempotency key or an ordering key. */
  readonly keys: readonly string[];
  /** As the end of a debounce key, which is a compound key that starts with the job's name. */
  readonly debounceEnds: readonly string[];
  /** As the debounce key of each defined job. */
  readonly debounceKeys: readonly string[];
}

export function listKeyForms(text: string, jobs: AnyJobDefinitions): KeyForms {
  const compound = parseCompoundKey(text);
  const keys = [...new Set([text, text.trim(), ...compound])];
  const debounceEnds = [
    ...keys.map((key) => `${JSON.stringify(key)}]`),
    ...compound.map((key) => key.slice(1)),
  ];
  const debounceKeys = Object.entries(jobs).flatMap(([name, job]) =>
    job.debounce
      ? debounceEnds.map((end) => `[${JSON.stringify(originalJobName(job, name))},${end}`)
      : [],
  );
  return { keys, debounceEnds, debounceKeys };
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
