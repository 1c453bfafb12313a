/**
 * Assertions in SQL, which fail a statement by casting a message to boolean. Raising an error is
 * the only way for a statement that is pipelined with COMMIT to prevent the commit.
 */
import { serverMessage, sqlState } from "../errors/sql-errors.js";

/**
 * The prefix by which we recognize a failed SQL assertion. An assertion fails by casting its
 * message to boolean, and PostgreSQL's error quotes that message in every locale.
 */
const ASSERT_MESSAGE_PREFIX = "drizzle_queue: ";
const ASSERT_REASON_PATTERN = new RegExp(`${ASSERT_MESSAGE_PREFIX}([\\w ,]*\\w)`);

/**
 * A SQL condition that is true if `verdict` is {@link ASSERT_PASS_SQL}, and raises an error if it
 * is an {@link assertFailSql}.
 *
 * @param verdict A SQL text expression. It must not be constant, or the cast would fail at planning
 * time.
 */
export const assertSql = (verdict: string): string => `(${verdict})::boolean`;

export const ASSERT_PASS_SQL = "'t'";

/**
 * A SQL literal that fails the assertion. `reason` may contain letters, digits, spaces and commas.
 */
export const assertFailSql = (reason: string): string => `'${ASSERT_MESSAGE_PREFIX}${reason}'`;

/** Returns the reason of a failed SQL assertion, or undefined for any other error. */
export const assertionReason = (error: unknown): string | undefined =>
  sqlState(error) === "22P02" ? ASSERT_REASON_PATTERN.exec(serverMessage(error))?.[1] : undefined;
