import { checkInteger, invalidOption, isObject } from "../options/option-checks.js";
import { checkAbortCode } from "./run-attempt.js";

/** What a test gives beside the job. */
export interface Parts {
  readonly queue?: unknown;
  readonly handlers?: unknown;
  readonly db?: unknown;
  readonly abort?: unknown;
}

/** @throws {QueueError} `INVALID_OPTION` that names the part that is wrong. */
export function checkParts(who: string, { queue, handlers, db, abort }: Parts): void {
  if (!isObject(queue) || !isObject(queue["jobs"]))
    throw invalidOption(`${who}: queue`, "made by createQueue()", queue);
  if (!isObject(handlers))
    throw invalidOption(`${who}: handlers`, "an object with the job's handler", handlers);
  const canBegin = db === undefined || (isObject(db) && typeof db["transaction"] === "function");
  if (!canBegin) throw invalidOption(`${who}: db`, "a Drizzle database or transaction", db);
  if (abort !== undefined && !isPromise(abort)) checkAbortCode(abort);
}

/** @throws {QueueError} `INVALID_OPTION` when it is no id, or leaves no room for those of children. */
export const checkJobId = (what: string, id: unknown): void => checkInteger(what, id, 1, 1e15);

const isPromise = (given: unknown): given is PromiseLike<unknown> =>
  isObject(given) && typeof given["then"] === "function";

/**
 * Handles a rejection of the promise. Nothing awaits it before the handler runs, or if another
 * option is wrong.
 */
export function trapAbort(abort: unknown): void {
  if (isPromise(abort)) abort.then(undefined, () => undefined);
}
