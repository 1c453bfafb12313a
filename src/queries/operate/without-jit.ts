/**
 * Keeps PostgreSQL from compiling a query that reads a bounded number of rows.
 *
 * It compiles what it estimates to be dear, and it guesses that a recursive search finds 101 queues.
 * With a backlog, compiling a count then takes seconds, and counting a small part of one. These
 * statements run on the app's connections, with or without a transaction, so `jit` cannot be set.
 *
 * Instead the query follows a part that seems to have endless rows, and has none. The planner expects
 * the limit to be reached there, and leaves the query out of its estimate.
 *
 * @param query Gives up to a million rows.
 * @param columns The names of its columns, which are all texts.
 */
export const withoutJit = (query: string, ...columns: readonly string[]): string => `
  select ${columns.map((column) => `null::text as ${column}`).join(", ")}
  from (select generate_series(1, 1000000000000000) where (select false)) as nothing
  union all
  select * from (${query}
  ) as uncompiled
  limit 1000000`;
