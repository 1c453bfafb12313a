/** `defineJob`, its options, and the types that reject non-JSON payloads at compile time. */
import type { Duration } from "../base/duration.js";
import { assertKnownOptions, checkBoolean, checkFunction, checkString } from "../base/options.js";
import { type DebounceKey, type DebounceOptions, parseDebounce } from "./debounce.js";
import { parseEarlierNames } from "./earlier-names.js";
import {
  DEFINITION,
  type Debounce,
  JOB_SETTING_NAMES,
  type JobDefinition,
  type JobKey,
  type JobOwner,
  type JobSettings,
  type KeyInput,
  parseJobSettings,
  type Tags,
} from "./job-definition.js";
import { type KeepKey, parseKeepKeyMs } from "./keep-key.js";
import { type OrderRules, parseOrderingOptions } from "./order-rules.js";
import { checkSchema, type Schema, type SchemaInput, type SchemaOutput } from "./schema.js";
import { parseSubscriptions } from "./subscriptions.js";

type JsonLeaf = string | number | boolean | null | undefined;

/** Replaces a type that cannot be stored as JSON, so that the compile error shows the reason. */
export interface NotJson<Reason extends string> {
  readonly __notJson: Reason;
}

/** The compile error for a payload that cannot be stored as JSON. */
type PayloadNotJsonMessage =
  "drizzle-queue: a payload is stored as JSON; use z.iso.datetime(), z.codec(…), a string or a number";

/**
 * Resolves to `T` if it survives a JSON round trip, otherwise to {@link NotJson} with the reason.
 * `Also` lists additional types to reject.
 */
export type JsonCheck<
  T,
  Reason extends string = PayloadNotJsonMessage,
  Also = never,
> = 0 extends 1 & T
  ? T
  : unknown extends T
    ? T
    : T extends JsonLeaf
      ? T
      : T extends UnserializableType | Also
        ? NotJson<Reason>
        : T extends readonly (infer E)[]
          ? readonly JsonCheck<E, Reason, Also>[]
          : T extends object
            ? { [K in keyof T]: JsonCheck<T[K], Reason, Also> }
            : T;

type UnserializableType =
  | bigint
  | symbol
  | ((...parameters: never) => unknown)
  | Date
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | RegExp
  | ArrayBufferView;

/**
 * Checks at compile time that a schema's input survives a JSON round trip. Type parameters pass, so
 * that generic helpers compile.
 */
export type MustBeJson<S> = [AnyIfNotJson<SchemaInput<S>>] extends [never]
  ? unknown
  : { readonly __payloadMustBeJson: JsonCheck<SchemaInput<S>> };

/** For an unresolved type parameter, the compiler ignores the `any` branch. */
type AnyIfNotJson<T> = [T] extends [JsonCheck<T>] ? never : ReturnType<typeof JSON.parse>;

/** As an alias, this lets the compiler infer `S` itself from a wrapper's options. */
type CheckedSchema<S> = S & MustBeJson<S>;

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

/** The object form of `whenFailed`. */
export interface FollowUpOptions<N extends string = string> {
  /** The name of the follow-up job. */
  readonly job: N;
  /**
   * Whether the follow-up undoes or replaces the failed job's work, as a refund does. Bulk requeues
   * then skip the failed job and its children. Applies only to future failures. @default false
   */
  readonly compensates?: boolean | undefined;
}

/**
 * The options of {@link defineJob}. `F` is the type of `whenFailed`: a name, or {@link
 * FollowUpOptions}.
 */
export interface JobSpec<
  S extends Schema,
  R extends Schema | undefined,
  T extends string = string,
  F = string,
  K extends KeyInput = JobKey,
