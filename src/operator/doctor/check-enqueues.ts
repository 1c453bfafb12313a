/** `doctor` checks for what duplicate enqueues need from the database. */

import { HAS_STANDBY_SQL, WAL_FUNCTION_SQL } from "../../db/connections/standby.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import { enqueueFunctionNames } from "../../enqueue/sql-function.js";
import { formatList } from "../../feature-admin/format.js";
import { type DoctorContext, type Finding } from "./finding.js";

const FIND_ROLES_THAT_CANNOT_WAIT = statement(
  "find_roles_that_cannot_wait",
  `
  select quote_ident(rolname) as role, ${WAL_FUNCTION_SQL}::text as signature from pg_roles
  where ${HAS_STANDBY_SQL} and rolname !~ '^pg_'
    and (has_any_column_privilege(oid, $jobs::text, 'insert') or has_any_column_privilege(oid, $messages::text, 'insert'))
    and not has_function_privilege(oid, ${WAL_FUNCTION_SQL}::oid, 'execute')
  order by rolname`,
);

/** Reports every role that may enqueue or send, but whose duplicates cannot wait for the standby. */
export async function checkStandbyWait(queue: DoctorContext): Promise<readonly Finding[]> {
  const { executor, tables } = queue;
  const { jobs, messages } = tables;
  const rows = await executor.run(FIND_ROLES_THAT_CANNOT_WAIT(tables, { jobs, messages }));
  if (rows[0] === undefined) return [];
  const roles = rows.map(({ role }) => String(role));
  const fact = `${formatList(roles)} may not call pg_logical_emit_message, so a duplicate enqueue or send does not wait for the synchronous standby. A retry after a crash can confirm a job or message that a failover then loses.`;
  const remedy = `Have a superuser run: grant execute on function ${String(rows[0]["signature"])} to ${roles.join(", ")};`;
  return [{ level: "warning", check: "standby", fact, remedy }];
}

/** Finds the functions that look up idempotency keys, but do not write the logical message. */
const FIND_OUTDATED_FUNCTIONS = statement(
  "find_outdated_functions",
  `
  select proname::text as name from pg_proc
  where proname = any($functions::text::text[]) and pronamespace = (select oid from pg_namespace where nspname = $schema::text)
    and strpos(prosrc, 'found_hash') > 0 and strpos(prosrc, 'pg_logical_emit_message') = 0
  order by proname`,
);

/** Reports SQL enqueue functions that a release before 0.6.0 printed. */
export async function checkSqlFunctions(queue: DoctorContext): Promise<readonly Finding[]> {
  const { executor, tables } = queue;
  const values = { schema: tables.schema, functions: pgTextArray(enqueueFunctionNames(tables)) };
  const rows = await executor.run(FIND_OUTDATED_FUNCTIONS(tables, values));
  if (rows.length === 0) return [];
  const fact = `An earlier release created ${formatList(rows.map(({ name }) => String(name)))}. With a synchronous standby, their duplicate enqueues can slow down logical replication, or confirm a job that a failover then loses. If they are from 0.2.0, their jobs with a limit key wait until a worker next starts.`;
  const remedy = "Run the output of npx drizzle-queue sql --enqueue in a new migration.";
  return [{ level: "warning", check: "sql_functions", fact, remedy }];
}
