/** Formats errors for the terminal. */

import { isServerError } from "../../db/errors/sql-errors.js";
import { SET_ROLE_HINT } from "../../db/errors/statement-error.js";
import {
  describeDefinitionError,
  describeSchemaError,
  isDefinitionError,
} from "../../enqueue/definition-errors.js";
import { isQueueError } from "../../errors.js";
import { userFacingMessage } from "../../operator/text/format.js";
import { UsageError } from "../command.js";
import { toPrintable } from "./output.js";

/** Suggested fixes, by SQLSTATE or Node error code. */
const REMEDY_BY_ERROR_CODE: Readonly<Record<string, string>> = {
  ERR_INVALID_URL:
    "Percent-encode the user and password in --url or DATABASE_URL: %23 for #, %2F for / and %40 for @.",
  "28P01": "Check the user and password in --url or DATABASE_URL.",
  "28000": "Check the user in --url or DATABASE_URL, and whether the server requires TLS.",
  "3D000": "Check the database name in --url or DATABASE_URL.",
  "25006": "This server is read-only. Connect to the primary.",
  "57014":
    "The statement timed out, possibly waiting for a lock. Try again, or run drizzle-queue doctor. Narrow a search with --status, --tag, --since or --until.",
  "53300": "All connections are in use. Close some, or try again later.",
};

/**
 * Advice appended to a permission error. It replaces the library's advice about SET ROLE, which
 * does not apply to the CLI.
 */
const PERMISSION_ADVICE = ". This role lacks the required privileges. Connect as another role.";

/**
 * Formats an error with a suggested fix. Never includes query parameters or the database password.
 */
export const formatCliError = (error: unknown): string => toPrintable(describeError(error), false);

function describeError(error: unknown): string {
  if (error instanceof UsageError) return error.message;
  if (isQueueError(error, "TABLES_MISSING"))
    return `${error.message}\nIf the tables are elsewhere, pass --schema and --prefix. To find them, run: drizzle-queue doctor`;
  if (isQueueError(error)) return userFacingMessage(error) + describeSchemaError(error);
  if (isDefinitionError(error)) return describeDefinitionError(error);
  if (isInternalBug(error))
    return `This is a bug in drizzle-queue. Please report it. ${error.stack}`;
  const rootMessage = getRootCauseMessage(error);
  const text = rootMessage.replace(SET_ROLE_HINT, PERMISSION_ADVICE).replaceAll(/\s+/g, " ");
  const { code, path } = Object(getRootCause(error)) as Readonly<Record<string, unknown>>;
  const remedy = REMEDY_BY_ERROR_CODE[String(code)];
  if (remedy !== undefined) return `${text}. ${remedy}`;
  const isAboutFile =
    typeof path === "string" || /MODULE_NOT_FOUND|ERR_PACKAGE_/.test(String(code));
  if (isServerError(error) || isAboutFile) return text;
  return `Could not connect to the database: ${text}. Check --url or DATABASE_URL.`;
}

/**
 * Whether the error indicates a bug in this package: a TypeError, ReferenceError or RangeError
 * without a `code`. Node and the drivers set a `code` when they throw these deliberately.
 */
const isInternalBug = (error: unknown): error is Error =>
  (error instanceof TypeError || error instanceof ReferenceError || error instanceof RangeError) &&
  !("code" in error);

/**
 * Returns the driver's message, because Drizzle's wrapper includes the query and its parameters.
 */
function getRootCauseMessage(error: unknown): string {
  const root = getRootCause(error);
  // A host with several addresses yields one error per address, in an AggregateError without a
  // message.
  if (root instanceof AggregateError) return root.errors.map(getRootCauseMessage).join("; ");
  return root instanceof Error ? root.message : String(root);
}

function getRootCause(error: unknown): unknown {
  let root = error;
  while (root instanceof Error && root.cause instanceof Error) root = root.cause;
  return root;
}
