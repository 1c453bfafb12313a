import type pg from "pg";
import { followUpJobNumber } from "../plan/numbers.js";

/**
 * Each job transfers one unit from side a to side b. This many accounts keep lock conflicts rare.
 */
export const ACCOUNTS_PER_SIDE = 256;

/**
 * The ledger tables record the history of a run for the checker. They deliberately lack unique
 * constraints, so that duplicates are detected instead of prevented.
 */
const LEDGER_TABLES_SQL = `
  create schema ledger;
  create table ledger.orders (no bigint not null, job_id bigint not null, who text not null);
  create table ledger.effects (
    no bigint not null, job_id bigint not null, attempt int not null, version int not null,
    who text not null, xid xid8 not null default pg_current_xact_id());
  create table ledger.outside (like ledger.effects including defaults);
  create index on ledger.outside (job_id);
  create table ledger.step_effects (
    job_id bigint not null, round int not null default 0, name text not null, version int not null, who text not null,
    xid xid8 not null default pg_current_xact_id());
  create table ledger.steps (
    seq bigint generated always as identity primary key, statement_at timestamptz not null, xid xid8 not null, who text not null,
    job_id bigint not null, kind text not null, name text not null, is_ended boolean not null, value jsonb,
    round int not null, version int, status text, lease_until timestamptz);
  create table ledger.accounts (id int primary key, side text not null, balance bigint not null);
  insert into ledger.accounts select id, 'a', 0 from generate_series(1, ${ACCOUNTS_PER_SIDE}) as id;
  insert into ledger.accounts select id + ${ACCOUNTS_PER_SIDE}, 'b', 0 from generate_series(1, ${ACCOUNTS_PER_SIDE}) as id;
  create table ledger.audit (
    seq bigint generated always as identity primary key, at timestamptz not null, statement_at timestamptz not null,
    xid xid8 not null, who text not null, app text not null, op text not null,
    job_id bigint not null, no bigint not null, name text not null, old jsonb, new jsonb,
    has_steps boolean not null, has_line boolean not null, is_converted boolean not null, writes_progress boolean not null)`;

/** SQL for how often `job` has restarted. */
const RESTART_COUNT_SQL = "coalesce((job.payload ->> 'round')::int, 0)";

/**
 * SQL for the number of centuries that 0.2.0 added to the due time of `job`. No test job is really
 * due in those years. The harness has its own decoding because it verifies the library's.
 */
const SHIFTED_CENTURIES_SQL = `case when job.available_at not between '2110-01-01Z' and '2640-01-01Z' then 0
  when job.available_at < '2310-01-01Z' then 1 when job.available_at < '2500-01-01Z' then 3 else 5 end`;

/** SQL for the due time of `job`. Waits without a timeout are all clamped to the year 2100. */
const DUE_AT_SQL = `least(job.available_at - interval '876576 hours' * ${SHIFTED_CENTURIES_SQL}, '2100-01-01Z')`;

/** Records every change to a job row, with the session that made it. */
const JOB_AUDIT_SQL = `
  create function ledger.facts(job public.queue_jobs) returns jsonb language sql immutable as $$
    select jsonb_build_object('status', job.status, 'version', job.lease_version, 'attempts', job.attempts,
      'maxAttempts', job.max_attempts, 'queue', job.queue, 'priority', job.priority,
      'dueMs', extract(epoch from ${DUE_AT_SQL}) * 1000, 'leaseMs', extract(epoch from job.lease_until) * 1000,
      'lockedBy', job.locked_by, 'expired', job.expired_leases, 'isUnwanted', job.cancel_requested_at is not null,
      'isBlocked', job.blockers <> 0,
      'limitKey', coalesce(job.limit_key, job.fair_key), 'round', ${RESTART_COUNT_SQL})
  $$;
  create function ledger.is_old(job public.queue_jobs) returns boolean language sql immutable as $$
    select job.limit_key is not null or ${SHIFTED_CENTURIES_SQL} > 0
  $$;
  -- A job that follows another one has that one's payload within its own.
  create function ledger.no_of(payload jsonb) returns bigint language sql immutable as $$
    select coalesce((payload ->> 'no')::bigint, (payload -> 'payload' ->> 'no')::bigint + ${followUpJobNumber(0)})
  $$;
  create function ledger.watch() returns trigger language plpgsql security definer set search_path = '' as $$
  declare
    row public.queue_jobs := coalesce(new, old);
  begin
    -- Not a job of the fleet's.
    if ledger.no_of(row.payload) is null then
      return null;
    end if;
    insert into ledger.audit (at, statement_at, xid, who, app, op, job_id, no, name, old, new, has_steps, has_line, is_converted, writes_progress)
    values (pg_catalog.clock_timestamp(), pg_catalog.statement_timestamp(), pg_catalog.pg_current_xact_id(),
      coalesce(pg_catalog.current_setting('crash.who', true), 'nobody'),
      pg_catalog.current_setting('application_name'), tg_op, row.id, ledger.no_of(row.payload), row.name,
      case when tg_op <> 'INSERT' then ledger.facts(old) end, case when tg_op <> 'DELETE' then ledger.facts(new) end,
      row.parent_id is not null or exists (select from public.queue_steps where job_id = row.id),
      row.line_checked_at is not null or row.limit_key is not null,
      tg_op = 'UPDATE' and ledger.is_old(old) and not ledger.is_old(new),
      pg_catalog.current_query() ~ '^(/[*] drizzle-queue:write_progress |with reported as)');
    return null;
  end $$;
  create trigger watch after insert or update or delete on public.queue_jobs
    -- For tests that let time pass. To switch triggers off would discard every plan of the session.
    for each row when (current_setting('crash.unwatched', true) is distinct from 'on') execute function ledger.watch()`;

