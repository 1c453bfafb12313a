import type { Executor } from "../../drizzle/executor.js";
import { isPermissionDenied } from "../../drizzle/sql-errors.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { template } from "../template.js";
import { firstUserSchedules } from "./schedule-times.js";

const IS_AHEAD = "between statement_timestamp() and '9999-01-01 00:00:00+00'";
const IN_CODE = `select name, next_due_at from {schedules} where paused_at is null and next_due_at ${IS_AHEAD}`;
const OF_USERS = firstUserSchedules("$names", IS_AHEAD);

const text = (schedules: string): string => `
  select (date_part('epoch', min(next_due_at) - statement_timestamp()) * 1000)::float8 as due_in_ms
  from (${schedules}) as schedule`;

/**
 * Tells in how many milliseconds the next schedule is due, as the last scheduler has calculated it; null: none is.
 *
 * User schedules count if they are for one of these jobs. If this role may not read their table,
 * they are left out from then on.
 */
export function nextOccurrence(
  tables: TableNames,
  names: readonly string[],
): (executor: Executor) => Promise<number | null> {
  const inCode = template("next_occurrence", text(IN_CODE), tables).bind({});
  const ofAll = template(
    "next_occurrence_of_all",
    text(`${IN_CODE} union all ${OF_USERS}`),
    tables,
  );
  let statement = ofAll.bind({ names: textList(names) });
  return async (executor) => {
    const [row] = await executor.run(statement).catch((error: unknown) => {
      if (!isPermissionDenied(error)) throw error;
      statement = inCode;
      return executor.run(statement);
    });
    const dueInMs = row?.["due_in_ms"] ?? null;
    return dueInMs === null ? null : Number(dueInMs);
  };
}
