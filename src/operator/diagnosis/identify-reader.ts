/** Tells whether two requests would read the same overview of the queue. */
import { isPermissionDenied } from "../../db/errors/sql-errors.js";
import { drizzleExecutor } from "../../db/executor.js";
import { pgTextArray, serverStatement } from "../../db/statements/statement.js";
import type { AdminScope } from "../scope.js";

/**
 * A policy or a view can depend on any setting, and a transaction sees its own writes. So neither
 * has an identity. The start time tells apart servers that were cloned from one another.
 */
const IDENTIFY_READER = serverStatement(
  "identify_reader",
  `
  select json_build_array(
    date_part('epoch', pg_postmaster_start_time()), inet_server_addr(), inet_server_port(),
    current_database(), current_user, array_agg(oid order by oid)
  )::text as reader
  from pg_catalog.pg_class where oid = any(array(select to_regclass(name)::oid from unnest($tables::text::text[]) as name))
  having bool_and(relkind = 'r' and not row_security_active(oid)) and pg_current_xact_id_if_assigned() is null`,
);

/**
 * Returns a text that is equal only for the same server, database, tables and role. The server
 * answers, because one `db` can choose any of these for each request.
 *
 * @returns Undefined if something else can affect which rows the caller sees.
 */
export async function identifyReader({ db, tables }: AdminScope): Promise<string | undefined> {
  const { jobs, steps, workers, controls, limits, schedules, userSchedules, activity } = tables;
  const names = [jobs, steps, workers, controls, limits, schedules, userSchedules, activity];
  try {
    const [row] = await drizzleExecutor(db).run(IDENTIFY_READER({ tables: pgTextArray(names) }));
    return row?.["reader"] as string | undefined;
  } catch (error) {
    if (isPermissionDenied(error)) return undefined;
    throw error;
  }
}
