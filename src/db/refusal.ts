/**
 * Lets a statement error on purpose. A statement that travels with COMMIT has no other way to keep the
 * transaction from being committed.
 */
import { serverMessage, sqlState } from "./sql-errors.js";

/** What PostgreSQL says of a text that is no boolean holds that text, in every language. */
const MARK = "drizzle_queue: ";
const REFUSAL = new RegExp(`${MARK}([\\w ,]*\\w)`);

/**
 * SQL for a condition that is true if `verdict` is {@link ACCEPT}, and errors if it is a {@link refusal}.
 *
 * @param verdict SQL for a text. It must not be a constant, which would error while the statement is planned.
 */
export const isAccepted = (verdict: string): string => `(${verdict})::boolean`;

/** SQL for the verdict that lets a statement pass. */
export const ACCEPT = "'t'";

/** SQL for a verdict that refuses. Its reason may have letters, digits, spaces and commas. */
export const refusal = (reason: string): string => `'${MARK}${reason}'`;

/** Reads the reason for which a statement of ours has refused. Undefined for any other error. */
export const reasonOfRefusal = (error: unknown): string | undefined =>
  sqlState(error) === "22P02" ? REFUSAL.exec(serverMessage(error))?.[1] : undefined;
