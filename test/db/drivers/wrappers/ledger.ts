/** The app's table. Each row records the role and the settings with which it was written. */
import { sql } from "drizzle-orm";
import { pgTable, text } from "drizzle-orm/pg-core";
import { queryRows, runStatements, uniqueRole } from "../../../support/roles.js";
import type { Db, Tx } from "./stacks.js";

export const TENANT_ROLE = uniqueRole("tenant");
/** Has no privileges on the queue's tables. */
export const RESTRICTED_ROLE = uniqueRole("restricted");

export const setTenantSql = (scope: "local" | "session", role = TENANT_ROLE): string =>
  `select set_config('app.tenant', 'acme', ${scope === "local"}), set_config('role', '${role}', ${scope === "local"})`;
export const RESET_TENANT_SQL =
  "select set_config('app.tenant', '', false), set_config('role', 'none', false)";
export const AUDIT_SQL = "insert into ledger (note) values ('audit')";
export const DEADLOCK_SQL = "do $$ begin raise deadlock_detected; end $$";
const APP_LOCK = "pg_advisory_xact_lock(hashtext(current_setting('application_name')))";
export const WAIT_FOR_LOCK_SQL = `select ${APP_LOCK}::text`;

const ledger = pgTable("ledger", { note: text() });

export const buildWrite = (tx: Tx, note: string | null) => tx.insert(ledger).values({ note });

export async function write(tx: Tx, note: string): Promise<void> {
  await buildWrite(tx, note);
}

export const createLedger = (db: Db): Promise<void> =>
  runStatements(
    db,
    `create table ledger (
       id int generated always as identity,
       note text not null,
       app text default current_setting('application_name'),
       role text default current_setting('role'),
       tenant text default nullif(current_setting('app.tenant', true), ''),
       isolation text default current_setting('transaction_isolation'))`,
    `create function at_commit() returns trigger language plpgsql as $$ begin
       if new.note = 'conflict at commit' then raise serialization_failure; end if;
       if new.note = 'wait at commit' then perform ${APP_LOCK}; end if;
       if new.note = 'second' then insert into ledger (note) values ('deferred trigger'); end if;
       return null;
     end $$`,
    `create constraint trigger at_commit after insert on ledger
       initially deferred for each row execute function at_commit()`,
    "create sequence query_calls",
    `create role ${TENANT_ROLE}`,
    `create role ${RESTRICTED_ROLE}`,
    `grant all on all tables in schema public to ${TENANT_ROLE}`,
    `grant all on all sequences in schema public to ${TENANT_ROLE}`,
    `grant all on ledger to ${RESTRICTED_ROLE}`,
  );

/** Deletes an app's committed rows, and returns them in insertion order. */
export async function takeRows(db: Db, appName: string): Promise<string[]> {
  const { rows } = await db.execute<{ line: string }>(sql`
    with taken as (delete from ledger where app = ${appName} returning *)
    select concat_ws(' | ', note, role, tenant, isolation) as line from taken order by id`);
  return rows.map(({ line }) => line);
}

/** What a transaction inherits from the previous user of its connection. */
export async function readSessionState(tx: Tx): Promise<unknown> {
  const [row] = await queryRows(
    tx,
    `select concat_ws(' | ', current_setting('role'), nullif(current_setting('app.tenant', true), ''),
       current_setting('statement_timeout'), current_setting('lock_timeout'),
       current_setting('idle_in_transaction_session_timeout'), current_setting('transaction_isolation'),
       pg_current_xact_id_if_assigned()) as state`,
  );
  return row?.["state"];
}
