import type { Executor, Statement } from "../../db/executor.js";
import { isPermissionDenied } from "../../db/sql-errors.js";
import { template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { firstUserSchedules } from "../schedules/sql.js";

/** The name of the session in which a resting worker listens. The random part of the worker's id is enough. */
const sessionOf = (worker: string): string =>
  `'drizzle-queue listen ' || right(${worker}::text, 12)`;

/**
 * Enqueues notify a worker if it was seen in the last 30 seconds. So the row says that it is seen until its rest ends:
 * apps of the first release understand that, too.
 *
 * The row of a worker that has died would be believed for as long. Of two workers that an enqueue picks at random, both
 * might be dead. So the rows of others go if nobody listens in their name any more. A worker that has only lost its
 * connection writes its row anew when it wakes.
 */
const announceRestText = `
  with gone as (
    delete from {workers} where id = any(array(
      select id from {workers} as other
      where seen_at > statement_timestamp() and id <> $worker
        and not exists (select from pg_stat_activity where application_name = ${sessionOf("other.id")})
      for update skip locked
    ))
  )
  update {workers} set seen_at = statement_timestamp() + $for_ms::float8 * interval '1 millisecond'
  where id = $worker and waiting
  returning exists (select from pg_listening_channels() as channel where channel = $channel) as is_listening,
    set_config('application_name', ${sessionOf("$worker")}, false) as session`;

/**
 * Keeps a worker's row in force while the worker rests, so that enqueues go on notifying it. It is sent over the
 * connection that listens.
 *
 * @returns Whether they will: the row is there, asks for notifications, and the session listens.
 */
export function announceRest(
  tables: TableNames,
): (executor: Executor, workerId: string, forMs: number) => Promise<boolean> {
  const prepared = template("announce_rest", announceRestText, tables);
  return async (executor, workerId, forMs) => {
    const [row] = await executor.run(
      prepared.bind({ worker: workerId, for_ms: forMs, channel: tables.channel }),
    );
    return row?.["is_listening"] === true;
  };
}

/** Which transactions write at the moment, by their numbers: these rise from one to the next. */
export interface OpenTransactions {
  /** All before this one have ended. */
  readonly first: bigint;
  /** The one that is to begin next. */
  readonly next: bigint;
}

const statement: Statement = {
  name: "drizzle_queue_open_transactions",
  // A snapshot's xmax follows the last transaction that has ended. Its age is how many have begun to write since.
  text: `select pg_snapshot_xmin(snapshot)::text as first,
      (pg_snapshot_xmax(snapshot)::text::bigint + pg_catalog.age(pg_snapshot_xmax(snapshot)::xid))::text as next
    from pg_current_snapshot() as snapshot`,
  values: [],
};

/** Tells which transactions are open on the whole server. */
export async function openTransactions(executor: Executor): Promise<OpenTransactions> {
  const [row] = await executor.run(statement);
  return { first: BigInt(String(row?.["first"])), next: BigInt(String(row?.["next"])) };
}

const IS_AHEAD = "between statement_timestamp() and '9999-01-01 00:00:00+00'";
const IN_CODE = `select name, next_due_at from {schedules} where paused_at is null and next_due_at ${IS_AHEAD}`;
const OF_USERS = firstUserSchedules("$names", IS_AHEAD);

const nextOccurrenceText = (schedules: string): string => `
  select (date_part('epoch', min(next_due_at) - statement_timestamp()) * 1000)::float8 as due_in_ms
  from (${schedules}) as schedule`;

/**
 * Tells in how many milliseconds the next schedule is due, as the last scheduler has calculated it; null: none is.
 *
 * User schedules count if they are for one of these jobs. If this role may not read their table,
 * they are left out from then on.
 */
export function nextOccurrence(
  tables: TableNames,
  names: readonly string[],
): (executor: Executor) => Promise<number | null> {
  const inCode = template("next_occurrence", nextOccurrenceText(IN_CODE), tables).bind({});
  const ofAll = template(
    "next_occurrence_of_all",
    nextOccurrenceText(`${IN_CODE} union all ${OF_USERS}`),
    tables,
  );
  let statement = ofAll.bind({ names: textList(names) });
  return async (executor) => {
    const [row] = await executor.run(statement).catch((error: unknown) => {
      if (!isPermissionDenied(error)) throw error;
      statement = inCode;
      return executor.run(statement);
    });
    const dueInMs = row?.["due_in_ms"] ?? null;
    return dueInMs === null ? null : Number(dueInMs);
  };
}
