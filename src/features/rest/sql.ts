/** The statements by which a worker prepares its rest. */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";

/** The name of the session in which a resting worker listens. The random part of the worker's id is enough. */
const sessionOf = (worker: string): string =>
  `'drizzle-queue listen ' || right(${worker}::text, 12)`;

/**
 * Enqueues notify a worker that was seen in the last 30 seconds. So the worker's row says that it is seen until the rest
 * ends. Apps of 0.1.0 understand that too.
 *
 * The row of a dead worker would be believed for just as long, and both workers that an enqueue picks at random might be
 * dead. So the row of another worker is deleted if no session listens in its name. A worker that has only lost its
 * connection writes its row anew when it wakes.
 */
const ANNOUNCE_REST = statement(
  "announce_rest",
  `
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
    set_config('application_name', ${sessionOf("$worker")}, false) as session`,
);

/**
 * Keeps a worker's row in force during a rest, so that enqueues go on notifying the worker.
 *
 * @param executor The connection that listens.
 * @returns Whether enqueues will notify: the row exists, it asks for notifications, and the session listens.
 */
export async function announceRest(
  executor: Executor,
  tables: TableNames,
  workerId: string,
  forMs: number,
): Promise<boolean> {
  const values = { worker: workerId, for_ms: forMs, channel: tables.channel };
  const [row] = await executor.run(ANNOUNCE_REST(tables, values));
  return row?.["is_listening"] === true;
}

const OPEN_TRANSACTIONS = statement(
  "open_transactions",
  `
  -- A snapshot's xmax follows the last transaction that has ended. Its age is how many have begun to write since.
  select pg_snapshot_xmin(snapshot)::text as first,
    (pg_snapshot_xmax(snapshot)::text::bigint + pg_catalog.age(pg_snapshot_xmax(snapshot)::xid))::text as next
  from pg_current_snapshot() as snapshot`,
);

/**
 * Tells which transactions write on the whole server, by their rising numbers. All transactions before `first` have ended,
 * and `next` is the number of the next one to begin.
 */
export async function openTransactions(
  executor: Executor,
  tables: TableNames,
): Promise<{ readonly first: bigint; readonly next: bigint }> {
  const [row] = await executor.run(OPEN_TRANSACTIONS(tables));
  return { first: BigInt(String(row?.["first"])), next: BigInt(String(row?.["next"])) };
}
