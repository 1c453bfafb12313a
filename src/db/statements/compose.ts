/**
 * Combines groups of CTEs into one statement, and parses its result. For example, one round trip
 * can both record finished jobs and claim new ones.
 */
import type { Executor, Row, Value } from "../executor.js";
import type { TableNames } from "../table-names.js";
import { statementByShape } from "./statement.js";

/**
 * A fragment of a statement. `text` returns its CTEs, and `results` names the CTEs whose rows the
 * statement returns.
 */
export interface SqlFragment {
  /** The cache key: fragments with the same name must have the same SQL. */
  readonly name: string;
  /** What the statement's comment calls this fragment, whatever its variant. */
  readonly label: string;
  readonly text: () => string;
  readonly results: () => readonly string[];
  readonly values: Readonly<Record<string, Value>>;
}

/**
 * Runs SQL fragments as one statement. Each combination is planned once per connection.
 *
 * @returns A function that parses the rows. Parsing many jobs takes milliseconds, so deferring it
 * lets the caller send its next query first.
 */
export async function runFragments(
  executor: Executor,
  tables: TableNames,
  fragments: readonly SqlFragment[],
): Promise<() => readonly TaggedRow[]> {
  const values = Object.assign({}, ...fragments.map((fragment) => fragment.values));
  const rows = await executor.run(COMPOSED_STATEMENT(tables, fragments, values));
  let parsed: readonly TaggedRow[] | undefined;
  return () => (parsed ??= parseTaggedRows(rows));
}

const COMPOSED_STATEMENT = statementByShape<readonly SqlFragment[]>(
  (fragments) => fragments.map(({ name }) => name).join("_"),
  (fragments) => {
    const results = fragments.flatMap((fragment) => fragment.results());
    const resultSql = results.map((cte) => `select tagged_row from ${cte}`).join(" union all ");
    return `with ${fragments.map((fragment) => fragment.text()).join(", ")} ${resultSql}`;
  },
  (fragments) => fragments.map(({ label }) => label).join("_and_"),
);

/**
 * A parsed result row. `tag` says what kind of row it is, since one statement can return several
 * kinds. `length` is the size of the row's JSON in characters.
 *
 * The server sends each row as one JSON string, because drivers are slow per column. Reading a
 * claimed job takes 2.5 µs this way, and 6 µs with columns.
 */
export type TaggedRow = readonly [length: number, tag: string, ...values: unknown[]];

/**
 * The delimiter for joining rows with `string_agg`. Each row becomes a JSON array that starts with
 * 0. The 0 is a placeholder, which `parseTaggedRows` replaces with the row's length in characters.
 */
const JSON_ROW_SEPARATOR = "],[0,";

/**
 * SQL that aggregates all tagged rows of `cte` into one string.
 *
 * Both the server and the driver have per-row overhead. With 800 jobs in one row, the time per job
 * fell by 5 % on the server and 15 % in the worker. The string must stay below JavaScript's limit
 * of half a billion characters.
 */
export const aggregateRowsSql = (cte: string): string =>
  `select string_agg(tagged_row, '${JSON_ROW_SEPARATOR}') as tagged_row from ${cte}`;

/**
 * Parses the JSON in the `tagged_row` column into `[length, tag, ...values]` arrays. If the server
 * has aggregated several rows into one string, `length` is their average size in characters.
 */
export function parseTaggedRows(rows: readonly Row[]): readonly TaggedRow[] {
  const parsed: TaggedRow[] = [];
  for (const row of rows) {
    const text = row["tagged_row"] as string | null;
    // `string_agg` returns null for zero rows.
    if (text === null) continue;
    const entries = JSON.parse(`[[0,${text}]]`) as [length: number, tag: string][];
    const length = Math.round(text.length / entries.length);
    for (const entry of entries) {
      entry[0] = length;
      parsed.push(entry);
    }
  }
  return parsed;
}
