/**
 * What workers store about their job definitions for the CLI, which does not load the app (ADR
 * 0022). They store it with their retention periods, at startup and once a minute.
 */
import type { UnknownRecord } from "../../base/options.js";
import type { JobMap } from "../../define/job-definition.js";

export interface StoredDefinition {
  readonly queue: string;
  readonly earlierNames: readonly string[];
  readonly statesKeepKey: boolean;
}

/** The definitions share a map with the jobs' periods, where 0.14.0 reads and keeps them. */
const PREFIX = "definition ";

/** jsonb reorders an object's fields, so a comparison needs an order of its own. */
const toText = (definition: unknown): string | undefined =>
  JSON.stringify(definition, ["queue", "earlierNames", "statesKeepKey"]);

/**
 * Replaces the entries of a worker's own jobs, and removes those of their earlier names. Other
 * entries stay, so that a worker from before a rename does not undo it.
 *
 * @param jobs The definitions under all of their names.
 */
export function mergeDefinitions<T extends UnknownRecord>(stored: T, jobs: JobMap): T {
  const merged: Record<string, unknown> = { ...stored };
  for (const [name, job] of Object.entries(jobs)) {
    const { queue, earlierNames = [], statesKeepKey, presentName } = job;
    const [key, definition] = [PREFIX + name, { queue, earlierNames, statesKeepKey }];
    if (presentName !== undefined) delete merged[key];
    else if (toText(merged[key]) !== toText(definition)) merged[key] = definition;
  }
  return merged as T;
}

/** Returns the stored definitions by job name. */
export const pickDefinitions = (
  stored: UnknownRecord,
): Readonly<Record<string, StoredDefinition>> =>
  Object.fromEntries(
    Object.entries(stored).flatMap(([key, definition]) =>
      key.startsWith(PREFIX) ? [[key.slice(PREFIX.length), definition as StoredDefinition]] : [],
    ),
  );
