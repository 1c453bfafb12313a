/** Tells the server's errors apart by their SQLSTATE. */
import { errorCode } from "../errors.js";

/** How many causes are followed. A chain of causes may be a ring. */
const MAX_CAUSES = 5;

/** The server's own error. */
interface ServerError {
  readonly code: string;
  readonly message?: string | undefined;
  /** The function or trigger that raised the error, if any. */
  readonly where?: unknown;
}

/** Finds the server's error in what a driver threw. Drizzle keeps it in `cause`. */
function serverError(error: unknown, depth = 0): ServerError | undefined {
  if (typeof error !== "object" || error === null || depth > MAX_CAUSES) return undefined;
  const code = errorCode(error);
  const { message, where, cause } = error as Partial<ServerError> & { readonly cause?: unknown };
  // Every SQLSTATE has a digit; codes of the network, such as EPIPE, have none.
  if (typeof code === "string" && /^(?=.*\d)[0-9A-Z]{5}$/.test(code))
    return { code, message, where };
  return serverError(cause, depth + 1);
}

/**
 * Longer than any real chain of causes. A getter that makes a new cause each time would have no
 * end.
 */
const ALL_CAUSES = 100;

/** Tells whether an error with this SQLSTATE is among the causes of what a handler threw. */
export function isCausedBy(thrown: unknown, state: string): boolean {
  try {
    let error = thrown as { readonly cause?: unknown } | null | undefined;
    for (let depth = 0; typeof error === "object" && depth < ALL_CAUSES; depth += 1) {
      if (errorCode(error) === state) return true;
      error = error?.cause as typeof error;
    }
  } catch {
    // A getter has thrown, so nothing is known.
  }
  return false;
}

/** Reads the SQLSTATE of a driver's error. */
export const sqlState = (error: unknown): string | undefined => serverError(error)?.code;

/** Reads what the server said. */
export const serverMessage = (error: unknown): string => serverError(error)?.message ?? "";

/**
 * Tells whether the server refuses the data itself, so that sending it again is useless.
 *
 * That is an error of its type, size or constraints, or an error that a trigger of the app raises.
 * These are the classes 27, 38, 39, 44 and P0, and the classes that PostgreSQL 18 leaves free for
 * others.
 */
export function isDataError(error: unknown): boolean {
  return /^(21|22|23|27|38|39|44|54|[689]|7[^2]|[I-WYZ])/.test(sqlState(error) ?? "");
}

/**
 * Errors of the connection, the transaction, resources, operators and the system. The same
 * statement may succeed later.
 */
const TRANSIENT = /^(08|25|26|28|40|53|55P03|57|58|72|XX)/;

/**
 * Tells whether a trigger of the app cannot do its work, whatever the job.
 *
 * It does not find a table (42P01), since our sessions have no search path, or it may not write
 * there (42501). Somebody has to mend the trigger.
 */
export function isTriggerFault(error: unknown): boolean {
  const { code = "08000", where } = serverError(error) ?? {};
  return typeof where === "string" && !TRANSIENT.test(code) && !isDataError(error);
}

/** The statement took too long and was cancelled by the server, or an operator cancelled it. */
export const isTooLong = (error: unknown): boolean => sqlState(error) === "57014";

/** Another transaction held a lock for longer than our sessions wait. */
export const isLockTimeout = (error: unknown): boolean => sqlState(error) === "55P03";

/** Whether a prepared statement is gone, as after `discard all`. */
export const isMissingPrepared = (error: unknown): boolean => sqlState(error) === "26000";

/** The role lacks a permission. */
export const isPermissionDenied = (error: unknown): boolean => sqlState(error) === "42501";

/**
 * A row had changed since the snapshot. That happens if a database's default isolation is stricter
 * than READ COMMITTED.
 */
export const isSerializationFailure = (error: unknown): boolean => sqlState(error) === "40001";

/**
 * One of the queue's sequences has given out an id that is taken. No job is to blame for that.
 *
 * The insert of a job with both keys passes over every conflict, so there it shows as `KEY_CONTENDED`.
 */
export const isSequenceBehind = (error: unknown): boolean =>
  isCausedBy(error, "SEQUENCE_BEHIND") || isCausedBy(error, "KEY_CONTENDED");

/** A job could not be deleted since a row of the app refers to it. */
export const isForeignKeyViolation = (error: unknown): boolean => sqlState(error) === "23503";

/** Tells whether the server is away, read-only, out of resources or too slow, whatever the statement. */
export const isOutage = (error: unknown): boolean =>
  /^(08|25006|5[378])/.test(sqlState(error) ?? "08000");

/**
 * Tells whether the server itself refused the statement, so that it did nothing.
 *
 * After a lost connection there is no such answer, and the statement may have been carried out.
 */
export function isAnswered(error: unknown): boolean {
  const state = sqlState(error);
  return state !== undefined && !/^(08|57P)/.test(state);
}
