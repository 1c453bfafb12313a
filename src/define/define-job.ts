/** `defineJob`, which validates a job's options and infers its types. */
import type { Duration } from "../base/duration.js";
import { assertKnownOptions, checkBoolean, checkFunction, checkString } from "../base/options.js";
import { parseDebounce } from "./debounce.js";
import type { FollowUpOptions, JobSpec } from "./define-job-options.js";
import { parseEarlierNames } from "./earlier-names.js";
import {
  DEFINITION,
  JOB_SETTING_NAMES,
  type JobDefinition,
  type KeyInput,
  parseJobSettings,
} from "./job-definition.js";
import type { CheckedSchema, JsonCheck } from "./json-check.js";
import { parseComparePayloads, parseKeepKeyMs } from "./keep-key.js";
import { parseOrderingOptions } from "./order-rules.js";
import { parseJobRetention } from "./retention.js";
import { checkSchema, type Schema, type SchemaOutput } from "./schema.js";
import { parseSubscriptions } from "./subscriptions.js";

const JOB_OPTION_NAMES = [
  "payload",
  "idempotencyKey",
  "comparePayloads",
  "keepKey",
  "orderingKey",
  "holdKeyWhenFailed",
  "sequenceNumber",
  "sharedKeys",
  "limitKey",
  "tags",
  "debounce",
  "result",
  "output",
  "whenFailed",
  "whenCancelled",
  "on",
  "earlierNames",
  "retention",
  ...JOB_SETTING_NAMES,
] as const;

/** Error hints for options that other queue libraries accept in a job definition. */
const MISPLACED_OPTION_HINTS = new Map([
  ["handler", "Pass it to the worker: createWorker({ queue, db, handlers: { … } })."],
  ["name", "A job's name is its key: createQueue({ jobs: { report } })."],
]);

/**
 * Checks at compile time that the chunks a handler streams to `output` are still JSON after parsing
 * with schema `W`. Readers receive them as stored, without parsing them again.
 */
type OutputMustBeJson<W> =
  SchemaOutput<W> extends JsonCheck<SchemaOutput<W>>
    ? unknown
    : {
        readonly __outputMustBeJson: "drizzle-queue: readers get a chunk as JSON; use a string or a number";
      };

/**
 * The object form of `whenFailed`, or `never` if no job name `N` was inferred from it. Unlike a
 * conditional type, the indexed access also resolves when `N` is a type parameter.
 */
type InferredFollowUp<F, N extends string> = { readonly job: F } & Record<N, FollowUpOptions<N>>[N];

/** Removes schemas from `F`. The intersection handles a generic `F`, `Extract` non-strict mode. */
type FollowUpName<F> = (F & (string | undefined)) | Extract<F, undefined>;

/**
 * Exists only to infer `V`, which succeeds for any schema, even a generic one, but not for
 * `result?: never`. Testing the result's own type for `never` would stay unresolved in a generic
 * wrapper.
 */
type SchemaProbe<V> = V extends never ? { readonly "~standard": V } : never;
type UndefinedIfNoSchema<V> = [V] extends [never] ? undefined : never;

/**
 * A rest parameter that limits an overload to calls with explicit type arguments, where `A` keeps
 * its default of `unknown`. Other calls infer `A` from their extra arguments, and get a tuple of a
 * different length. The compiler omits overloads of the wrong arity from its errors, so it reports
 * the invalid property instead of "No overload matches this call".
 *
 * The branch that returns `A` exists only so that `A` is inferred.
 */
type ExplicitOnly<A> = unknown extends A ? [] : A extends [never] ? A : A extends [] ? [never] : [];

/** The opposite of `ExplicitOnly`: limits an overload to calls without type arguments. */
type InferredOnly<A> = unknown extends A ? [never] : A extends [never] ? A : [];

/**
 * Defines a job. Its name is its key in `createQueue({ jobs })`.
 *
 * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of range.
 * @example
 * const report = defineJob({
 *   payload: z.object({ reportId: z.uuid() }),
 *   idempotencyKey: (payload) => payload.reportId,
 *   maxAttempts: 5,
 * });
 */
export function defineJob<
  S extends Schema,
  R extends Schema | undefined = undefined,
  const F extends string | undefined = undefined,
  const C extends string | undefined = undefined,
  const O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  N extends string = never,
  V = never,
  A = unknown,
