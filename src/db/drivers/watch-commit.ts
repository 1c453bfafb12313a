/** Reads the response to the COMMIT of postgres.js 3.4, which the driver discards (ADR 0065). */

interface Query extends Promise<{ readonly command?: string }> {
  readonly strings?: readonly string[];
  /** Whether the connection's next response belongs to this query. */
  readonly active?: boolean;
  /** The error after which the driver sent this query again. */
  readonly retried?: unknown;
}

/** A connection of version 3.4. All its members are private. */
export interface Connection {
  /** Identifies the transaction. Cleared when the server reports its end, or disconnects. */
  readonly reserved: unknown;
  execute?: (query: Query) => unknown;
}

/**
 * Calls `onCommitted` only if the connection's next query is a COMMIT that commits this transaction.
 *
 * The server also answers `COMMIT` when no transaction is open. So the answer proves nothing behind
 * a pending query, which may be a ROLLBACK, or if the driver has repeated a COMMIT that failed.
 */
export function watchCommit(
  connection: Connection,
  hasTransactionEnded: () => boolean,
  onCommitted: () => void,
): void {
  const { execute } = connection;
  if (execute === undefined) return;
  connection.execute = (query) => {
    connection.execute = execute;
    const mayPipeline = execute.call(connection, query);
    if (query.strings?.[0] === "commit" && query.active && !hasTransactionEnded())
      query.then(
        ({ command }) => command === "COMMIT" && !query.retried && onCommitted(),
        // `db.transaction` rejects with this error.
        () => {},
      );
    return mayPipeline;
  };
}
