/** Maps between the current and former names of renamed jobs (ADR 0026). */
import { checkString, invalidOption } from "../base/options.js";
import { usageError } from "../errors.js";
import type { JobDefinition, JobMap } from "./job-definition.js";

/**
 * Validates and copies the `earlierNames` option.
 *
 * @throws {QueueError} `INVALID_OPTION` when it is not an array of names.
 */
export function parseEarlierNames(
  names: readonly string[] | undefined,
): Pick<JobDefinition, "earlierNames"> {
  if (names === undefined) return {};
  const option = "defineJob(): earlierNames";
  if (!Array.isArray(names)) throw invalidOption(option, "a list of names", names);
  for (const name of names) checkString(option, name);
  return { earlierNames: Object.freeze([...names]) };
}

/** Maps each job's current name to the names it had before being renamed. */
export type FormerNamesByJob = Readonly<Record<string, Pick<JobDefinition, "earlierNames">>>;

/** Returns a job's current name, followed by its former names. */
export const allJobNames = (jobs: FormerNamesByJob, name: string): readonly string[] => [
  ...new Set([name, ...(jobs[name]?.earlierNames ?? [])]),
];

/** @throws {QueueError} `INVALID_OPTION` when two jobs share a current or former name. */
export function assertUniqueJobNames(jobs: JobMap): void {
  const taken = new Set<string>();
  for (const name of Object.keys(jobs).flatMap((each) => allJobNames(jobs, each))) {
    if (taken.has(name))
      throw usageError(`jobs: two jobs have the name "${name}". Remove it from earlierNames.`);
    taken.add(name);
  }
}

/**
 * Returns a job's oldest name. Idempotency keys and steps are stored under it, so that app versions
 * from before and after a rename find each other's rows (ADR 0026).
 */
export const originalJobName = (
  definition: Pick<JobDefinition, "earlierNames"> | undefined,
  name: string,
): string => definition?.earlierNames?.[0] ?? name;

/** Resolves a stored job name to the job's current name. Unknown names are returned unchanged. */
export const currentJobName = (jobs: FormerNamesByJob, name: string): string =>
  Object.hasOwn(jobs, name)
    ? name
    : (Object.keys(jobs).find((each) => jobs[each]?.earlierNames?.includes(name)) ?? name);

/** Copies a map keyed by job name, adding an entry for each former name. */
export function withFormerNames<T>(
  jobs: JobMap,
  byName: Readonly<Record<string, T>>,
  mapFormerEntry: (value: T, presentName: string) => T = (value) => value,
): Readonly<Record<string, T>> {
  // No prototype, since a job may be called `constructor`.
  const all: Record<string, T> = Object.create(null);
  for (const [name, value] of Object.entries(byName))
    for (const each of allJobNames(jobs, name))
      all[each] = each === name ? value : mapFormerEntry(value, name);
  return all;
}

/** Indexes the job definitions by both current and former names. */
export const jobsByAllNames = (jobs: JobMap): JobMap =>
  withFormerNames(jobs, jobs, (definition, presentName) => ({ ...definition, presentName }));
