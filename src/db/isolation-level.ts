/** The `isolationLevel` option, and the check for a database whose default is stricter than ours. */
import { optionError } from "../base/options.js";
import type { Executor } from "./executor.js";
import { serverMessage, sqlState } from "./sql-errors.js";
import { serverStatement } from "./statement.js";

/** The levels that `db.transaction` accepts. PostgreSQL treats the first two alike. */
export type IsolationLevel =
  | "read uncommitted"
  | "read committed"
  | "repeatable read"
  | "serializable";

/** Whether all statements of a transaction share one snapshot. */
export const isStrictLevel = (level: unknown): level is "repeatable read" | "serializable" =>
  level === "repeatable read" || level === "serializable";

/** @throws {QueueError} `INVALID_OPTION` if `level` is defined but is not an isolation level. */
export function parseIsolationLevel(caller: string, level: unknown): IsolationLevel | undefined {
  if (level === undefined || isStrictLevel(level)) return level;
  if (level === "read committed" || level === "read uncommitted") return "read committed";
  throw optionError(
    `${caller}: isolationLevel`,
    '"read committed", "repeatable read" or "serializable"',
  );
}

/** Whether the level was set after the transaction's first query. Every locale quotes the command. */
export const isLevelSetTooLate = (error: unknown): boolean =>
  sqlState(error) === "25001" && serverMessage(error).includes("ISOLATION LEVEL");

export const chooseLevelHint = (defaultLevel: string): string =>
  `Pass isolationLevel: "${defaultLevel}" to the worker if your jobs rely on it, or else isolationLevel: "read committed".`;

/** Saves the default that the pool's connect hooks have left, before a dedicated session sets its own. */
export const SAVE_DEFAULT_LEVEL_SQL: string =
  "select set_config('drizzle_queue.default_isolation', current_setting('default_transaction_isolation'), false);";

export const DEFAULT_LEVEL_SQL: string =
  "coalesce(nullif(current_setting('drizzle_queue.default_isolation', true), ''), current_setting('default_transaction_isolation'))";

const GET_DEFAULT_LEVEL = serverStatement(
  "default_isolation",
  `select ${DEFAULT_LEVEL_SQL} as level`,
);

/** Reads the default level of the app's transactions, on a connection of the worker. */
export async function readDefaultLevel(executor: Executor): Promise<unknown> {
  return (await executor.run(GET_DEFAULT_LEVEL()))[0]?.["level"];
}
