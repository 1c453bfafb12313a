/** Defines SQL statements from templates, and encodes their parameters. */
import type { Statement, Value } from "../executor.js";
import { fingerprint, type TableNames } from "../table-names.js";
import { qualifyBuiltIns } from "./qualify.js";

/** The values of a statement's parameters, by their names. */
export type Values = Readonly<Record<string, Value>>;

export type StatementFactory = (tables: TableNames, values?: Values) => Statement;

/**
 * Starts SQL with a comment that names it in `pg_stat_activity` and in the server's log. `label`
 * must be a constant.
 *
 * Plain transaction control, such as `commit`, gets none: drivers and the app's wrappers recognize
 * it by its text.
 */
export const labelSql = (label: string, sql: string): string =>
  `/* drizzle-queue:${label} */ ${sql}`;

/**
 * Defines a statement with fixed SQL. The returned function binds table names and parameter values.
 */
export function statement(name: string, text: string): StatementFactory {
  const bind = statementByShape<undefined>(
    () => name,
    () => text,
  );
  return (tables, values = {}) => bind(tables, undefined, values);
}

/**
 * Defines a statement that references none of the queue's tables, such as a query of session state.
 */
export function serverStatement(name: string, text: string): (values?: Values) => Statement {
  const bind = statement(name, text);
  return (values) => bind(EMPTY_TABLE_NAMES, values);
}

const EMPTY_TABLE_NAMES = {} as TableNames;

/**
 * Defines a statement whose SQL depends on a "shape", the options that select a variant. The SQL is
 * cached per name and set of tables, so shapes with the same name must produce the same SQL.
 *
 * @param label What the statement's comment calls it. Variants that do the same work share one.
 */
export function statementByShape<Shape>(
  getName: (shape: Shape) => string,
  buildSql: (shape: Shape) => string,
  label: string | ((shape: Shape) => string) = getName,
): (tables: TableNames, shape: Shape, values: Values) => Statement {
  const byTables = new WeakMap<TableNames, Map<string, CompiledTemplate>>();
  return (tables, shape, values) => {
    const byName = byTables.get(tables) ?? new Map<string, CompiledTemplate>();
    const name = getName(shape);
    let bind = byName.get(name);
    if (bind === undefined) {
      const text = labelSql(typeof label === "string" ? label : label(shape), buildSql(shape));
      bind = compileTemplate(name, text, tables);
      byTables.set(tables, byName.set(name, bind));
    }
    return bind(values);
  };
}

/**
 * Binds parameter values to compiled SQL. Throws a `TypeError` if a value is missing, which
 * indicates a bug in this library.
 */
type CompiledTemplate = (values: Values) => Statement;

/**
 * Compiles a SQL template: `{jobs}` becomes a table name, `{channel}` the NOTIFY channel, and
 * `$name` a numbered parameter. Built-in functions and operators get their schema.
 *
 * Line comments and breaks are stripped before names are substituted, because a quoted name may
 * contain `--`.
 */
function compileTemplate(name: string, text: string, tables: TableNames): CompiledTemplate {
  const parameters: string[] = [];
  const compact = text.replaceAll(/--.*$/gm, "").replaceAll(/\s+/g, " ").trim();
  const final = qualifyBuiltIns(compact)
    .replaceAll(/\$([a-z]\w*)/gi, (_, parameter: string) => {
      if (!parameters.includes(parameter)) parameters.push(parameter);
      return `$${parameters.indexOf(parameter) + 1}`;
    })
    // Keep other braces, such as those of array literals.
    .replaceAll(/\{(\w+)\}/g, (whole, key: keyof TableNames) => tables[key] ?? whole);
  const callMarkIndex = parameters.indexOf("callMark");
  return (values) => {
    const bound = parameters.map((parameter, index) => {
      const value = index === callMarkIndex ? null : values[parameter];
      if (value === undefined) throw new TypeError(`${name} lacks ${parameter}.`);
      return value;
    });
    return {
      name: `drizzle_queue_${name}`,
      text: final,
      values: bound,
      ...(callMarkIndex >= 0 && { callMarkIndex }),
    };
  };
}

/**
 * PostgreSQL compares only the first 63 bytes of a prepared statement's name. Our names are ASCII.
 */
const MAX_PREPARED_NAME_LENGTH = 63;

/**
 * Returns the prepared statement's name. An overlong name is truncated and suffixed with a hash of
 * the full name.
 */
export function preparedName(name: string): string {
  if (name.length <= MAX_PREPARED_NAME_LENGTH) return name;
  const hash = `_${fingerprint(name).toString(36)}`;
  return name.slice(0, MAX_PREPARED_NAME_LENGTH - hash.length) + hash;
}

/**
 * Encodes finite integers as a PostgreSQL array literal, for `$1::text::bigint[]`.
 *
 * Drivers encode arrays differently, but all of them pass strings through unchanged.
 */
export function pgIntArray(numbers: readonly (number | null)[]): string {
  return `{${JSON.stringify(numbers).slice(1, -1)}}`;
}

/** Encodes strings as a PostgreSQL array literal, for `$1::text::text[]`. */
export function pgTextArray(texts: readonly (string | null)[]): string {
  return `{${texts.map((text) => (text === null ? "null" : `"${text.replaceAll(/["\\]/g, "\\$&")}"`)).join(",")}}`;
}

/** Parses a column of comma-separated integers. Null yields an empty array. */
export const readIntegers = (text: unknown): readonly number[] =>
  typeof text === "string" ? text.split(",").map(Number) : [];

/** Parses a text column as JSON. Returns null if the column is null or the row is missing. */
export const readJson = <T>(text: unknown): T | null =>
  typeof text === "string" ? JSON.parse(text) : null;

/**
 * Inlines a statement's parameters, so that it can be part of a multi-statement query.
 *
 * Only numbers and null are allowed, which rules out SQL injection.
 *
 * @throws {TypeError} for any other value, which indicates a bug in this library.
 */
export const inlineParameters = ({ name, text, values }: Statement): string =>
  // Skip quoted identifiers, which may contain a dollar sign.
  text.replaceAll(/"[^"]*"|\$(\d+)/g, (whole, number?: string) =>
    number === undefined ? whole : toSqlLiteral(name, values, Number(number)),
  );

function toSqlLiteral(name: string, values: Statement["values"], number: number): string {
  const value = values[number - 1];
  if (value === null) return "null";
  // Parenthesized, because a cast binds tighter than unary minus.
  if (typeof value === "number" && Number.isFinite(value)) return `(${value})`;
  throw new TypeError(`${name}: parameter ${number} cannot be inlined.`);
}

/** An element of a pipeline: a statement, or a SQL string that returns no rows. */
export type Sql = string | Statement;

/** Returns the SQL with its parameters inlined. They must be numbers or null. */
export const toInlinedSql = (sql: Sql): string =>
  typeof sql === "string" ? sql : inlineParameters(sql);
