/**
 * Builds the job for one occurrence of a schedule. A user schedule builds it from its stored
 * payload.
 */
import { isObject } from "../../base/options.js";
import { getDefinition } from "../../define/define-jobs.js";
import type { JobDefinition } from "../../define/job-definition.js";
import { parseStoredPayload } from "../../define/parse-payload.js";
import type { EnqueueOptions } from "../../enqueue/options.js";
import {
  PREPARSED_PAYLOAD,
  type PrepareJobConfig,
  type PreparsedEnqueueOptions,
  prepareJob,
} from "../../enqueue/prepare-job.js";
import { QueueError, usageError } from "../../errors.js";
import { hasFixedIdempotencyKey, type UserScheduleOptions, type ValidSchedule } from "./define.js";
import type { Occurrences } from "./occurrences.js";
import type { TimingOptions } from "./timing.js";

/** The options of `queue.schedule` that are stored in the `settings` JSON column. */
export type StoredScheduleOptions = Omit<UserScheduleOptions<string>, "key" | keyof TimingOptions>;

/** The template from which a user schedule builds its jobs. */
export interface JobTemplate {
  readonly name: string;
  readonly payload: unknown;
  readonly settings: StoredScheduleOptions;
}

/** An occurrence's job, in the format that `enqueueMany` accepts. */
export interface OccurrenceJob {
  readonly name: string;
  readonly payload: unknown;
  readonly options: PreparsedEnqueueOptions;
}

/** Returns the schedule's payload with the occurrence's time in its `dueAtField`. */
export function payloadForDueTime({ payload, settings }: JobTemplate, dueMs: number): unknown {
  if (settings.dueAtField === undefined || !isObject(payload)) return payload;
  return { ...payload, [settings.dueAtField]: new Date(dueMs).toISOString() };
}

/**
 * Returns the `runAt` option for an occurrence's job. A job with `startWithin` is due at the
 * scheduled time, so a late scheduler does not extend its deadline. Any other job is due when
 * enqueued, so it does not overtake waiting jobs.
 */
const getRunAtOption = (
  { startWithinMs, debounce }: JobDefinition,
  dueMs: number,
): Pick<EnqueueOptions, "runAt"> =>
  startWithinMs === null ? {} : { runAt: new Date(dueMs + (debounce?.delayMs ?? 0)) };

/**
 * Builds the job for an occurrence of a code-defined schedule.
 *
 * @throws any error that the payload function throws.
 */
export function buildScheduledJob(
  { jobs }: PrepareJobConfig,
  { job: name, payloadAt, options }: ValidSchedule,
  dueMs: number,
): OccurrenceJob {
  const runAt = getRunAtOption(getDefinition(jobs, name), dueMs);
  return { name, payload: payloadAt(dueMs), options: { ...options, ...runAt } };
}

/**
 * Builds an occurrence's job. The payload may have been stored years ago, so it is validated the
 * way a worker would parse it, and copied into the job unchanged.
 *
 * @throws {QueueError} `INVALID_PAYLOAD` if a worker of this version could not parse the payload.
 * The message contains paths but no values.
 */
export function buildOccurrenceJob(
  { jobs, jobContext }: PrepareJobConfig,
  template: JobTemplate,
  dueMs: number,
): OccurrenceJob {
  const { name, settings } = template;
  const payload = payloadForDueTime(template, dueMs);
  const stored = JSON.stringify(payload);
  const definition = getDefinition(jobs, name);
  const parseResult = parseStoredPayload(definition, JSON.parse(stored));
  if (!parseResult.ok) {
    const issues = parseResult.issues
      .slice(0, 5)
      .map(({ path, message }) => `${["payload", ...path].join(".")}: ${message}`);
    throw new QueueError(
      "INVALID_PAYLOAD",
      `The stored payload does not match job "${name}" (${issues.join("; ")}). Make the job's schema accept it, or store the schedule again.`,
      { issues: parseResult.issues },
    );
  }
  const hasContext = (jobContext ?? settings.context) !== undefined;
  const context = hasContext ? JSON.stringify(settings.context ?? null) : undefined;
  const parsed = { output: parseResult.output, stored, input: stored, context };
  const runAt = getRunAtOption(definition, dueMs);
  return { name, payload, options: { ...settings.options, ...runAt, [PREPARSED_PAYLOAD]: parsed } };
}

/**
 * True if all jobs of a user schedule would share one idempotency key.
 *
 * @throws {QueueError} The same validation errors as `enqueue`.
 */
export const repeatsIdempotencyKey = (
  config: PrepareJobConfig,
  template: JobTemplate,
  occurrences: Occurrences,
  dueMs: number,
): boolean =>
  hasFixedIdempotencyKey(occurrences, dueMs, (ms) => {
    const { name, payload, options } = buildOccurrenceJob(config, template, ms);
    return prepareJob(config, name, payload, options);
  });

/**
 * Validates a user schedule's job for one occurrence, without enqueueing it.
 *
 * @throws {QueueError} The same validation errors as `enqueue`, or `INVALID_OPTION` if all
 * occurrences would share one idempotency key.
 */
export function validateOccurrence(
  config: PrepareJobConfig,
  template: JobTemplate,
  occurrences: Occurrences,
  dueMs: number,
): void {
  if (repeatsIdempotencyKey(config, template, occurrences, dueMs))
    throw usageError(
      `Job "${template.name}" would have the same idempotency key at each occurrence of its schedule, so only the first would run. Make the key depend on a dueAtField, or schedule it with options: { idempotencyKey: null }.`,
    );
}