/**
 * Records the writer and job state for each step. A rewrite after a lost response is not recorded.
 */
const STEP_AUDIT_SQL = `
  create function ledger.watch_steps() returns trigger language plpgsql security definer set search_path = '' as $$
  begin
    insert into ledger.steps (statement_at, xid, who, job_id, kind, name, is_ended, value, round, version, status, lease_until)
    select pg_catalog.statement_timestamp(), pg_catalog.pg_current_xact_id(),
      coalesce(pg_catalog.current_setting('crash.who', true), 'nobody'),
      new.job_id, new.kind, new.name, new.ended_at is not null, new.value, ${RESTART_COUNT_SQL},
      job.lease_version, job.status, job.lease_until
    from (select) as one left join public.queue_jobs as job on job.id = new.job_id;
    return null;
  end $$;
  create trigger watch_new after insert on public.queue_steps for each row execute function ledger.watch_steps();
  create trigger watch_end after update on public.queue_steps for each row
    when (old.ended_at is null and new.ended_at is not null) execute function ledger.watch_steps()`;

/** Records each output row with its writer and the job's state. */
const OUTPUT_AUDIT_SQL = `
  create table ledger.output (
    job_id bigint not null, version int not null, number int not null, who text not null, chunks_from int, chunks json,
    job_version int, status text);
  create function ledger.watch_output() returns trigger language plpgsql security definer set search_path = '' as $$
  begin
    insert into ledger.output
    select new.job_id, new.lease_version, new.number, coalesce(pg_catalog.current_setting('crash.who', true), 'nobody'),
      new.chunks_from, new.chunks::json, job.lease_version, job.status
    from (select) as one left join public.queue_jobs as job on job.id = new.job_id;
    return null;
  end $$;
  create trigger watch after insert on public.queue_output for each row execute function ledger.watch_output()`;

/** Records limit overrides, and the snapshot of each claim from the rate-limited queue. */
const RATE_AUDIT_SQL = `
  create table ledger.limits (
    seq bigint generated always as identity, xid xid8 not null default pg_current_xact_id(),
    limit_key text not null, value jsonb not null);
  create table ledger.rated_claims (
    seq bigint generated always as identity, statement_at timestamptz not null, snapshot pg_snapshot not null,
    job_id bigint not null, version int not null, limit_key text not null);
  create function ledger.watch_rated() returns trigger language plpgsql security definer set search_path = '' as $$
  begin
    insert into ledger.rated_claims (statement_at, snapshot, job_id, version, limit_key)
    values (pg_catalog.statement_timestamp(), pg_catalog.current_setting('crash.snapshot')::pg_catalog.pg_snapshot,
      new.id, new.lease_version, new.fair_key);
    return null;
  end $$;
  create trigger watch_rated after update on public.queue_jobs for each row
    when (new.queue = 'rated' and new.status = 'running' and new.lease_version > old.lease_version
      -- The condition runs under the claim's snapshot. The function gets a later one.
      and set_config('crash.snapshot', pg_current_snapshot()::text, true) is not null)
    execute function ledger.watch_rated()`;

/** Creates the ledger beside the queue's tables. */
export async function createLedger(client: pg.Client): Promise<void> {
  await client.query(LEDGER_TABLES_SQL);
  await client.query(JOB_AUDIT_SQL);
  await client.query(STEP_AUDIT_SQL);
  await client.query(OUTPUT_AUDIT_SQL);
  await client.query(RATE_AUDIT_SQL);
}
