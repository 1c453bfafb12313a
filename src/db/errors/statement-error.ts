/** Rewrites the errors of our statements: adds a suggested fix and redacts row values. */
import { DrizzleError, TransactionRollbackError } from "drizzle-orm";
import { errorCode, isQueueError, QueueError, redactQuotedValue } from "../../errors.js";
import type { FailedStatement, missingGrantsHint } from "../grants/missing-grants.js";
import { assertionReason } from "../statements/sql-assert.js";
import { DrizzleQueryError } from "./query-error.js";
import { isMissingPreparedStatement } from "./sql-errors.js";

/** The subset of a driver's error that we use. */
interface ServerError extends Error {
  /** The function or trigger that raised the error, if any. */
  readonly where?: string;
  /** The function in PostgreSQL's source that raised the error. */
  readonly routine?: string;
}

/** Appended to the server's message when the app's role is denied access to a queue table. */
export const SET_ROLE_HINT =
  ". If the transaction sets a role, call the queue before `set local role` or after `reset role`, or grant that role the minimum privileges: see docs/guide/tenants.md#enqueue-under-a-tenants-role in drizzle-queue.";

const MISSING_STATEMENT_HINT =
  ". Retry the transaction. If your pooler does not support prepared statements, remove `prepareBehindProxy` from createQueue(), and give postgres.js `prepare: false`. If your app drops them, pass `preparedStatements: false`.";

/**
 * Makes a statement's error safe to log by removing the payload and the SQL text.
 *
 * The driver's error remains the `cause`, or is returned directly if Drizzle did not wrap it. Its
 * other properties may contain row values, so they are made non-enumerable.
 *
 * @param suggestGrants Describes the missing grants. Injected so that the enqueue path can load it
 * lazily.
 * @returns {@link QueueError} `TABLES_MISSING` if the queue's tables do not exist,
 * `SEQUENCE_BEHIND` if a new row's id is already in use, otherwise an error of the original class.
 * If a grant is missing, the message ends with the GRANT to run.
 */
export function toLoggableError(
  error: unknown,
  statement: FailedStatement,
  suggestGrants: typeof missingGrantsHint | undefined,
): unknown {
  // A `QueueError` already suggests a fix, and callers depend on its code.
  if (!(error instanceof Error) || isQueueError(error)) return error;
  // The caller parses the reason of a failed SQL assertion, which redaction would remove.
  if (assertionReason(error) !== undefined) return error;
  const driverError = (error.cause ?? error) as ServerError;
  const code = (errorCode(driverError) ?? "") as string;
  redactRowValues(driverError, code);
  const wrap = (reason: string): Error =>
    driverError === error
      ? error
      : new DrizzleQueryError(`${statement.name}: ${reason}`, ["not shown"], driverError);
  // `where` is set if an app's trigger or function raised the error. Its message concerns the app's
  // tables and may contain row values, so report only the SQLSTATE.
  if (driverError.where) return wrap(code);
  addHints(driverError, statement, driverError !== error, suggestGrants);
  return toQueueError(driverError, code) ?? wrap(driverError.message || code);
}

function addHints(...args: Parameters<typeof addPermissionHints>): void {
  const [driverError, , isAppConnection] = args;
  if (errorCode(driverError) === "42501") addPermissionHints(...args);
  else if (isAppConnection && isMissingPreparedStatement(driverError))
    driverError.message += MISSING_STATEMENT_HINT;
}

function toQueueError(cause: Error, code: string): QueueError | undefined {
  if (/^(42P01|42703|3F000)$/.test(code))
    // Write the table's name as SQL does: "public"."queue_jobs".
    return tablesMissingError(cause.message.replace(/"(\w+)\./, '"$1"."'), cause);
  if (code !== "23505" || !IDENTITY_PKEY_PATTERN.test(cause.message)) return undefined;
  return new QueueError(
    "SEQUENCE_BEHIND",
    `A queue sequence returns ids already in use, as after a switch to a logical replica (${cause.message}). Run npx drizzle-queue doctor, which prints the statement that fixes all sequences.`,
    { cause },
  );
}

const errorsWithHints = new WeakSet<Error>();

/**
 * Appends the hints to the driver's message, because that is the message that jobs store and events
 * carry.
 */
function addPermissionHints(
  permissionError: ServerError,
  statement: FailedStatement,
  isAppConnection: boolean,
  suggestGrants: typeof missingGrantsHint | undefined,
): void {
  if (errorsWithHints.has(permissionError)) return;
  errorsWithHints.add(permissionError);
  // A GRANT cannot fix a row-level security violation.
  const isPolicy = permissionError.routine === "ExecWithCheckOptions";
  const grants = isPolicy ? undefined : suggestGrants?.(statement, permissionError.message);
  // The hint about SET ROLE does not apply to a worker's dedicated connections.
  permissionError.message += isAppConnection ? SET_ROLE_HINT : ".";
  if (grants !== undefined) permissionError.message += ` ${grants}`;
}

/** Hides the properties that may contain row values, and removes such values from the message. */
function redactRowValues(error: Error, code: string): void {
  for (const key of Object.keys(error))
    if (Reflect.get(error, key) !== code) Reflect.defineProperty(error, key, { enumerable: false });
  const message = redactQuotedValue(error.message, code);
  if (message !== error.message) error.stack = error.message = message;
}

/**
 * Matches the primary keys that are generated by a sequence. The error message names the constraint
 * in every locale.
 */
const IDENTITY_PKEY_PATTERN = /(jobs|keys|steps|messages|activity|user_schedules|output)_pkey/;

/** Builds the error for missing tables or columns, which `detail` names. */
export const tablesMissingError = (detail: string, cause?: Error): QueueError =>
  new QueueError(
    "TABLES_MISSING",
    `${detail}. The queue tables are missing or outdated. Export "drizzle-queue/schema", or the result of createQueueTables(), from the app's schema, run drizzle-kit generate and migrate, and check the database URL.`,
    cause && { cause },
  );

/** The classes of Drizzle's errors, by name. */
export const DRIZZLE_ERROR_CLASSES = { DrizzleError, DrizzleQueryError, TransactionRollbackError };
