import { GRANTS, type Use } from "../tables/grants.js";

/** The parts of a statement that explain its error. */
export interface SentStatement {
  readonly name: string;
  readonly text: string;
}

/** The statements of an app whose role may read only some columns, by their names. */
const NARROW_USES: readonly (readonly [statement: RegExp, use: Use])[] = [
  [/_insert_\w*jobs?$|_wake_for_job$/, "enqueue"],
  [/_debounced_/, "debounce"],
  [/_withdraw_jobs$/, "take back an enqueue batch"],
  [/_send_message$/, "send messages"],
  [/_look_at_jobs/, "wait for jobs"],
];

/**
 * Tells which privileges a statement needs that the server has refused, each as GRANT takes it.
 * The server cannot be asked, since the refusal has aborted the caller's transaction.
 *
 * @param refusal The server's message. It names one table, sequence or schema, in every language.
 * @returns Nothing if the refusal is about none of the queue's objects.
 */
export function privilegesFor(
  { name, text }: SentStatement,
  refusal: string,
): readonly string[] {
  const tables = [...text.matchAll(/"([^"]+)"\."([^"]+)"/g)];
  const [, schema] = tables[0] ?? [];
  if (schema === undefined) return [];
  const jobs = tables.find(([, , table]) => table?.endsWith("jobs"))?.[2];
  if (refusal.includes(`${jobs}_id_seq`)) return [`usage on sequence "${schema}"."${jobs}_id_seq"`];
  const refused = tables.find(([, , table = ""]) => refusal.includes(table))?.[0];
  if (refused === undefined) return refusal.includes(schema) ? [`usage on schema "${schema}"`] : [];
  const narrow = NARROW_USES.flatMap(([statement, use]) =>
    statement.test(name) ? [...GRANTS[use]] : [],
  ).flatMap(([suffix, privileges]) => {
    const named = tables.find(([, , table]) => table?.endsWith(suffix));
    return named === undefined ? [] : [`${privileges} on ${named[0]}`];
  });
  if (narrow.some((each) => each.endsWith(refused))) return narrow;
  const privileges = [
    "select",
    text.includes(`insert into ${refused}`) && "insert",
    // A statement that locks rows needs this privilege too.
    /\bupdate\b|\bshare\b/.test(text) && "update",
    text.includes(`delete from ${refused}`) && "delete",
  ];
  return [`${privileges.filter(Boolean).join(", ")} on ${refused}`];
}
