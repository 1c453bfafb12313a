/** The names that a renamed job has had (ADR 0026). */
import { checkText, invalidOption } from "../base/options.js";
import { QueueError } from "../errors.js";
import type { JobDefinition, JobMap } from "./job-definition.js";

/**
 * Checks and copies the option `earlierNames`, as a part of a definition.
 *
 * @throws {QueueError} `INVALID_OPTION` when it is no list of names.
 */
export function earlierNamesOf(
  names: readonly string[] | undefined,
): Pick<JobDefinition, "earlierNames"> {
  if (names === undefined) return {};
  const option = "defineJob(): earlierNames";
  if (!Array.isArray(names)) throw invalidOption(option, "a list of names", names);
  for (const name of names) checkText(option, name);
  return { earlierNames: Object.freeze([...names]) };
}

/** The part of a registry that tells the names of its jobs. */
export type JobNames = Readonly<Record<string, Pick<JobDefinition, "earlierNames">>>;

/** All names that rows of a job may have, the present one first. */
export const allNamesOf = (jobs: JobNames, name: string): readonly string[] => [
  ...new Set([name, ...(jobs[name]?.earlierNames ?? [])]),
];

/** @throws {QueueError} `INVALID_OPTION` when a row could belong to two jobs. */
export function refuseSharedNames(jobs: JobMap): void {
  const taken = new Set<string>();
  for (const name of Object.keys(jobs).flatMap((each) => allNamesOf(jobs, each))) {
    if (taken.has(name))
      throw new QueueError(
        "INVALID_OPTION",
        `defineJobs(): two jobs have the name "${name}". Remove it from earlierNames.`,
      );
    taken.add(name);
  }
}

/**
 * The name that all versions of an app know a job by. Idempotency keys and steps are stored under
 * it, so that each version finds those of the others (ADR 0026).
 */
export const firstNameOf = (
  definition: Pick<JobDefinition, "earlierNames"> | undefined,
  name: string,
): string => definition?.earlierNames?.[0] ?? name;

/** What the job of a row is called today. A name that no job has had stays as it is. */
export const presentNameOf = (jobs: JobNames, name: string): string =>
  Object.hasOwn(jobs, name)
    ? name
    : (Object.keys(jobs).find((each) => jobs[each]?.earlierNames?.includes(name)) ?? name);

/** Copies a map by job names, and enters each value under the earlier names of its job too. */
export function byAllNames<T>(
  jobs: JobMap,
  byName: Readonly<Record<string, T>>,
  forEarlier: (value: T, presentName: string) => T = (value) => value,
): Readonly<Record<string, T>> {
  // No prototype, since a job may be called `constructor`.
  const all: Record<string, T> = Object.create(null);
  for (const [name, value] of Object.entries(byName))
    for (const each of allNamesOf(jobs, name))
      all[each] = each === name ? value : forEarlier(value, name);
  return all;
}

/** The definition for each name that a row may have. */
export const jobsByAllNames = (jobs: JobMap): JobMap =>
  byAllNames(jobs, jobs, (definition, presentName) => ({ ...definition, presentName }));
