/**
 * Determines which grants a denied statement needs. An app that only enqueues loads this file on
 * its first permission error.
 */
import { APP_GRANTS, formatGrantHint, type Grant } from "./grants.js";

/** The fields of a statement that are needed to explain its error. */
export type FailedStatement = Readonly<Record<"name" | "text", string>>;

/**
 * Returns a hint with the GRANT statements that a denied statement needs.
 *
 * @param message The server's error message.
 * @returns Undefined if the error concerns none of the queue's objects.
 */
export function missingGrantsHint(statement: FailedStatement, message: string): string | undefined {
  const privileges = requiredPrivileges(statement, message);
  return privileges.length > 0 ? formatGrantHint(privileges, "<role>") : undefined;
}

/**
 * Maps patterns of statement names to keys of `APP_GRANTS`, so that a permission error can suggest
 * the minimal grants for the denied statement.
 */
const GRANT_KEY_BY_STATEMENT: readonly (readonly [RegExp, keyof typeof APP_GRANTS])[] = [
  [/_insert_\w*job|_wake_for_job$/, "enqueue"],
  [/_debounced_/, "debounce"],
  [/_insert_\w*freeing_/, "free idempotency keys"],
  [/_insert_\w*restarting_/, "restart cancelled jobs"],
  [/(?=.*_debounced_).*_(limited|far)_/, "debounce with limit keys"],
  [/_within_bytes/, "measure payloads"],
  [/_withdraw_jobs$/, "take back an enqueue batch"],
  [/_send_\w*message$/, "send messages"],
  [/_send_keyed_message$/, "send messages once"],
  [/_withdraw_message$/, "take back a message"],
  [/_look_at_jobs/, "wait for jobs"],
];

/**
 * Derives the privileges that a denied statement needs, in GRANT syntax. We cannot query the
 * catalog, because the error has aborted the caller's transaction.
 *
 * @param message The server's error message. In every locale, it names one table, sequence or
 * schema.
 * @returns An empty array if the error concerns none of the queue's objects.
 */
function requiredPrivileges({ name, text }: FailedStatement, message: string): readonly string[] {
  const tables = [...text.matchAll(/"([^"]+)"\."([^"]+)"/g)].map(([quoted, schema, table]) => ({
    quoted,
    schema: String(schema),
    name: String(table),
  }));
  const findTable = (suffix: string) => tables.find((table) => table.name.endsWith(suffix));
  const deniedTable = tables.find((table) => message.includes(table.name));
  if (deniedTable === undefined) {
    const schema = tables.find((table) => message.includes(table.schema))?.schema;
    return schema === undefined ? [] : [`usage on schema "${schema}"`];
  }
  const sequence = `usage on sequence "${deniedTable.schema}"."${findTable("jobs")?.name}_id_seq"`;
  if (message.includes("jobs_id_seq")) return [sequence];
  const minimal = GRANT_KEY_BY_STATEMENT.filter(([statement]) => statement.test(name))
    .flatMap(([, operation]): readonly Grant[] => APP_GRANTS[operation])
    .flatMap(([suffix, privileges]) => {
      const table = findTable(suffix);
      return table === undefined ? [] : [`${privileges} on ${table.quoted}`];
    });
  if (!minimal.some((each) => each.endsWith(deniedTable.quoted)))
    return [getTablePrivileges(text, deniedTable.quoted)];
  const granted = minimal.join();
  const extraColumns = getUpdatedColumns(text).filter((column) => !granted.includes(column));
  if (extraColumns.length > 0)
    minimal.push(`update (${extraColumns.join(", ")}) on ${deniedTable.quoted}`);
  return text.includes("pg_get_serial_sequence") ? [...minimal, sequence] : minimal;
}

/**
 * Returns the column names in the statement's `UPDATE … SET` clause. A debounced enqueue updates an
 * existing job, and the columns that it sets depend on the job's options.
 */
function getUpdatedColumns(text: string): readonly string[] {
  const [, assignments = ""] = / as job set (.*?) from /.exec(text) ?? [];
  return assignments.match(/(?<=^|, )\w+(?= = )/g) ?? [];
}

/** The table-level privileges that a worker, scheduler or operator needs to run this SQL. */
function getTablePrivileges(text: string, table: string): string {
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
