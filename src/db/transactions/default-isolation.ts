/** The check for a database whose default isolation level is stricter than ours. */
import { usageError } from "../../errors.js";
import type { Executor } from "../executor.js";
import { serverStatement } from "../statements/statement.js";
import { isStrictLevel } from "./isolation-level.js";

export const chooseLevelHint = (defaultLevel: string): string =>
  `Pass isolationLevel: "${defaultLevel}" to the worker, drain or test helper if your jobs rely on it, or else isolationLevel: "read committed".`;

/**
 * Call this if the app has chosen no level. Its code may rely on a stricter default, but following
 * that would make unrelated jobs conflict under load (ADR 0016).
 *
 * @throws {QueueError} `INVALID_OPTION` if the default is stricter than READ COMMITTED.
 */
export function assertPlainDefault(defaultLevel: unknown): void {
  if (isStrictLevel(defaultLevel))
    throw usageError(
      `Your transactions default to ${defaultLevel}, so choose the level of commit. ${chooseLevelHint(defaultLevel)}`,
    );
}

/** Saves the default that the pool's connect hooks have left, before a dedicated session sets its own. */
export const SAVE_DEFAULT_LEVEL_SQL: string =
  "select pg_catalog.set_config('drizzle_queue.default_isolation', pg_catalog.current_setting('default_transaction_isolation'), false);";

export const DEFAULT_LEVEL_SQL: string =
  "coalesce(nullif(current_setting('drizzle_queue.default_isolation', true), ''), current_setting('default_transaction_isolation'))";

const GET_DEFAULT_ISOLATION = serverStatement(
  "get_default_isolation",
  `select ${DEFAULT_LEVEL_SQL} as level`,
);

/** Reads the default level of the app's transactions, on a connection of the worker. */
export async function readDefaultLevel(executor: Executor): Promise<unknown> {
  return (await executor.run(GET_DEFAULT_ISOLATION()))[0]?.["level"];
}
