/**
 * Makes a transaction that has only found a duplicate wait for a synchronous standby (ADR 0006).
 *
 * After a crash, a primary shows commits that its standby never received. A retried enqueue would
 * find its job there, and so confirm a job that a promotion then loses. COMMIT waits only if the
 * transaction has written to the WAL, and an empty logical message is the smallest such write.
 */

/** SQL condition: the server names a synchronous standby. */
export const HAS_STANDBY_SQL = "current_setting('synchronous_standby_names') <> ''";

/** SQL for the `regprocedure` that writes the message. PostgreSQL 17 added a parameter. */
export const WAL_FUNCTION_SQL = `coalesce(
  to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text, boolean)'),
  to_regprocedure('pg_catalog.pg_logical_emit_message(boolean, text, text)'))`;

/**
 * SQL that writes the message if there is a standby and the role may do so. Always true.
 *
 * PostgreSQL checks the privilege on each function when a statement starts, even in a CASE branch
 * that is not taken. In a VALUES list of several rows, it does so only on reaching the row.
 */
export const WAIT_FOR_STANDBY_SQL: string = `case
  when ${HAS_STANDBY_SQL} and has_function_privilege(${WAL_FUNCTION_SQL}::oid, 'execute')
  then array(values (null), (pg_catalog.pg_logical_emit_message(true, 'drizzle-queue', ''))) is not null
  else true end`;
