/** Checks whether the migration has run and whether a role has the required grants. */
import { getTableConfig } from "drizzle-orm/pg-core";
import { tablesMissingError } from "../db/errors/statement-error.js";
import type { Executor } from "../db/executor.js";
import { formatGrantHint, type Grant } from "../db/grants/grants.js";
import { GRANTS, type PrivilegedOperation, splitPrivileges } from "../db/grants/required-grants.js";
import { pgTextArray, statement } from "../db/statements/statement.js";
import type { TableNames } from "../db/table-names.js";
import { QueueError } from "../errors.js";
import { createQueueTables } from "../schema/create-queue-tables.js";

/** The columns and indexes of a table. */
export interface TableStructure {
  readonly name: string;
  readonly columns: readonly string[];
  readonly indexes: readonly string[];
}

/** The tables, columns, indexes and grants that an installation is missing. */
export interface MissingObjects {
  /** The database's encoding, such as `UTF8`. */
  readonly encoding: string;
  readonly tables: readonly string[];
  /** The missing columns and indexes of each existing table. */
  readonly columnsAndIndexes: readonly TableStructure[];
  /** Those missing indexes that are unique. None of a table whose indexes were only renamed. */
  readonly uniqueIndexes: readonly string[];
  /** The required grants that the role lacks, wholly or in part. */
  readonly grants: readonly Grant[];
  readonly lacksSchemaUsage: boolean;
  /** The role's name, quoted as an SQL identifier. */
  readonly role: string;
  /** Whether the database has the Citus extension, which needs checks of its own. */
  readonly hasCitus: boolean;
}

export const MISSING_INDEXES_REMEDY =
  "Generate and apply your migrations, or recreate the indexes with the statements in them. If you use drizzle-kit push, push again with 0.31.7 or later.";

const expectedTablesCache = new WeakMap<TableNames, readonly TableStructure[]>();

/** Lists the tables, columns and indexes in the Drizzle definitions. The jobs table comes first. */
export function expectedTables(tables: TableNames): readonly TableStructure[] {
  const cached = expectedTablesCache.get(tables);
  if (cached !== undefined) return cached;
  const { schema, prefix } = tables;
  const { queueSchema: _, ...defined } = createQueueTables({ schema, prefix });
  const expected = Object.values(defined).map((table): TableStructure => {
    const { name, columns, indexes } = getTableConfig(table);
    return {
      name,
      columns: columns.map((column) => column.name),
      // The primary key index has PostgreSQL's default name.
      indexes: [`${name}_pkey`, ...indexes.flatMap(({ config }) => config.name ?? [])],
    };
  });
  expectedTablesCache.set(tables, expected);
  return expected;
}

/**
 * Lists the existing tables, columns and indexes, and the missing grants. It queries only the
 * system catalogs, by OID, so that a missing table or grant cannot abort the transaction.
 */
const FIND_MISSING_OBJECTS = statement(
  "find_missing_objects",
  `
  with role as (select coalesce($role::text::name, current_user) as name),
  namespace as (select oid from pg_namespace where nspname = $schema::text::name),
  found as materialized (
    select oid, relname from pg_class
    where relnamespace = (select oid from namespace) and relname = any($names::text::name[])
  )
  select json_build_object(
    'role', quote_ident(role.name),
    'encoding', getdatabaseencoding(),
    'hasCitus', to_regclass('pg_catalog.pg_dist_node') is not null,
    'hasSchemaUsage', has_schema_privilege(role.name, (select oid from namespace), 'usage'),
    'tables', array(
      select json_build_object(
        'name', relname,
        'columns', array(select attname from pg_attribute where attrelid = found.oid and attnum > 0),
        'indexes', array(select (select relname from pg_class where oid = indexrelid) from pg_index where indrelid = found.oid),
        'uniqueCount', (select count(*) from pg_index where indrelid = found.oid and indisunique and not indisprimary)
      ) from found
    ),
    'denied', array(
      select nth from json_to_recordset($required::text::json) as required (nth int, relname name, privilege text, attname name)
      join found using (relname)
      where not case when attname is null then has_table_privilege(role.name, oid, privilege) else has_column_privilege(
        role.name, oid, (select attnum from pg_attribute where attrelid = found.oid and attname = required.attname), privilege
      ) end
    )
  )::text as installed
  from role`,
);

/** The result of {@link FIND_MISSING_OBJECTS}. */
interface CatalogQueryResult {
  readonly role: string;
  readonly encoding: string;
  readonly hasCitus: boolean;
  /** Null if there is no such schema. */
  readonly hasSchemaUsage: boolean | null;
  readonly tables: readonly (TableStructure & { readonly uniqueCount: number })[];
  /** The array indexes of the requested grants that the role lacks. */
  readonly denied: readonly number[];
}

/**
 * Finds missing tables, columns, indexes and grants in one query.
 *
 * @param role Null for the session's current role.
 */
