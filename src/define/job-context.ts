/** The context of a job: what travels with it from its enqueue to its handler, such as a tenant (ADR 0051). */
import { sharedStore } from "../base/async-context.js";
import { checkFunction, invalidOption, refuseUnknownOptions } from "../base/options.js";
import { QueueError } from "../errors.js";
import type { MustBeJson } from "./define-job.js";
import { parseValue, readAnyShape } from "./parse-payload.js";
import { checkSchema, type Schema, type SchemaInput } from "./schema.js";

/** The option `context` of `createQueue`. */
export interface ContextOptions<C extends Schema> {
  /**
   * Checks the context when a job is enqueued, and again before its handler runs. As JSON, a
   * context may have 8,192 bytes.
   *
   * For a job without a context the schema gets `undefined`. Make it optional, or give it a
   * default, if you have such jobs: from schedules, or from before you added the option.
   */
  readonly schema: C & MustBeJson<C>;
  /**
   * Gives the context of the present request, such as `() => requests.getStore()`. Each enqueue
   * outside of a handler calls it, and gives its value to the schema as input.
   * @default only the option `context` of an enqueue gives one
   */
  readonly current?: (() => NoInfer<SchemaInput<C>> | null | undefined) | undefined;
}

/** The same as a queue keeps it. Handlers get a `C`. */
export interface JobContext<C = unknown> {
  readonly schema: Schema<unknown, C>;
  readonly current?: (() => unknown) | undefined;
}

/** The context that the handlers of a queue get. `unknown` if it has none. */
export type ContextOf<Q> = Q extends { readonly jobContext?: JobContext<infer C> | undefined }
  ? C
  : unknown;

/** @throws {QueueError} `INVALID_OPTION` when the option is given and not valid. */
export function checkJobContext(given: JobContext | undefined): JobContext | undefined {
  if (given === undefined) return undefined;
  const of = "createQueue(): context";
  refuseUnknownOptions(of, given, ["schema", "current"]);
  const { schema, current } = given;
  checkSchema(`${of}.schema`, schema);
  if (current !== undefined) checkFunction(`${of}.current`, current);
  return { schema, current };
}

/** The job in whose run something is enqueued. */
interface RunningJob {
  readonly schema: Schema;
  /** Its context as JSON text. */
  readonly stored: string;
}

export const runningJob = sharedStore<RunningJob>("running-job");

/** How large a context may be as JSON. */
export const MAX_CONTEXT_BYTES = 8_192;
const LIMIT = { maxBytes: MAX_CONTEXT_BYTES, option: "the most for a context" };

/**
 * Finds the context of a new job: the given one, otherwise that of the running job, otherwise the current one.
 *
 * In a run `current` is not asked. It may tell of another tenant's request, in which the worker was created.
 *
 * @param given Null for no context.
 * @returns JSON text, which is `null` for no context. Null if the queue has no such option.
 * @throws {QueueError} `INVALID_PAYLOAD` when the schema refuses it.
 */
export function contextToStore(
  jobContext: JobContext | undefined,
  name: string,
  given: unknown,
): string | null {
  if (jobContext === undefined) {
    if (given == null) return null;
    throw invalidOption("context", "left out, since createQueue() has no context", given);
  }
  const { schema } = jobContext;
  if (given !== undefined) return textOf(schema, name, given);
  const job = runningJob.get();
  if (job === undefined) return textOf(schema, name, jobContext.current?.());
  return job.schema === schema ? job.stored : textOf(schema, name, JSON.parse(job.stored));
}

function textOf(schema: Schema, name: string, value: unknown): string {
  const what = `Context of job "${name}"`;
  if (value != null) return parseValue(what, schema, value, LIMIT).stored;
  if (readAnyShape(schema, null).ok) return "null";
  throw new QueueError(
    "INVALID_PAYLOAD",
    `${what} is missing. Outside of a request, pass the option context, or make its schema optional.`,
  );
}
