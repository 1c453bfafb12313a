/** Finds out whether row-level security hides rows of the queue's tables from a role. */
import { QueueError } from "../../errors.js";
import type { Executor } from "../executor.js";
import { pgTextArray, statement } from "../statements/statement.js";
import type { TableNames } from "../table-names.js";

/** The quoted, schema-qualified names of all queue tables. */
export const allTables = (tables: TableNames): readonly string[] => [
  tables.jobs,
  tables.processedKeys,
  tables.workers,
  tables.controls,
  tables.schedules,
  tables.userSchedules,
  tables.limits,
  tables.steps,
  tables.messages,
  tables.activity,
  tables.journal,
  tables.output,
];

/** Selects the row-level security policies to check. Each field is a SQL expression. */
export interface PolicyScope {
  /** The oid of the table. */
  readonly table: string;
  /** The oid of the role, or null for PUBLIC. */
  readonly role: string;
  /** The letter of a command, as in `pg_policy.polcmd`. */
  readonly command: string;
}

const policiesSql = ({ table, role, command }: PolicyScope): string => `
  select from pg_policy
  where polrelid = ${table} and polcmd::text in ('*', ${command})
    and exists (select from unnest(polroles) as policy_role where policy_role = 0::oid or pg_has_role(${role}, nullif(policy_role, 0::oid), 'usage'))`;

/** SQL condition: a permissive policy exists, so some rows may be accessible. */
const hasPermissivePolicySql = (scope: PolicyScope): string =>
  `exists (${policiesSql(scope)} and polpermissive)`;

const POLICY_IS_TRUE_SQL = "pg_get_expr(coalesce(polqual, polwithcheck), polrelid) = 'true'";

/** SQL condition: the policies allow access to every row. */
export const allowsAllRowsSql = (scope: PolicyScope): string => `(
  exists (${policiesSql(scope)} and polpermissive and ${POLICY_IS_TRUE_SQL})
  and not exists (${policiesSql(scope)} and not polpermissive and not ${POLICY_IS_TRUE_SQL}))`;

/**
 * Describes the queue tables in which row-level security hides rows from a role. Queries silently
 * miss those rows.
 */
export interface RowSecurityReport {
  /** The tables in which row-level security denies the role all reads or all updates. */
  readonly inaccessible: readonly string[];
  /** The tables in which the role can read no rows. */
  readonly unreadable: readonly string[];
  /** The tables in which the role may not be able to read every row. Includes `unreadable`. */
  readonly filtered: readonly string[];
  /** A message that names the role and the affected tables. */
  readonly summary: string;
  /** The suggested fix. If it has SQL, it ends with that. */
  readonly remedy: string;
}

const scope = {
  table: "to_regclass(name)::oid",
  role: "(select oid from pg_roles where rolname = current_user)",
  command: "letter",
};

/**
 * Lists the tables in which row-level security hides rows from the current role. SELECT, UPDATE and
 * DELETE are checked only if the role has that privilege, since they otherwise fail with an
 * explicit error.
 */
const FIND_HIDDEN_ROWS = statement(
  "find_hidden_rows",
  `
  select name, quote_ident(current_user) as role, bool_or(letter <> 'd' and not ${hasPermissivePolicySql(scope)}) as inaccessible,
    bool_or(letter = 'r' and not ${hasPermissivePolicySql(scope)}) as unreadable,
    bool_or(letter = 'r') as filtered, bool_or(${hasPermissivePolicySql(scope)}) as conditional
  from unnest($tables::text::text[]) with ordinality as queue_table (name, ordinal),
    (values ('r', 'select'), ('w', 'update'), ('d', 'delete')) as command (letter, privilege)
  where row_security_active(to_regclass(name)) and not ${allowsAllRowsSql(scope)} and case letter
    when 'd' then has_table_privilege(to_regclass(name), privilege) else has_any_column_privilege(to_regclass(name), privilege)
  end
  group by name, ordinal order by ordinal`,
);

const OTHER_ROLE_HINT =
  "Leave this role's policies as they are, and connect as another role that sees every row: see docs/reference/roles.md#row-level-security in drizzle-queue.";

/**
 * Queries the catalog for tables in which row-level security hides rows from the current role.
 * Returns undefined if there are none.
 */
export async function findHiddenRows(
  executor: Executor,
  tables: TableNames,
): Promise<RowSecurityReport | undefined> {
  const values = { tables: pgTextArray(allTables(tables)) };
  const rows = await executor.run(FIND_HIDDEN_ROWS(tables, values));
  const [first] = rows;
  if (first === undefined) return undefined;
  const role = String(first["role"]);
  const names = rows.map(({ name }) => String(name));
  const policy = `"queue_${role.replaceAll('"', "")}"`;
  const fixes = names.map((name) => `create policy ${policy} on ${name} to ${role} using (true);`);
  const namesWhere = (column: string): readonly string[] =>
    names.filter((_, index) => rows[index]?.[column] === true);
  return {
    inaccessible: namesWhere("inaccessible"),
    unreadable: namesWhere("unreadable"),
    filtered: namesWhere("filtered"),
    summary: `Row-level security hides rows from the role ${role} in ${names.join(", ")}.`,
    // A condition may keep tenants apart, and a policy for all rows would override it.
    remedy:
      namesWhere("conditional").length > 0
        ? OTHER_ROLE_HINT
        : `Connect as the table owner, unless row-level security is forced. Or have the owner run: ${fixes.join(" ")}`,
  };
}

/**
 * @param failIf Pass `unreadable` if the caller needs only read access.
 * @throws {QueueError} `TABLES_HIDDEN` with a suggested fix, if row-level security hides all rows
 * of this table.
 */
export async function assertRowsVisible(
  executor: Executor,
  tables: TableNames,
  table: "jobs" | "userSchedules",
  failIf: "inaccessible" | "unreadable" = "inaccessible",
): Promise<void> {
  const hidden = await findHiddenRows(executor, tables);
  if (hidden?.[failIf].includes(tables[table]) === true)
    throw new QueueError("TABLES_HIDDEN", `${hidden.summary} ${hidden.remedy}`);
}