export async function findMissingObjects(
  executor: Executor,
  tables: TableNames,
  grants: readonly Grant[],
  role: string | null = null,
): Promise<MissingObjects> {
  const expected = expectedTables(tables);
  const required = grants.flatMap(([table, privileges], nth) =>
    splitPrivileges(privileges).map((each) => ({ nth, relname: tables.prefix + table, ...each })),
  );
  const names = pgTextArray(expected.map(({ name }) => name));
  const values = { role, schema: tables.schema, names, required: JSON.stringify(required) };
  const [row] = await executor.run(FIND_MISSING_OBJECTS(tables, values));
  const installed: CatalogQueryResult = JSON.parse(String(row?.["installed"]));
  const found = new Map(installed.tables.map((table) => [table.name, table]));
  // Require the output table only if the caller uses it. An app that exports the tables by name
  // may leave it out.
  const optional = grants.some(([table]) => table === "output") ? null : `${tables.prefix}output`;
  return {
    tables: expected.flatMap(({ name }) => (found.has(name) || name === optional ? [] : [name])),
    columnsAndIndexes: expected.flatMap(({ name, columns, indexes }) => {
      const table = found.get(name);
      if (table === undefined) return [];
      return {
        name,
        columns: columns.filter((column) => !table.columns.includes(column)),
        indexes: indexes.filter((index) => !table.indexes.includes(index)),
      };
    }),
    uniqueIndexes: expected.flatMap(({ name, indexes }) => {
      const table = found.get(name);
      const unique = indexes.filter((index) => index.endsWith("_unique"));
      if (table === undefined || table.uniqueCount >= unique.length) return [];
      return unique.filter((index) => !table.indexes.includes(index));
    }),
    grants: grants.filter((_, nth) => installed.denied.includes(nth)),
    lacksSchemaUsage: installed.hasSchemaUsage === false,
    role: installed.role,
    encoding: installed.encoding,
    hasCitus: installed.hasCitus,
  };
}

export const requiredGrants = (uses: readonly PrivilegedOperation[]): readonly Grant[] =>
  uses.flatMap((use): readonly Grant[] => GRANTS[use]);

/**
 * Describes which operations the role lacks grants for, with the GRANT statements that fix it.
 * Returns undefined if nothing is missing.
 */
export function describeMissingGrants(
  { grants, lacksSchemaUsage, role }: MissingObjects,
  { schema, prefix }: TableNames,
  uses: readonly PrivilegedOperation[],
): { readonly uses: string; readonly remedy: string } | undefined {
  const missingGrantsFor = (use: PrivilegedOperation): readonly Grant[] =>
    requiredGrants([use]).filter((grant) => grants.includes(grant));
  const denied = uses.filter((use) => lacksSchemaUsage || missingGrantsFor(use).length > 0);
  if (denied.length === 0) return undefined;
  const privileges = [
    ...(lacksSchemaUsage ? [`usage on schema "${schema}"`] : []),
    ...denied
      .flatMap(missingGrantsFor)
      .map(([table, privilege]) => `${privilege} on "${schema}"."${prefix}${table}"`),
  ];
  return { uses: denied.join(" or "), remedy: formatGrantHint(privileges, role) };
}

/**
 * Checks that this version's migration has run, and that the session's role has the grants for the
 * given operations. Missing indexes are only returned, since most of them affect only speed.
 *
 * @throws {QueueError} `TABLES_MISSING`, naming what is missing and the remedy. For missing grants,
 * the cause has SQLSTATE 42501 (insufficient privilege).
 */
export async function requireInstalled(
  executor: Executor,
  tables: TableNames,
  uses: readonly PrivilegedOperation[],
): Promise<MissingObjects> {
  const missing = await findMissingObjects(executor, tables, requiredGrants(uses));
  const absent = [
    ...missing.tables.map((name) => `"${tables.schema}"."${name}"`),
    ...missing.columnsAndIndexes.flatMap(({ name, columns }) =>
      columns.length === 0 ? [] : [`"${tables.schema}"."${name}" (${columns.join(", ")})`],
    ),
  ];
  if (absent.length > 0) throw tablesMissingError(`This database lacks ${absent.join(", ")}`);
  const denial = describeMissingGrants(missing, tables, uses);
  if (denial === undefined) return missing;
  const message = `This role may not ${denial.uses}. ${denial.remedy}`;
  const cause = Object.assign(new Error(message), { code: "42501" });
  throw new QueueError("TABLES_MISSING", message, { cause });
}

const MAY_READ = statement(
  "may_read",
  "select has_table_privilege($table::text, 'select') as allowed",
);

/**
 * Whether the session's role may read a table whose grant is optional. Without the grant, merely
 * referencing the table would fail the statement and abort the caller's transaction.
 */
export async function canReadTable(
  executor: Executor,
  tables: TableNames,
  table:
    | "activity"
    | "controls"
    | "jobs"
    | "journal"
    | "limits"
    | "messages"
    | "processedKeys"
    | "schedules"
    | "steps"
    | "userSchedules"
    | "workers",
): Promise<boolean> {
  const [row] = await executor.run(MAY_READ(tables, { table: tables[table] }));
  return row?.["allowed"] === true;
}
