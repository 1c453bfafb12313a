import type { Executor, Statement } from "../../drizzle/executor.js";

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