> extends JobSettings,
    OrderRules<SchemaOutput<S>> {
  /**
   * The payload's schema: zod or any other synchronous Standard Schema. The payload is validated at
   * enqueue, and again before the handler runs. Its JSON size is limited by the queue's
   * `maxPayloadBytes`.
   *
   * The schema's input is stored, with defaults filled in and unknown keys removed. The worker
   * parses that input, so each transform applies once. A declared field that a transform removes
   * may still be stored. A default is not stored if the payload would not parse to the same value
   * again, for example because a transform reads the clock. The worker then generates a random
   * default again.
   *
   * Unknown keys are kept if a transform may depend on them: if it renames fields after a loose
   * object or a `z.preprocess`, or if its input is not a zod 4 object and its output is
   * nondeterministic or contains class instances without `toJSON`. Outside zod 4, they may
   * also be kept if the input omits every declared field and a default is transformed.
   *
   * To change the schema while jobs are still queued, use `changedShape`.
   */
  readonly payload: CheckedSchema<S>;
  /**
   * Derives the idempotency key from the parsed payload: 1 to 512 bytes, or null for no key.
   * Enqueueing the same key twice creates one job.
   *
   * Without `keepKey`, the key stays reserved as long as the job's row or its processed key exists,
   * even after the job is done or has failed. A repeated enqueue must have the same input as the
   * first (before defaults are filled in), or it throws `IDEMPOTENCY_CONFLICT`. Under REPEATABLE
   * READ or SERIALIZABLE, you get a serialization error (40001) if another transaction has just
   * used the key. Under SERIALIZABLE, unrelated keys can also cause that error. @default no key
   */
  readonly idempotencyKey?: ((payload: SchemaOutput<S>) => K | null) | undefined;
  /**
   * When the idempotency key can be reused. `"while open"` releases it as soon as the job is done,
   * failed or cancelled. A duration such as `{ minutes: 5 }` releases it that much later. Until
   * then, an enqueue returns the existing job, even if the payloads differ. Pruning a failed or
   * cancelled job releases its key early. Only a key's latest job can be requeued or looked up by
   * the key.
   *
   * Applies to the key from the definition's `idempotencyKey` function or from the enqueue's
   * options. A job without a key is not deduplicated.
   *
   * Cannot be combined with `on`, `debounce` or `holdKeyWhenFailed`. A handler that enqueues its
   * own job's key gets `IDEMPOTENCY_CONFLICT`. With `"while open"`, so does any enqueue while the
   * key's job is cancelled but still running.
   * @default the key stays reserved
   */
  readonly keepKey?: KeepKey | undefined;
  /**
   * Derives the ordering key from the parsed payload: 1 to 512 bytes, or null for no key. Within a
   * queue, jobs with the same key run one at a time in enqueue order, regardless of their names.
   *
   * The next job starts when the previous one is done, failed or cancelled. A job that is delayed
   * or waiting for a retry blocks the jobs behind it. So does a job that sleeps or waits in a step,
   * even if that takes days. @default no key
   */
  readonly orderingKey?: ((payload: SchemaOutput<S>) => K | null) | undefined;
  /**
   * Whether this job's idempotency keys, ordering keys and user schedule keys are shared by all
   * tenants. One tenant may then get another tenant's job and result. The job therefore has no
   * `tenant` tag, receives messages from all tenants, and must pass `context` or `allTenants` to
   * send a message.
   * @default false: if the queue's context has tenants, keys are scoped to each tenant
   */
  readonly sharedKeys?: boolean | undefined;
  /**
   * Derives the limit key from the parsed payload: 1 to 512 bytes, or null for no key. It usually
   * identifies the customer, as in `(_, { tenant }) => tenant` if the queue's context has tenants.
   * The queue's `perKey` limit applies to each key separately, and keys are served round robin.
   *
   * Requires `createQueue({ limits: { [queue]: { perKey: { running: 3 } } } })`. @default no key
   */
  readonly limitKey?: ((payload: SchemaOutput<S>, owner: JobOwner) => K | null) | undefined;
  /**
   * Derives tags from the parsed payload. The admin can find, count and cancel jobs by tag. A job
   * has at most 16 tags, each with a name of 1 to 128 bytes without "=" and a value of up to 512
   * bytes.
   *
   * A tenant's jobs automatically get the `tenant` tag, unless they have `sharedKeys`. It counts
   * toward the 16 and cannot be overridden. Tags are recomputed when a debounced enqueue or
   * `step.restart` changes the payload.
   *
   * A job does not inherit tags from the job that enqueues it. @default no tags
   * @example
   * defineJob({ payload: z.object({ order: z.int() }), tags: ({ order }) => ({ order }) });
   */
  readonly tags?: ((payload: SchemaOutput<S>, owner: JobOwner) => Tags<T> | null) | undefined;
  /**
   * Debounces the job: an enqueue updates the waiting job with the same key instead of adding
   * another. For example,
   * `{ key: ({ id }) => id, delay: { seconds: 2 }, maxDelay: { seconds: 30 } }`. Requires either
   * `key` or an `orderingKey`, and cannot be combined with `idempotencyKey`.
   * @default every enqueue adds a job
   */
  readonly debounce?:
    | DebounceOptions
    | (DebounceOptions & DebounceKey<SchemaOutput<S>, K>)
    | Debounce
    | undefined;
  /**
   * The schema of the handler's return value. Its JSON size is limited by the queue's
   * `maxPayloadBytes`. Before validation the value is coerced to JSON that PostgreSQL can store:
   * for example, a NUL in a string becomes U+FFFD.
   * @default the handler returns nothing
   */
  readonly result?: R | undefined;
  /**
   * The schema of the chunks that the handler writes to `output`, such as `z.string()`.
   * `queue.watch` streams the parsed chunks, as JSON. Requires the `queueOutput` table.
   * @default the handler writes no output
   */
  readonly output?: Schema | undefined;
  /**
   * The name of a follow-up job to enqueue when this job fails permanently: after a `FailJob` or
   * its last attempt, including one that timed out or lost its worker. The follow-up is enqueued
   * exactly once per failure. Its payload is a `FailedJob`, so define its schema with
   * `failedJob(schema)`. If its idempotency key is already in use, the existing job counts as the
   * follow-up.
   *
   * If the follow-up undoes the work, use `{ job: "refund", compensates: true }`, so that bulk
   * requeues skip the failed job.
   * @default none
   */
  readonly whenFailed?: F | undefined;
  /**
   * The name of a follow-up job to enqueue when this job ends as cancelled, to undo its work. The
   * follow-up is enqueued exactly once per cancellation, even if the job never started. Its payload
   * is a `CancelledJob` with the completed steps, so define its schema with `cancelledJob(schema)`.
   * If its idempotency key is already in use, the existing job counts as the follow-up.
   * @default none
   */
  readonly whenCancelled?: string | undefined;
  /**
   * Subscribes the job to one or more messages declared in `createQueue({ messages })`. Each
   * `queue.send` of such a message enqueues the job in the sender's transaction, with the message's
   * value as payload. The payload schema must accept that value, but may omit fields.
   *
   * Subscribers that share a queue and an ordering key run in the order of the queue's `jobs`.
   * @default none
   */
  readonly on?: string | readonly string[] | undefined;
  /**
   * The job's former names, oldest first. The handler also runs jobs queued under these names.
   *
   * Jobs with an idempotency key and user schedules are still stored under the first name in the
   * list, and `step.job` steps are still named after it. A rename therefore never makes a job run
   * twice.
   *
   * - If the new name is already deployed, put it first. This reactivates user schedules stored
   *   under the old name, so first delete the rows of any that were replaced or removed in the
   *   meantime.
   * - A debounced job does not replace a job queued under another name. Both run, in order.
   *
   * @default none
   */
  readonly earlierNames?: readonly string[] | undefined;
}

