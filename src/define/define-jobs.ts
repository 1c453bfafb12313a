import { createNameMap } from "../base/name-map.js";
import { checkString, invalidOption, isObject } from "../base/options.js";
import { QueueError, usageError } from "../errors.js";
import { assertUniqueJobNames } from "./earlier-names.js";
import type { WithFollowUps } from "./follow-ups.js";
import { DEFINITION, type JobDefinition, type JobMap } from "./job-definition.js";

/** Re-exported for `createQueue`, which also accepts jobs that did not go through `defineJobs`. */
export type { WithFollowUps };

/**
 * Validates an object of job definitions, in which each key is the name of a job. `createQueue`
 * does this too, so you can pass it a plain object instead.
 *
 * The result is frozen and inherits nothing, so a job may have any name, even `constructor`.
 *
 * @throws {QueueError} `INVALID_OPTION` when a name or a definition is not valid.
 * @example
 * export const jobs = defineJobs({
 *   report: defineJob({ payload: z.object({ reportId: z.uuid() }) }),
 * });
 */
export function defineJobs<const M extends JobMap>(jobs: WithFollowUps<M>): M {
  if (!isObject(jobs)) throw invalidOption("jobs", "an object", jobs);
  const prototype: object | null = Object.getPrototypeOf(jobs);
  if (prototype !== null && Object.getPrototypeOf(prototype) !== null) {
    // `{ __proto__: definition }` sets the prototype, and the job would be lost without an error.
    throw usageError('jobs must be a plain object. Write the job __proto__ as ["__proto__"].');
  }
  const map = createNameMap<JobDefinition>();
  for (const [name, definition] of Object.entries(jobs)) {
    checkString("jobs: a job's name", name);
    if ((definition as JobDefinition | undefined)?.[DEFINITION] !== true) {
      throw invalidOption(`jobs: "${name}"`, "created by defineJob()", definition);
    }
    map[name] = definition;
  }
  for (const name of Object.keys(map)) {
    checkFollowUps(map, name, "whenFailed");
    checkFollowUps(map, name, "whenCancelled");
  }
  assertUniqueJobNames(map);
  return Object.freeze(map) as M;
}

/**
 * Follows `whenFailed` or `whenCancelled` from job to job, starting at `name`. Throws if it reaches
 * an unknown job or finds a cycle, which could enqueue jobs forever.
 */
function checkFollowUps(jobs: JobMap, name: string, option: "whenFailed" | "whenCancelled"): void {
  const chain = [name];
  for (let next = jobs[name]?.[option]; next; next = jobs[next]?.[option]) {
    const isInvalid = !jobs[next] || chain.includes(next);
    chain.push(next);
    if (isInvalid)
      throw usageError(
        `jobs: ${option} names an unknown job or forms a cycle: ${chain.join(", ")}.`,
      );
  }
}

/** @throws {QueueError} `UNKNOWN_JOB` when no job has this name. */
export function getDefinition(jobs: JobMap, name: string): JobDefinition {
  const definition = typeof name === "string" ? jobs[name] : undefined;
  if (definition !== undefined) return definition;
  throw unknownJobError("Job", jobs, name);
}

const MAX_NAMES_IN_ERROR = 10;

/** Builds the error for an unknown job. It lists the known jobs, the most similar names first. */
export function unknownJobError(label: string, jobs: JobMap, name: unknown): QueueError {
  const requested = typeof name === "string" ? name.slice(0, 128) : typeof name;
  const similarity = (job: string): number =>
    requested.split("").filter((_, at) => job.includes(requested.slice(at, at + 2))).length;
  const names = Object.keys(jobs).sort((a, b) => similarity(b) - similarity(a));
  const ellipsis = names.length > MAX_NAMES_IN_ERROR ? ", …" : "";
  return new QueueError(
    "UNKNOWN_JOB",
    `${label} ${JSON.stringify(requested)} is not defined. Add it to createQueue({ jobs }). Known jobs: ${names.slice(0, MAX_NAMES_IN_ERROR).join(", ")}${ellipsis}.`,
  );
}
