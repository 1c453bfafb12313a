import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { template } from "../template.js";

/**
 * Tells whether there is a steps table that this role may read. An app that upgrades adds the table
 * by its next migration, and may have to grant it to its roles.
 *
 * Ask before you name the table. In a transaction of the app an error would end that.
 */
export function stepsTableThere(tables: TableNames): (executor: Executor) => Promise<boolean> {
  const existing = template(
    "find_steps_table",
    "select coalesce(has_table_privilege(to_regclass($steps::text), 'select'), false) as there",
    tables,
  );
  return async (executor) => {
    const [table] = await executor.run(existing.bind({ steps: tables.steps }));
    return table?.["there"] === true;
  };
}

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
  const isThere = stepsTableThere(tables);
  const inUse = orMessages
    ? template(
        "steps_in_use_or_messages",
        `select ${hasRows("{steps}")} or ${hasRows("{messages}")} as used`,
        tables,
      )
    : template("steps_in_use", `select ${hasRows("{steps}")} as used`, tables);
  return async (executor) => {
    if (!(await isThere(executor))) return false;
    const [step] = await executor.run(inUse.bind({}));
    return step?.["used"] === true;
  };
}
