/** Tells which grants a refused statement lacks. An app that only enqueues loads this file at its first refusal. */
import { APP_GRANTS, type Grant, grantRemedy } from "./grants.js";

/** The parts of a statement that explain its error. */
export type SentStatement = Readonly<Record<"name" | "text", string>>;

/**
 * The sentence with the GRANT statements that a refused statement needs.
 *
 * @param refusal The server's message.
 * @returns Undefined if the refusal is about none of the queue's objects.
 */
export function missingGrants(statement: SentStatement, refusal: string): string | undefined {
  const privileges = privilegesFor(statement, refusal);
  return privileges.length > 0 ? grantRemedy(privileges, "<role>") : undefined;
}

/** The statements of an app whose role may read only some columns, by their names. */
const NARROW_USES: readonly (readonly [statement: RegExp, use: keyof typeof APP_GRANTS])[] = [
  [/_insert_\w*job|_wake_for_job$/, "enqueue"],
  [/_debounced_/, "debounce"],
  [/_insert_\w*freeing_/, "free idempotency keys"],
  [/(?=.*_debounced_).*_(limited|far)_/, "debounce with limit keys"],
  [/_within_bytes/, "measure payloads"],
  [/_withdraw_jobs$/, "take back an enqueue batch"],
  [/_send_\w*message$/, "send messages"],
  [/_send_keyed_message$/, "send messages once"],
  [/_withdraw_message$/, "take back a message"],
  [/_look_at_jobs/, "wait for jobs"],
];

/**
 * Tells which privileges a statement needs that the server has refused, each as GRANT takes it.
 * The server cannot be asked, since the refusal has aborted the caller's transaction.
 *
 * @param refusal The server's message. It names one table, sequence or schema, in every language.
 * @returns Nothing if the refusal is about none of the queue's objects.
 */
function privilegesFor({ name, text }: SentStatement, refusal: string): readonly string[] {
  const tables = [...text.matchAll(/"([^"]+)"\."([^"]+)"/g)].map(([quoted, schema, table]) => ({
    quoted,
    schema: String(schema),
    name: String(table),
  }));
  const named = (suffix: string) => tables.find((table) => table.name.endsWith(suffix));
  const refused = tables.find((table) => refusal.includes(table.name));
  if (refused === undefined) {
    const schema = tables.find((table) => refusal.includes(table.schema))?.schema;
    return schema === undefined ? [] : [`usage on schema "${schema}"`];
  }
  const sequence = `usage on sequence "${refused.schema}"."${named("jobs")?.name}_id_seq"`;
  if (refusal.includes("jobs_id_seq")) return [sequence];
  const narrow = NARROW_USES.filter(([statement]) => statement.test(name))
    .flatMap(([, use]): readonly Grant[] => APP_GRANTS[use])
    .flatMap(([suffix, privileges]) => {
      const table = named(suffix);
      return table === undefined ? [] : [`${privileges} on ${table.quoted}`];
    });
  if (!narrow.some((each) => each.endsWith(refused.quoted)))
    return [onWholeTable(text, refused.quoted)];
  const further = columnsSetBy(text).filter((column) => !narrow.join().includes(column));
  if (further.length > 0) narrow.push(`update (${further.join(", ")}) on ${refused.quoted}`);
  return text.includes("pg_get_serial_sequence") ? [...narrow, sequence] : narrow;
}

/** The columns that a debounced enqueue sets. They depend on the options of its jobs. */
function columnsSetBy(text: string): readonly string[] {
  const [, assignments = ""] = / as job set (.*?) from /.exec(text) ?? [];
  return assignments.match(/(?<=^|, )\w+(?= = )/g) ?? [];
}

/** The privileges on a whole table by which a worker, a scheduler or an operator may run this SQL. */
function onWholeTable(text: string, table: string): string {
  const inserts = text.includes(`insert into ${table}`);
  const locksRows = / for (no key update|update|key share|share)/.test(text);
  const updates = text.includes(`update ${table}`) || (inserts && text.includes("do update"));
  const privileges = [
    "select",
    inserts && "insert",
    (updates || locksRows) && "update",
    text.includes(`delete from ${table}`) && "delete",
  ];
  return `${privileges.filter(Boolean).join(", ")} on ${table}`;
}
