import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { template } from "../template.js";

const hasRows = (table: string): string =>
  `(select id from ${table} order by id limit 1) is not null`;

/**
 * Tells whether there are any steps.
 *
 * @param orMessages Whether a message counts too: it has to be pruned, though no job has ever waited for one.
 */
export function stepsInUse(
  tables: TableNames,
  orMessages = false,
): (executor: Executor) => Promise<boolean> {
  const inUse = orMessages
    ? template(
        "steps_in_use_or_messages",
        `select ${hasRows("{steps}")} or ${hasRows("{messages}")} as used`,
        tables,
      )
    : template("steps_in_use", `select ${hasRows("{steps}")} as used`, tables);
  return async (executor) => {
    const [step] = await executor.run(inUse.bind({}));
    return step?.["used"] === true;
  };
}
