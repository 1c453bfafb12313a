// Unlike the output of pg_dump, these statements need no psql, and load on every PostgreSQL.
import type pg from "pg";

interface Table {
  readonly name: string;
  readonly columns: readonly { readonly name: string; readonly type: string }[];
}

const LIST_TABLES = `
  select relname as name,
    json_agg(json_build_object('name', attname, 'type', format_type(atttypid, null)) order by attnum) as columns
  from pg_class join pg_attribute on attrelid = pg_class.oid and attnum > 0 and not attisdropped
  where relkind = 'r' and relnamespace = 'public'::regnamespace
  group by relname order by relname`;

const PRINT_SEQUENCES = `
  select format('select setval(%L, %s);', sequencename, last_value) as statement
  from pg_sequences where schemaname = 'public' and last_value is not null order by sequencename`;

/** Returns the statements that restore every row and sequence, with one row on each line. */
export async function printRows(pool: pg.Pool): Promise<string> {
  const client = await pool.connect();
  try {
    await client.query("set time zone 'UTC'; set datestyle = iso");
    const inserts: string[] = [];
    for (const table of (await client.query<Table>(LIST_TABLES)).rows)
      inserts.push(await printTable(client, table));
    const { rows } = await client.query<{ statement: string }>(PRINT_SEQUENCES);
    return `${inserts.join("")}${rows.map(({ statement }) => `${statement}\n`).join("")}`;
  } finally {
    client.release(true);
  }
}

async function printTable(client: pg.PoolClient, { name, columns }: Table): Promise<string> {
  const texts = columns.map((column) => `"${column.name}"::text`);
  const { rows } = await client.query<(string | null)[]>({
    text: `select ${texts.join()} from ${name} order by ${name}."${columns[0]?.name}"`,
    rowMode: "array",
  });
  if (rows.length === 0) return "";
  const lines = rows.map(
    (row) => `(${columns.map(({ type }, at) => printValue(row[at] ?? null, type)).join()})`,
  );
  const names = columns.map((column) => column.name).join(", ");
  return `insert into ${name} (${names}) overriding system value values\n${lines.join(",\n")};\n\n`;
}

/** The filler of a large payload, which would otherwise take a megabyte each time. */
const FILLER = /x{1000,}/g;

function printValue(text: string | null, type: string): string {
  if (text === null) return "null";
  if (["smallint", "integer", "bigint", "boolean"].includes(type)) return text;
  const quoted = `'${text.replaceAll("'", "''")}'`;
  const literal = text.includes("\n")
    ? `E${quoted.replaceAll("\\", "\\\\").replaceAll("\n", "\\n")}`
    : quoted;
  const short = literal.replace(FILLER, ({ length }) => `' || repeat('x', ${length}) || '`);
  return short === literal ? literal : `(${short})::${type}`;
}
