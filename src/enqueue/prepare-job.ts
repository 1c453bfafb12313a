import { invalidOption } from "../options/option-checks.js";
import { definitionOf } from "../registry/define-jobs.js";
import { firstNameOf } from "../registry/earlier-names.js";
import type { JobDefinition, JobMap } from "../registry/job-definition.js";
import { type ParsedPayload, parsePayload } from "../registry/parse-payload.js";
import type { QueueLimits } from "../registry/queue-limits.js";
import type { NewJob } from "../row/insert.js";
import { checkOptions, type EnqueueOptions, keyOf } from "./enqueue-options.js";
import { NO_RULES, rulesOfJob } from "./rules-of-job.js";

/** What jobs are checked against. */
export interface Admission {
  readonly jobs: JobMap;
  readonly limits?: QueueLimits | undefined;
  readonly maxPayloadBytes: number;
}

/** By `Symbol.for`, since an app may have bundled the entries of this package apart. */
export const PARSED: unique symbol = Symbol.for("drizzle-queue.parsed");

/** The options of a job whose payload may have been read already, as that of a user schedule is. */
export interface ParsedOptions extends EnqueueOptions {
  readonly [PARSED]?: ParsedPayload;
}

/**
 * Checks a job and makes it ready to insert. Synchronous.
 *
 * @throws {QueueError} when the name, the payload, an option or a key is not valid.
 */
export function prepareJob(
  { jobs, limits, maxPayloadBytes }: Admission,
  name: string,
  payload: unknown,
  options: ParsedOptions = {},
): NewJob {
  const definition = definitionOf(jobs, name);
  const { queue, priority, maxAttempts, runAt, delayMs } = checkOptions(definition, options);
  const parsed = options[PARSED] ?? parsePayload(name, definition, payload, maxPayloadBytes);
  const { output } = parsed;
  const idempotencyKey = idempotencyKeyOf(name, definition, output, options);
  const { debounce } = definition;
  const orderingKey = keyOf(`Job "${name}": orderingKey`, definition.orderingKey, output);
  const rules = orderingKey ? rulesOfJob(name, definition, output) : NO_RULES;
  // In any other queue no claim would look for a limit key.
  const isPerKey = hasPerKey(limits, queue);
  const limitKey = isPerKey ? keyOf(`Job "${name}": limitKey`, definition.limitKey, output) : null;
  // The input's hash is needed only with an idempotency key.
  const input = idempotencyKey === null || parsed.input === parsed.stored ? null : parsed.input;
  // Written out one by one: with a spread, a batch took a third more of the client's time.
  return {
    name: idempotencyKey === null ? name : firstNameOf(definition, name),
    presentName: name,
    queue,
    priority,
    maxAttempts,
    runAt,
    delayMs,
    idempotencyKey,
    orderingKey,
    holdsKey: rules.holdsKey,
    sequenceNumber: rules.sequenceNumber,
    isPerKey,
    limitKey,
    maxDelayMs: orderingKey && debounce ? debounce.maxDelayMs : null,
    payload: parsed.stored,
    input,
    traceContext: null,
  };
}

function idempotencyKeyOf(
  name: string,
  definition: JobDefinition,
  payload: unknown,
  options: EnqueueOptions,
): string | null {
  const what = `Job "${name}": idempotencyKey`;
  const key = keyOf(what, definition.idempotencyKey, payload, options.idempotencyKey);
  if (definition.debounce && key !== null)
    throw invalidOption(what, "null, since the job is debounced", key);
  return key;
}

/** Whether a queue has a limit for each key. */
export const hasPerKey = (limits: Admission["limits"], queue: string): boolean =>
  limits?.[queue]?.perKey !== undefined;
