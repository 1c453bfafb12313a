/** Asks PostgreSQL whether an app's function or operator could capture a call in our SQL. */
import type pg from "pg";

const TYPES =
  "bool,int2,int4,int8,float4,float8,numeric,text,varchar,name,char,bytea,json,jsonb,timestamptz,interval,oid,regclass,xid,xid8,tid,uuid,bit,int8range,record";

/**
 * Adds a procedure for each built-in function, and a shell operator for each operator and pair of
 * types. A statement that resolves to one fails to parse. Copying catalog rows takes a fraction of
 * the time of so many CREATE statements.
 */
const CREATE_LOOK_ALIKES = `
  create schema functions;
  create temp table copies as select * from pg_proc where pronamespace = 'pg_catalog'::regnamespace;
  update copies set oid = oid::int + 1000000000, pronamespace = 'functions'::regnamespace, prokind = 'p';
  insert into pg_proc select * from copies;

  create schema operators;
  with types as (select unnest(array[oid, typarray]) as id from pg_type where typname = any('{${TYPES}}'))
  insert into pg_operator
  select 1000000000 + row_number() over (), name, 'operators'::regnamespace, 10, 'b', false, false, a.id, b.id, 0, 0, 0, 0, 0, 0
  from unnest('{+,-,*,/,%,^,<,>,=,<=,>=,<>,~~,!~~,~~*,!~~*,||,->>,@>}'::name[]) as name, types as a, types as b;

  set search_path = functions, pg_catalog, operators`;

/** Fills the client's database with look-alikes, and puts them in its `search_path`. */
export async function createLookAlikes(client: pg.ClientBase): Promise<void> {
  await client.query(CREATE_LOOK_ALIKES);
}

/** Parses a statement without running it. Returns the error and the SQL around it, if it fails. */
export async function findCapture(client: pg.ClientBase, sql: string): Promise<string | undefined> {
  const text = `prepare checked as ${sql}; deallocate checked`;
  try {
    await client.query(text);
    return undefined;
  } catch (error) {
    const { message, position } = error as pg.DatabaseError;
    const at = Number(position) - 1;
    return `${message}: ${text.slice(Math.max(0, at - 60), at)}▶${text.slice(at, at + 50)}`;
  }
}
