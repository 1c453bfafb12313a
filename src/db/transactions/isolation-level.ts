/** The `isolationLevel` option. */
import { optionError } from "../../base/options.js";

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
