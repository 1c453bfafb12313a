/** Setup shared by `runHandler` and `runBatch`: option validation and a fake claimed job. */
import { checkInteger, invalidOption, isObject } from "../base/options.js";
import type { ClaimedJob } from "../engine/claim/result.js";
import type { AttemptErrorCode } from "../errors.js";
import type { NewJob } from "../row/insert.js";

interface FakeJobOptions {
  readonly id: number;
  readonly attempt: number;
  readonly leaseVersion: number;
  readonly createdMs?: number;
}

/** Builds the job that a worker's claim would have returned. */
export function fakeClaimedJob(
  job: NewJob,
  { id, attempt, leaseVersion, createdMs = Date.now() }: FakeJobOptions,
): ClaimedJob {
  const { queue, priority, maxAttempts, idempotencyKey, orderingKey, payload } = job;
  const nowMs = Date.now();
  return {
    id,
    name: job.currentName ?? job.name,
    queue,
    priority,
    maxAttempts,
    idempotencyKey,
    orderingKey,
    payload: JSON.parse(sortLikeJsonb(payload)),
    length: payload.length,
    context: JSON.parse(sortLikeJsonb(job.context ?? "null")),
    traceContext: null,
    attempts: attempt,
    leaseVersion,
    claimedUs: nowMs * 1_000,
    expiredLeases: 0,
    position: { atUs: nowMs * 1_000, id },
    createdMs,
    isProcessed: false,
    sharesIdempotencyKey: job.keepKeyMs !== null,
    parentId: null,
    isRecovered: false,
    hasErrored: false,
    hasDeadline: false,
    limitKey: null,
  };
}

type SharedRunOptions = { readonly [Option in "queue" | "handlers" | "db" | "abort"]?: unknown };

/** @throws {QueueError} `INVALID_OPTION`, naming the invalid option. */
export function checkCommonOptions(caller: string, options: SharedRunOptions): void {
  const { queue, handlers, db, abort } = options;
  if (!isObject(queue) || !isObject(queue["jobs"]))
    throw invalidOption(`${caller}: queue`, "created by createQueue()", queue);
  if (!isObject(handlers))
    throw invalidOption(`${caller}: handlers`, "an object with the job's handler", handlers);
  const canBegin = db === undefined || (isObject(db) && typeof db["transaction"] === "function");
  if (!canBegin) throw invalidOption(`${caller}: db`, "a Drizzle database or transaction", db);
  if (abort !== undefined && !isPromise(abort)) checkAbortCode(abort);
}

/** Validates a test's job id. The maximum leaves space for child jobs, which get the next ids. */
export const checkJobId = (label: string, id: unknown): void => checkInteger(label, id, 1, 1e15);

const isPromise = (value: unknown): value is PromiseLike<unknown> =>
  isObject(value) && typeof value["then"] === "function";

/**
 * Prevents an unhandled rejection of the promise in the `abort` option. That promise is only
 * awaited once the handler runs, and invalid options may keep the handler from running.
 */
export function suppressUnhandledRejection(abort: unknown): void {
  if (isPromise(abort)) abort.then(undefined, () => undefined);
}

/**
 * Sorts the keys in a JSON text as `jsonb` does: short keys first, and keys of the same length by
 * their bytes.
 */
export function sortLikeJsonb(text: string): string {
  return JSON.stringify(JSON.parse(text, (_, value: unknown) => sortKeys(value)));
}

function sortKeys(value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
  const entries = Object.entries(value).map(([key, field]) => ({ key: Buffer.from(key), field }));
  entries.sort((a, b) => a.key.length - b.key.length || Buffer.compare(a.key, b.key));
  return Object.fromEntries(entries.map(({ key, field }) => [key.toString(), field]));
}

/** Why a worker aborts a handler: the code of `signal.reason`. */
export type AbortCode = Extract<
  AttemptErrorCode,
  | "ATTEMPT_TIMED_OUT"
  | "FINISH_DEADLINE_MISSED"
  | "JOB_CANCELLED"
  | "LEASE_LOST"
  | "WORKER_STOPPING"
>;

const ABORT_CODES: readonly unknown[] = [
  "ATTEMPT_TIMED_OUT",
  "FINISH_DEADLINE_MISSED",
  "JOB_CANCELLED",
  "LEASE_LOST",
  "WORKER_STOPPING",
] satisfies readonly AbortCode[];

/** @throws {QueueError} `INVALID_OPTION` if the value is not an {@link AbortCode}. */
export function checkAbortCode(value: unknown): void {
  const expected = `one of ${ABORT_CODES.join(", ")}, or a promise of one`;
  if (!ABORT_CODES.includes(value)) throw invalidOption("runHandler(): abort", expected, value);
}
