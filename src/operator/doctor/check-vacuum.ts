/** `doctor` checks for vacuum, storage settings and HOT updates. */

import type { Executor } from "../../db/executor.js";
import { pgTextArray, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { formatDuration, formatList } from "../../feature-admin/format.js";
import { epochMsToDateOrNull } from "../../row/read.js";
import { STORAGE_SETTINGS } from "../../row/storage.js";
import type { ServerInfo } from "./check-server.js";
import { type Finding } from "./finding.js";

/** Minimum number of updates for the HOT update ratio to be meaningful. */
const MIN_UPDATES_FOR_RATIO = 100_000;
/**
 * The lowest acceptable fraction of HOT updates on the jobs table. About half is normal: the update
 * that claims a job should be HOT, but the update that finishes it cannot be.
 */
const MIN_HOT_UPDATE_RATIO = 0.4;
/**
 * Minimum number of dead rows for `doctor` to report. Fewer cost little, and vacuum may already be
 * removing them.
 */
const DEAD_ROWS_THRESHOLD = 100_000;

/** Checks that vacuum keeps up with the jobs table, and that enough updates are HOT. */
export function checkVacuum(
  jobs: TableInfo,
  server: ServerInfo,
  tables: TableNames,
): readonly Finding[] {
  const found = [
    checkAutovacuumEnabled(jobs, server, tables),
    checkDeadRows(jobs, server, tables),
    checkStorageSettings(jobs) ?? checkHotUpdateRatio(jobs, tables),
  ];
  return found.filter((finding) => finding !== undefined);
}

function checkAutovacuumEnabled(
  jobs: TableInfo,
  { hasAutovacuum }: ServerInfo,
  tables: TableNames,
): Finding | undefined {
  const isOff = jobs.settings.some((setting) => /^autovacuum_enabled=(f|off|no|0)/.test(setting));
  if (hasAutovacuum && !isOff) return undefined;
  return {
    level: "error",
    check: "autovacuum",
    fact: `Autovacuum is off for ${hasAutovacuum ? jobs.name : "the whole server"}: dead rows will accumulate and slow down claims.`,
    remedy: hasAutovacuum
      ? `alter table ${tables.jobs} reset (autovacuum_enabled);`
      : "Set autovacuum and track_counts to on in the server's configuration.",
  };
}

function checkDeadRows(
  { name, deadRows: dead, liveRows, vacuumedAt }: TableInfo,
  { now }: ServerInfo,
  tables: TableNames,
): Finding | undefined {
  // By default, autovacuum starts at 20 % dead rows. At twice that, it is falling behind.
  if (dead < DEAD_ROWS_THRESHOLD || dead < 0.4 * liveRows) return undefined;
  const last =
    vacuumedAt === null ? "never" : `${formatDuration(Number(now) - Number(vacuumedAt))} ago`;
  return {
    level: "warning",
    check: "dead_rows",
    fact: `${name} has ${dead.toLocaleString("en")} dead rows and ${liveRows.toLocaleString("en")} live rows. Last vacuum: ${last}.`,
    remedy: `Run vacuum (verbose) ${tables.jobs}; to see what prevents cleanup, such as an open transaction. To vacuum more often, apply the storage settings: drizzle-queue sql.`,
  };
}

/**
 * The start of the advice for a jobs table without any storage parameters. Workers apply the
 * recommended parameters only to such a table. `checkStorageSettings` appends the rest.
 */
const STORAGE_SETTINGS_ADVICE =
  "The first worker to start applies them if its role owns the table. If they are still missing after that, add";

/**
 * Reports recommended storage parameters that the jobs table lacks. Their values are not compared,
 * since an operator may have tuned them.
 */
function checkStorageSettings(jobs: TableInfo): Finding | undefined {
  const wanted = STORAGE_SETTINGS.map((setting) => setting.replace(/ = .*/, ""));
  const missing = wanted.filter((name) => !jobs.settings.some((set) => set.startsWith(`${name}=`)));
  if (missing.length === 0) return undefined;
  return {
    level: "hint",
    check: "storage_settings",
    fact: `${jobs.name} is missing the storage settings ${formatList(missing)}, so each job causes 1.3 to 1.6 times the server load.`,
    remedy: `${jobs.settings.length === 0 ? STORAGE_SETTINGS_ADVICE : "Add"} the output of this command to a migration: drizzle-queue sql`,
  };
}

function checkHotUpdateRatio(
  { name, updates, hotUpdates: hot }: TableInfo,
  tables: TableNames,
): Finding | undefined {
  if (updates < MIN_UPDATES_FOR_RATIO || hot / updates >= MIN_HOT_UPDATE_RATIO) return undefined;
  return {
    level: "warning",
    check: "hot_updates",
    fact: `Only ${Math.round((100 * hot) / updates)} % of the updates to ${name} were HOT. The rest wrote to every index.`,
    remedy: `A long-running transaction or a custom index may be the cause. After fixing it, run select pg_stat_reset_single_table_counters('${tables.jobs}'::regclass); and check again tomorrow.`,
  };
}

/** An index, as PostgreSQL's catalog describes it. */
export interface IndexInfo {
  readonly name: string;
  /** False while the index is being built, and permanently if the build was interrupted. */
  readonly isValid: boolean;
  /** All columns that the index uses in its key, expressions, predicate or INCLUDE clause. */
  readonly columns: readonly string[];
}

/** A table, as PostgreSQL's catalog and statistics describe it. */
export interface TableInfo {
  readonly name: string;
  readonly indexes: readonly IndexInfo[];
  /** The table's storage parameters, as `name=value`. */
  readonly settings: readonly string[];
  /** Row updates since the last statistics reset. */
  readonly updates: number;
  readonly hotUpdates: number;
  readonly liveRows: number;
  readonly deadRows: number;
  /** The last manual or automatic vacuum. Null if there was none since the statistics reset. */
  readonly vacuumedAt: Date | null;
}

const TABLE_INDEXES_SQL = `
  select json_agg(json_build_object('name', entry.relname, 'isValid', indisvalid and indisready, 'columns', (
    select json_agg(attname) from pg_attribute
    where attrelid = indrelid and (attnum = any(indkey) or attnum in (
      -- The catalog records the columns of expressions and predicates as dependencies only.
      select refobjsubid from pg_depend
      where classid = 'pg_class'::regclass::oid and objid = indexrelid and refclassid = 'pg_class'::regclass::oid and refobjid = indrelid
    ))
  ))) from pg_index join pg_class as entry on entry.oid = indexrelid where indrelid = relation.oid`;

const READ_TABLE_INFO = statement(
  "read_table_info",
  `
  select to_json(info)::text as info from (
    select relation.relname as name, coalesce(reloptions, '{}') as settings,
      coalesce((${TABLE_INDEXES_SQL}), '[]') as indexes,
      coalesce(n_tup_upd, 0) as updates, coalesce(n_tup_hot_upd, 0) as "hotUpdates",
      coalesce(n_live_tup, 0) as "liveRows", coalesce(n_dead_tup, 0) as "deadRows",
      date_part('epoch', greatest(last_vacuum, last_autovacuum)) * 1000::float8 as "vacuumedAt"
    from pg_class as relation left join pg_stat_all_tables as stats on stats.relid = relation.oid
    where relation.relnamespace = (select oid from pg_namespace where nspname = $schema::text)
      and relation.relname = any($names::text::text[]) and relkind in ('r', 'p')
  ) as info`,
);

/**
 * Reads catalog data and statistics for tables in the queue's schema, without scanning them. Omits
 * tables that do not exist.
 */
export async function readTableInfo(
  executor: Executor,
  tables: TableNames,
  names: readonly string[],
): Promise<readonly TableInfo[]> {
  const values = { schema: tables.schema, names: pgTextArray(names) };
  const rows = await executor.run(READ_TABLE_INFO(tables, values));
  return rows.map((row) => {
    const json = JSON.parse(String(row["info"]));
    return { ...json, vacuumedAt: epochMsToDateOrNull(json.vacuumedAt) };
  });
}
