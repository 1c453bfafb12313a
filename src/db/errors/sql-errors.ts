/** Classifies database errors by SQLSTATE. */
import { errorCode } from "../../errors.js";

/** Limits the walk along `cause`, which may be cyclic. */
const MAX_CAUSE_DEPTH = 5;

/** An error raised by PostgreSQL. */
interface ServerError {
  readonly code: string;
  readonly message?: string | undefined;
  /** The function or trigger that raised the error, if any. */
  readonly where?: unknown;
  /** The function in PostgreSQL's source. Unlike the message, it is never translated. */
  readonly routine?: unknown;
}

/** Finds the server's error in what a driver threw. Drizzle keeps it in `cause`. */
function findServerError(error: unknown, depth = 0): ServerError | undefined {
  if (typeof error !== "object" || error === null || depth > MAX_CAUSE_DEPTH) return undefined;
  const code = errorCode(error);
  const { message, where, routine, cause } = error as Partial<ServerError> & {
    readonly cause?: unknown;
  };
  // Every SQLSTATE has a digit; codes of the network, such as EPIPE, have none.
  if (typeof code === "string" && /^(?=.*\d)[0-9A-Z]{5}$/.test(code))
    return { code, message, where, routine };
  return findServerError(cause, depth + 1);
}

/**
 * The maximum number of `cause` links to follow in an app's error. It prevents an endless loop if a
 * getter returns a new cause every time.
 */
const MAX_APP_ERROR_DEPTH = 100;

/** Whether a thrown value or any of its causes has this error code. */
export const isCausedBy = (thrown: unknown, state: string): boolean =>
  hasCause(thrown, (error) => errorCode(error) === state);

function hasCause(thrown: unknown, matches: (error: unknown) => boolean): boolean {
  try {
    let error = thrown as { readonly cause?: unknown } | null | undefined;
    for (let depth = 0; typeof error === "object" && depth < MAX_APP_ERROR_DEPTH; depth += 1) {
      if (matches(error)) return true;
      error = error?.cause as typeof error;
    }
  } catch {
    // Reading a property of the error threw, so assume that it does not match.
  }
  return false;
}

/** Reads the SQLSTATE of a driver's error. */
export const sqlState = (error: unknown): string | undefined => findServerError(error)?.code;

/** Returns PostgreSQL's error message, or "" if the error did not come from the server. */
export const serverMessage = (error: unknown): string => findServerError(error)?.message ?? "";

/**
 * Whether the server rejected the data itself, so that retrying is pointless.
 *
 * This covers type, size and constraint errors, and errors that an app's trigger raises: classes
 * 27, 38, 39, 44 and P0, plus the classes that PostgreSQL 18 leaves unassigned.
 */
export function isDataError(error: unknown): boolean {
  return /^(21|22|23|27|38|39|44|54|[689]|7[^2]|[I-WYZ])/.test(sqlState(error) ?? "");
}

/**
 * SQLSTATEs of connection, transaction, resource, operator and system errors. A retry may succeed.
 */
const TRANSIENT_SQLSTATES = /^(08|25|26|28|40|53|55P03|57|58|72|XX)/;

/**
 * Whether an app's trigger is broken regardless of the job's data, and must be fixed by its owner.
 *
 * Typically it cannot find a table (42P01), or it lacks a privilege (42501).
 */
export function isBrokenTriggerError(error: unknown): boolean {
  const { code = "08000", where } = findServerError(error) ?? {};
  return typeof where === "string" && !TRANSIENT_SQLSTATES.test(code) && !isDataError(error);
}

/** Whether the statement was cancelled by `statement_timeout` or by an operator. */
export const isQueryCanceled = (error: unknown): boolean => sqlState(error) === "57014";

export const isLockTimeout = (error: unknown): boolean => sqlState(error) === "55P03";

/** Whether a prepared statement is gone, as after `discard all`, or a pooler has left it on another session. */
export const isMissingPreparedStatement = (error: unknown): boolean =>
  /^(26000|42P05)$/.test(sqlState(error) ?? "");

/** Whether the statement itself, not a trigger, got "cached plan must not change result type". */
export function isResultTypeChanged(error: unknown): boolean {
  const { code, routine, where } = findServerError(error) ?? {};
  return code === "0A000" && routine === "RevalidateCachedQuery" && !where;
}

/** A registered symbol, because an app may bundle this package's entry points separately. */
const LOST_STATEMENT = Symbol.for("drizzle-queue.lost-statement");

/**
 * Whether one of our statements failed because it was itself missing, not because of a trigger. If
 * so, marks the error for {@link isCausedByLostStatement}, and the caller must stop preparing.
 */
export const markIfLostStatement = (error: unknown): boolean =>
  isMissingPreparedStatement(error) &&
  !findServerError(error)?.where &&
  Reflect.defineProperty(rootCause(error), LOST_STATEMENT, { value: true });

/** False for the app's own prepared statements, which may be lost again on every retry. */
export const isCausedByLostStatement = (thrown: unknown): boolean =>
  hasCause(thrown, (error) => LOST_STATEMENT in Object(error));

const ownServerErrors = new WeakSet<object>();

/** Records that an error and its causes arose in one of the worker's statements or transactions. */
export function markFromOwnServer(thrown: unknown): void {
  hasCause(thrown, (error) => {
    ownServerErrors.add(Object(error));
    return false;
  });
}