/**
 * A {@link JobSpec} whose keys may be integers. Use it to wrap `defineJob`. Such a wrapper infers
 * payload and result; to keep the types of `output`, `on` and follow-ups too, spread your defaults
 * into `defineJob` instead.
 *
 * @example
 * import type { JobOptions, Schema } from "drizzle-queue";
 *
 * const defineMailJob = <S extends Schema, R extends Schema | undefined = undefined>(
 *   options: JobOptions<S, R>,
 * ) => defineJob({ queue: "mail", maxAttempts: 3, ...options });
 */
export type JobOptions<
  S extends Schema,
  R extends Schema | undefined = undefined,
  T extends string = string,
> = JobSpec<S, R, T, string, KeyInput>;

const JOB_OPTION_NAMES = [
  "payload",
  "idempotencyKey",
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
  ...JOB_SETTING_NAMES,
] as const;

/** Error hints for options that other queue libraries accept in a job definition. */
const MISPLACED_OPTION_HINTS = new Map([
  ["handler", "Pass it to the worker: createWorker({ queue, db, handlers: { … } })."],
  ["name", "A job's name is its key: createQueue({ jobs: { report } })."],
]);

/**
 * The object form of `whenFailed`, or `never` if no job name `N` was inferred from it. Unlike a
 * conditional type, the indexed access also resolves when `N` is a type parameter.
 */
