/**
 * The `doctor` check for old snapshots. They prevent vacuum from removing dead rows, which claims
 * then have to scan past.
 */

import { statement } from "../../db/statements/statement.js";
import { formatDuration } from "../../feature-admin/format.js";
import type { DoctorContext, Finding } from "./finding.js";

/** The age of a snapshot. The age in transactions is used if the server reports no start time. */
export interface SnapshotAge {
  readonly ms: number;
  readonly transactions: number;
}

/**
 * The age at which `doctor` starts to report a snapshot, as a hint. An old snapshot keeps vacuum
 * from removing dead rows, which slows down jobs with ordering keys. A warning needs a greater age,
 * because `pg_dump` or a reporting query can take this long.
 */
const MIN_AGE_TO_REPORT: SnapshotAge = { ms: 60_000, transactions: 10_000 };
const MIN_AGE_TO_WARN: SnapshotAge = { ms: 600_000, transactions: 1_000_000 };

/** A session, prepared transaction, replication slot or standby that holds back vacuum. */
export interface SnapshotHolder {
  readonly kind: "process" | "prepared" | "slot" | "standby";
  /**
   * The backend's pid (the WAL sender's for a standby), or the prepared transaction or slot name.
   */
  readonly id: string;
  readonly role: string | null;
  readonly application: string | null;
  readonly database: string | null;
  /** The backend's state in `pg_stat_activity`. Null if the connected role cannot see it. */
  readonly state: string | null;
  /** The transaction's age. Null for slots, standbys, and backends that the role cannot inspect. */
  readonly ms: number | null;
  readonly transactions: number;
}

/**
 * A transaction holds back vacuum in its own database, and in all databases once it has written.
 * `xid_age` is the age of its transaction id and `xmin_age` the age of its snapshot. Any role can
 * read both.
 */
const SNAPSHOT_HOLDERS_SQL = `
  select case when pid in (select pid from pg_stat_replication) then 'standby' else 'process' end as kind, pid::text as id,
    usename::text as role, application_name as application, datname::text as database, state, xact_start as since,
    age(backend_xid) as xid_age, age(backend_xmin) as xmin_age
  from pg_stat_activity
  where (backend_xid is not null or backend_xmin is not null and coalesce(datname = current_database(), true))
    -- Vacuums do not hold back vacuum (autovacuum has no role). For a parallel query, report only the leader.
    and usename is not null and pid not in (select pid from pg_stat_progress_vacuum)
    and leader_pid is null and pid <> pg_backend_pid()
  union all
  select 'prepared', gid, owner::text, null, database::text, null, prepared, age(transaction), null from pg_prepared_xacts
  union all
  select 'slot', slot_name::text, null, null, null, null, null, null, age(xmin) from pg_replication_slots where xmin is not null`;

const FIND_SNAPSHOT_HOLDERS = statement(
  "find_snapshot_holders",
  `
  with holder as materialized (${SNAPSHOT_HOLDERS_SQL})
  select to_json(oldest)::text as holder from (
    select kind, id, role, application, database, state, greatest(xid_age, xmin_age) as transactions,
      date_part('epoch', statement_timestamp() - since) * 1000::float8 as ms
    from holder
    where coalesce(
      since <= statement_timestamp() - $ms::float8 * interval '1 millisecond',
      -- New snapshots inherit the xmin of the oldest writing transaction, so report only that transaction.
      xid_age >= $transactions::int or xmin_age >= $transactions::int and xmin_age > all(select xid_age from holder where xid_age is not null)
    )
    order by transactions desc, since, id limit 5
  ) as oldest`,
);

/**
 * Finds what holds back vacuum: the holders of the five oldest snapshots that have reached the
 * given age. Reads only system views.
 */
export async function findSnapshotHolders(
  { executor, tables }: DoctorContext,
  { ms, transactions }: SnapshotAge,
): Promise<readonly SnapshotHolder[]> {
  const rows = await executor.run(FIND_SNAPSHOT_HOLDERS(tables, { ms, transactions }));
  return rows.map((row): SnapshotHolder => JSON.parse(String(row["holder"])));
}

export const checkSnapshots = async (queue: DoctorContext): Promise<readonly Finding[]> =>
  (await findSnapshotHolders(queue, MIN_AGE_TO_REPORT)).map(toSnapshotFinding);

/**
 * Builds a finding that identifies a snapshot's holder and explains how to release the snapshot.
 */
export function toSnapshotFinding(holder: SnapshotHolder): Finding {
  const { kind, id, application, ms, transactions } = holder;
  const label = `${id}${application ? ` ("${application}")` : ""}`;
  const age =
    ms === null ? `${transactions.toLocaleString("en")} transactions` : formatDuration(ms);
  const { fact, remedy } = {
    process: {
      fact: `Process ${label} has had a transaction open for ${age}`,
      remedy: `If it is stuck, terminate it: select pg_terminate_backend(${id});`,
    },
    prepared: {
      fact: `The prepared transaction ${label} has been pending for ${age}`,
      remedy:
        "Let its coordinator finish it. If that is gone, run commit prepared or rollback prepared in its database, whichever its other participants did.",
    },
    slot: {
      fact: `The replication slot ${label} is retaining an old snapshot`,
      remedy: `If its replica no longer exists: select pg_drop_replication_slot(…); Otherwise: ${STANDBY_REMEDY}`,
    },
    standby: {
      fact: `The standby behind process ${label} is retaining an old snapshot`,
      remedy: STANDBY_REMEDY,
    },
  }[kind];
  const isTooOld =
    ms === null ? transactions >= MIN_AGE_TO_WARN.transactions : ms >= MIN_AGE_TO_WARN.ms;
  return {
    level: isTooOld ? "warning" : "hint",
    check: "open_transaction",
    fact: `${fact}. Until it ends, vacuum cannot remove dead rows, and jobs with ordering keys slow down. ${describeSnapshotHolder(holder, age)}`,
    remedy,
  };
}

const STANDBY_REMEDY =
  "Cancel the long-running query on the standby, or turn off hot_standby_feedback there.";

function describeSnapshotHolder(
  { kind, role, database, state }: SnapshotHolder,
  age: string,
): string {
  if (kind === "slot" || kind === "standby") return `Its snapshot is ${age} old.`;
  const owner = `It belongs to the role ${role} in the database ${database}`;
  if (kind === "prepared") return `${owner}.`;
  return state === null
    ? `${owner}. Viewing its state and start time requires pg_read_all_stats.`
    : `${owner}, and is ${state}.`;
}
