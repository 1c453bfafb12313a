/**
 * The statements by which an app or an operator changes limits, and ends holds (ADR 0053).
 *
 * Invariant: they lock no row that a claim or an outcome locks. So an open transaction that has sent them holds up no worker.
 */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { StoredLimit } from "../../define/queue-limits.js";
import { NOTIFY_ALL } from "../../engine/listen/sql.js";
import { instant } from "../../row/read.js";
import { overrideName, WHOLE_QUEUE } from "./key-sql.js";

/** A queue, or one of its limit keys. */
export interface Subject {
  readonly queue: string;
  /** Null for the whole queue. */
  readonly limitKey: string | null;
}

/** A limit that `setLimit` has changed. */
export interface StoredOverride extends Subject {
  /** What `setLimit` was given, with each period in milliseconds. */
  readonly limit: StoredLimit;
}

/** A queue or limit key that a `SnoozeJob` holds. */
export interface StoredHold extends Subject {
  /** When its last hold ends. */
  readonly until: Date;
}

/** Which overrides or holds are listed. Null stands for any. */
export interface SubjectsRequest {
  readonly queue: string | null;
  readonly limitKey: string | null;
  readonly limit: number;
}

const KEY = `coalesce($key::text, ${WHOLE_QUEUE})`;
const NAME = overrideName("$queue::text", KEY);

const valuesOf = ({ queue, limitKey }: Pick<SubjectsRequest, "queue" | "limitKey">) => ({
  queue,
  key: limitKey,
});

const SET_OVERRIDE = statement(
  "set_override",
  `
  insert into {controls} as control (queue, of_queue, limit_key, limits) values (${NAME}, $queue::text, ${KEY}, $limits::text::jsonb)
  on conflict (queue) do update set limits = excluded.limits where control.limits is distinct from excluded.limits
  returning ${NOTIFY_ALL} as notified`,
);

const REMOVE_OVERRIDE = statement(
  "remove_override",
  `delete from {controls} where queue = ${NAME} and limits is not null returning ${NOTIFY_ALL} as notified`,
);

/** Stores or removes an override, and tells whether that has changed anything. Two statements about the same subject wait for each other. */
export async function setOverride(
  executor: Executor,
  tables: TableNames,
  subject: Subject,
  limit: StoredLimit | null,
): Promise<boolean> {
  const change = limit === null ? REMOVE_OVERRIDE : SET_OVERRIDE;
  const values = { ...valuesOf(subject), limits: JSON.stringify(limit) };
  return (await executor.run(change(tables, values))).length > 0;
}

const KNOWN_LIMIT = statement(
  "known_limit",
  `
  select max_per_key is not null as has_keys,
    max_starts is not null and max_running is null and max_per_key is null as has_only_starts
  from {limits} where queue = $queue::text`,
);

/** Which parts the limit of a queue has. */
export interface KnownLimit {
  readonly hasKeys: boolean;
  readonly hasOnlyStarts: boolean;
}

/** What workers have known of a queue's limit. Undefined if none has claimed within one. */
export async function knownLimit(
  executor: Executor,
  tables: TableNames,
  queue: string,
): Promise<KnownLimit | undefined> {
  const [row] = await executor.run(KNOWN_LIMIT(tables, { queue }));
  return (
    row && { hasKeys: row["has_keys"] === true, hasOnlyStarts: row["has_only_starts"] === true }
  );
}

const IS_ASKED = `($queue::text is null or of_queue = $queue::text) and ($key::text is null or limit_key = $key::text)`;
const SUBJECT = `'queue', of_queue, 'limitKey', nullif(limit_key, ${WHOLE_QUEUE})`;
/** Whole queues come first. */
const FIRST = "order by limit_key, of_queue limit $limit::int";

const LIST_OVERRIDES = statement(
  "list_overrides",
  `select json_build_object(${SUBJECT}, 'limit', limits)::text as found from {controls} where limits is not null and ${IS_ASKED} ${FIRST}`,
);

export async function listOverrides(
  executor: Executor,
  tables: TableNames,
  request: SubjectsRequest,
): Promise<readonly StoredOverride[]> {
  const values = { ...valuesOf(request), limit: request.limit };
  const rows = await executor.run(LIST_OVERRIDES(tables, values));
  return rows.map(({ found }): StoredOverride => JSON.parse(String(found)));
}

const IS_IN_FORCE = "limit_key is not null and held_until > statement_timestamp()";

const LIST_HOLDS = statement(
  "list_holds",
  `
  select json_build_object(${SUBJECT}, 'until', date_part('epoch', max(held_until)) * 1000)::text as found
  from {limits} where ${IS_IN_FORCE} and ${IS_ASKED} group by limit_key, of_queue ${FIRST}`,
);

export async function listHolds(
  executor: Executor,
  tables: TableNames,
  request: SubjectsRequest,
): Promise<readonly StoredHold[]> {
  const values = { ...valuesOf(request), limit: request.limit };
  const rows = await executor.run(LIST_HOLDS(tables, values));
  return rows.map(({ found }) => {
    const hold: Subject & { readonly until: number } = JSON.parse(String(found));
    return { ...hold, until: instant(hold.until) };
  });
}

const END_HOLD = statement(
  "end_hold",
  `delete from {limits} where limit_key = ${KEY} and of_queue = $queue::text and ${IS_IN_FORCE} returning ${NOTIFY_ALL} as notified`,
);

/** Ends the holds of a queue or of a limit key, wakes the workers, and tells whether there was one. */
export const endHold = async (
  executor: Executor,
  tables: TableNames,
  subject: Subject,
): Promise<boolean> => (await executor.run(END_HOLD(tables, valuesOf(subject)))).length > 0;