/** False for a handler's own queries, which may have gone to any other database. */
export const isFromOwnServer = (thrown: unknown): boolean =>
  hasCause(thrown, (error) => ownServerErrors.has(Object(error)));

export const isPermissionDenied = (error: unknown): boolean => sqlState(error) === "42501";

export const isUniqueViolation = (error: unknown): boolean => sqlState(error) === "23505";

/** Our statements get one only above READ COMMITTED. */
export const isSerializationFailure = (error: unknown): boolean => sqlState(error) === "40001";

/**
 * Whether an insert failed because a sequence returned an id that is already in use.
 *
 * `KEY_CONTENDED` counts too. A job with both an idempotency key and an ordering key is inserted
 * with ON CONFLICT DO NOTHING, so a duplicate id looks like a conflict on one of its keys.
 */
export const isDuplicateIdError = (error: unknown): boolean =>
  isCausedBy(error, "SEQUENCE_BEHIND") || isCausedBy(error, "KEY_CONTENDED");

/** False for temporary files and shared memory, which one query can exhaust on a healthy server. */
export const isDiskFull = (error: unknown): boolean =>
  isCausedBy(error, "53100") &&
  !/pgsql_tmp|temporary file|\/PostgreSQL\.\d/.test(serverMessage(error));

/** Whether a server rejected a login or had no free connection slot. PgBouncer uses 08P01 for both. */
export const isConnectionRefused = (error: unknown): boolean =>
  ["28000", "28P01", "53300", "08P01"].some((state) => isCausedBy(error, state));

/** Whether the isolation level was set after the first query. Every locale quotes the command. */
export const isLevelSetTooLate = (error: unknown): boolean =>
  sqlState(error) === "25001" && serverMessage(error).includes("ISOLATION LEVEL");

/** Occurs when deleting a job that one of the app's rows references. */
export const isForeignKeyViolation = (error: unknown): boolean => sqlState(error) === "23503";

/** Rejects a query that would autocommit, with the code of "current transaction is aborted". */
export const abortedTransactionError = (): Error =>
  Object.assign(new Error("The transaction has failed, so this query was not sent."), {
    code: "25P02",
  });

/** The innermost cause of an error, which Drizzle and the app's wrappers may have wrapped. */
function rootCause(error: unknown, depth = 0): Readonly<Record<string, unknown>> {
  const { cause } = Object(error);
  return cause && depth < MAX_CAUSE_DEPTH ? rootCause(cause, depth + 1) : Object(error);
}

/** Whether JavaScript itself raised the error, so that it would recur on every retry. */
export const isProgrammingError = (error: unknown): boolean =>
  /^(Type|Range|Reference|Syntax)Error$/.test(String(rootCause(error)["name"]));

/** Whether the server, postgres.js or the network has reported that a connection is closed. */
export function isConnectionLoss(error: unknown): boolean {
  const { code, severity } = rootCause(error);
  return (
    /^(FATAL|PANIC)$/.test(String(severity)) ||
    /^(CONNECTION_|ECONNRESET|EPIPE|ETIMEDOUT)/.test(String(code))
  );
}

/** The codes of system calls, TLS and postgres.js. */
const OUTAGE_CODES = /^(E[A-Z]+$|EAI_|CONNECT)|TIMEOUT|CERT|UNABLE_TO_VERIFY/;
/** The other drivers report lost connections and timeouts without a code. */
const OUTAGE_MESSAGES =
  /connect|socket|\bSSL\b|^SASL:|not queryable|after calling end|time(d )?out/i;

/**
 * Whether the server is unreachable, read-only, out of resources or too slow, or refuses to log us
 * in, regardless of the statement.
 */
export function isOutage(error: unknown): boolean {
  const state = sqlState(error);
  // These end the session only at login: the role may not connect, or the database is closed.
  if (state === "42501" || state === "55000") return isConnectionLoss(error);
  if (state !== undefined) return /^(08|25006|28|3D|5[378])/.test(state);
  const { name, code, message, type } = rootCause(error);
  if (code === "NOT_A_TRANSACTION") return false;
  // A WebSocket driver rejects with an event.
  if (name === "DeadlineError" || type === "error") return true;
  return (
    !isProgrammingError(error) &&
    (OUTAGE_CODES.test(String(code)) || OUTAGE_MESSAGES.test(String(message)))
  );
}

/** In the words of node-postgres, postgres.js 4, Drizzle's own driver and PgBouncer. */
const CHECKOUT_TIMEOUTS =
  /timeout exceeded when trying to connect|QUEUE_TIMEOUT|are checked out|query_wait_timeout/;

/**
 * Whether a transaction only timed out while it waited for a connection, as on any busy pool. That
 * includes our deadline for BEGIN, which a pooler answers only once it has a free backend.
 */
export function isCheckoutTimeout(error: unknown): boolean {
  const { name, code, message } = rootCause(error);
  return name === "DeadlineError" || CHECKOUT_TIMEOUTS.test(`${String(code)} ${String(message)}`);
}

/**
 * Whether the server rejected the statement, which guarantees that it had no effect.
 *
 * False after a lost connection, where the statement may have been executed.
 */
export function isServerError(error: unknown): boolean {
  const state = sqlState(error);
  return state !== undefined && !/^(08|57P)/.test(state);
}