type InferredFollowUp<F, N extends string> = { readonly job: F } & Record<N, FollowUpOptions<N>>[N];

/**
 * A rest parameter that limits an overload to calls with explicit type arguments, where `A` keeps
 * its default of `unknown`. Other calls infer `A` as `[]`, and then lack an argument. The compiler
 * omits overloads of the wrong arity from its errors, so it reports the wrong property instead of
 * "No overload matches this call".
 */
type ExplicitOnly<A> = unknown extends A ? [] : A extends [never] ? A : [never];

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
  const F extends string | undefined = undefined,
  const C extends string | undefined = undefined,
  const O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  // These two are only inferred. In this order, they reject the other overloads' type arguments.
  N extends string = never,
  R extends Schema | undefined = undefined,
>(
  spec: JobSpec<S, R, T, unknown, KeyInput> & {
    readonly result?: CheckedSchema<R> | undefined;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F | InferredFollowUp<F, N>;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  // Without `NoInfer`, an omitted result would be inferred as `any` inside `createQueue`.
): JobDefinition<S, NoInfer<R>, F, C, O, NoInfer<T>, NoInfer<W>>;
// For `defineJob<S, F, R>(…)` with the object form of `whenFailed`.
/** @hidden */
export function defineJob<
  S extends Schema,
  const F extends string,
  R extends Schema | undefined = undefined,
  const C extends string | undefined = undefined,
  const O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  A = unknown,
>(
  spec: JobSpec<S, R, T, unknown, KeyInput> & {
    readonly result?: CheckedSchema<R>;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed: FollowUpOptions<F>;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: ExplicitOnly<A>
): JobDefinition<S, NoInfer<R>, F, C, O, NoInfer<T>, NoInfer<W>>;
// For `defineJob<S, R, F>(…)`. It comes last because `Parameters<typeof defineJob>` reads the last
// overload, and apps expect `whenFailed` to be a string there.
/** @hidden */
export function defineJob<
  S extends Schema,
  R extends Schema | undefined,
  const F extends string | undefined = undefined,
  const C extends string | undefined = undefined,
  const O extends string = string,
  T extends string = never,
  W extends Schema | undefined = undefined,
  A = unknown,
>(
  spec: JobSpec<S, R, T, string, KeyInput> & {
    readonly result?: CheckedSchema<R> | undefined;
    readonly output?: W & OutputMustBeJson<W>;
    readonly whenFailed?: F;
    readonly whenCancelled?: C;
    readonly on?: O | readonly O[] | undefined;
  },
  ...none: ExplicitOnly<A>
): JobDefinition<S, NoInfer<R>, F, C, O, NoInfer<T>, NoInfer<W>>;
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