>(
  spec: JobSpec<S, R, T, unknown, KeyInput> & {
    readonly result?: CheckedSchema<R> | SchemaProbe<V> | undefined;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F | InferredFollowUp<F, N>;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: InferredOnly<A>
  // Without `NoInfer`, an omitted result would be inferred as `any` inside `createQueue`.
): JobDefinition<S, NoInfer<R | UndefinedIfNoSchema<V>>, F, C, O, NoInfer<T>, NoInfer<W>>;
// For `defineJob<S, R, F>(…)`.
/** Defines a job with a result. @hidden */
export function defineJob<
  S extends Schema,
  R extends Schema,
  F extends string | undefined = undefined,
  C extends string | undefined = undefined,
  O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  A = unknown,
>(
  spec: JobSpec<S, R, T, unknown, KeyInput> & {
    readonly result: CheckedSchema<R>;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F | InferredFollowUp<F, F & string>;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: ExplicitOnly<A>
): JobDefinition<S, R, F, C, O, T, W>;
// For `defineJob<S, F>(…)`. `F` allows a schema only because `typeof defineJob<S, R>` must satisfy
// the constraints of every overload.
/** Defines a job without a result. @hidden */
export function defineJob<
  S extends Schema,
  F extends string | undefined | Schema = undefined,
  C extends string | undefined = undefined,
  O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  A = unknown,
>(
  spec: JobSpec<S, undefined, T, unknown, KeyInput> & {
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F | InferredFollowUp<F, F & string>;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: ExplicitOnly<A>
): JobDefinition<S, undefined, FollowUpName<F>, C, O, T, W>;
// For `Parameters<typeof defineJob>` and `ReturnType`, which read the last overload. Apps expect
// `result` to be required and `whenFailed` to be a string there.
/** @hidden */
export function defineJob<
  S extends Schema,
  R extends Schema,
  const F extends string | undefined = undefined,
  const C extends string | undefined = undefined,
  const O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  A = unknown,
>(
  spec: JobSpec<S, R, T, string, KeyInput> & {
    readonly result: CheckedSchema<R>;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: ExplicitOnly<A>
): JobDefinition<S, R, F, C, O, NoInfer<T>, NoInfer<W>>;
export function defineJob(options: AnyJobSpec): JobDefinition {
  const spec = DEFINITION in Object(options) ? definitionToSpec(options) : options;
  assertKnownOptions("defineJob()", spec, JOB_OPTION_NAMES, MISPLACED_OPTION_HINTS);
  const { payload, result, output, idempotencyKey, orderingKey, limitKey, tags } = spec;
  const { sharedKeys = false } = spec;
  checkBoolean("defineJob(): sharedKeys", sharedKeys);
  checkSchema("defineJob(): payload", payload);
  checkIfDefined({ result, output }, checkSchema);
  checkIfDefined({ idempotencyKey, orderingKey, limitKey, tags }, checkFunction);
  const debounce = parseDebounce(spec);
  return Object.freeze({
    [DEFINITION]: true as const,
    payload,
    result,
    output,
    idempotencyKey: idempotencyKey as JobDefinition["idempotencyKey"],
    ...parseComparePayloads(spec),
    keepKeyMs: parseKeepKeyMs(spec),
    orderingKey: orderingKey as JobDefinition["orderingKey"],
    ...parseOrderingOptions(spec),
    sharedKeys,
    limitKey: limitKey as JobDefinition["limitKey"],
    tags: tags as JobDefinition["tags"],
    debounce,
    ...parseFollowUps(spec),
    ...parseSubscriptions(spec.on),
    ...parseEarlierNames(spec.earlierNames),
    ...parseJobRetention(spec.retention),
    ...parseJobSettings(spec),
  });
}

type AnyJobSpec = JobSpec<Schema, Schema | undefined, string, string | FollowUpOptions, KeyInput>;

/** The fields of a definition that are not also options of `defineJob`. */
type DefinitionOnlyFields = Pick<JobDefinition, "keepKeyMs" | "startWithinMs" | "compensatedBy">;

/**
 * Supports `defineJob({ ...otherJob })` by converting the definition's fields back to options. An
 * explicit duration option overrides the inherited value in milliseconds.
 */
function definitionToSpec(definition: AnyJobSpec & Partial<DefinitionOnlyFields>): AnyJobSpec {
  const { keepKeyMs, startWithinMs, compensatedBy, ...spec } = definition;
  const compensates = compensatedBy !== undefined && compensatedBy === spec.whenFailed;
  return {
    keepKey: keepKeyMs === 0 ? "while open" : asDuration(keepKeyMs),
    startWithin: asDuration(startWithinMs),
    ...spec,
    ...(compensates && { whenFailed: { job: compensatedBy, compensates } }),
    leaseMs: spec.lease === undefined ? spec.leaseMs : undefined,
    timeoutMs: spec.timeout === undefined ? spec.timeoutMs : undefined,
  };
}

const asDuration = (milliseconds: number | null | undefined): Duration | undefined =>
  milliseconds ? { milliseconds } : undefined;

function checkIfDefined(options: object, check: (label: string, value: unknown) => void): void {
  for (const [option, value] of Object.entries(options))
    if (value !== undefined) check(`defineJob(): ${option}`, value);
}

type FollowUpJobNames = Pick<JobDefinition, "whenFailed" | "compensatedBy" | "whenCancelled">;

function parseFollowUps({ whenFailed, whenCancelled }: AnyJobSpec): FollowUpJobNames {
  if (whenCancelled !== undefined) checkString("defineJob(): whenCancelled", whenCancelled);
  if (typeof whenFailed !== "object" || whenFailed === null) {
    if (whenFailed !== undefined) checkString("defineJob(): whenFailed", whenFailed);
    return { whenFailed, whenCancelled };
  }
  assertKnownOptions("defineJob(): whenFailed", whenFailed, ["job", "compensates"]);
  const { job, compensates = false } = whenFailed;
  checkString("defineJob(): whenFailed.job", job);
  checkBoolean("defineJob(): whenFailed.compensates", compensates);
  return { whenFailed: job, whenCancelled, ...(compensates && { compensatedBy: job }) };
}
