/**
 * The retention settings that workers share through the database (ADR 0017).
 *
 * Invariant: a job's stored period is never removed. Only a definition that states a shorter period
 * shortens it, and only when no worker has had the longer one for a day. So a process with outdated
 * code cannot delete what the others keep.
 */
import type { Executor } from "../../db/executor.js";
import { readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobMap } from "../../define/job-definition.js";
import type { JobOutcome } from "../../row/types.js";
import { mergeDefinitions, pickDefinitions, type StoredDefinition } from "./stored-definitions.js";

/** Identifies the jobs with one outcome and name. `retention_idx` indexes the same expression. */
export const jobKind = (outcome: JobOutcome, name: string): string => `${outcome} ${name}`;
export const jobKindSql = (outcome = "outcome"): string => `(${outcome} || ' ' || name)`;

interface Period {
  readonly ms: number;
  /** When a worker last had this period, in epoch milliseconds on the database's clock. */
  readonly seenAtMs: number;
  /** Set if the definition no longer has the period. A longer default then takes precedence. */
  readonly isMinimum?: true;
}

type Periods = Readonly<Record<string, Period>>;

export interface StoredRetention {
  /** The periods from job definitions, by {@link jobKind}. See also `stored-definitions.ts`. */
  readonly jobs: Periods;
  /** The longest period for each setting of the workers' `retention`. */
  readonly defaults: Periods;
}

/** A worker's own periods in milliseconds. Null for a job that it runs, but has no period for. */
export type DeclaredPeriods = ReadonlyMap<string, number | null>;

const REFRESH_AFTER_MS = 3_600_000;
/** A day, plus the time by which `seenAtMs` may lag. */
const OUTDATED_AFTER_MS = 86_400_000 + REFRESH_AFTER_MS;

/** No queue has an empty name. */
export const RETENTION_ROW = "{limits} where queue = ''";

/** SQL for the stored period of the job in scope, or null. */
export const STORED_PERIOD_MS_SQL = `((select retention -> 'jobs' from ${RETENTION_ROW}) -> ${jobKindSql()} ->> 'ms')::float8`;

const READ_RETENTION = statement(
  "read_retention",
  `
  select (select retention::text from ${RETENTION_ROW}) as retention,
    round(date_part('epoch', statement_timestamp()) * 1000::float8)::bigint as now_ms`,
);

/** Returns no row if another worker has written since `$previous` was read. */
const STORE_RETENTION = statement(
  "store_retention",
  `
  insert into {limits} as stored (queue, retention) values ('', $retention::text::jsonb)
  on conflict (queue) do update set retention = excluded.retention
  where stored.retention is not distinct from $previous::text::jsonb
  returning queue`,
);

/** What a worker shares. */
interface Declared extends Readonly<Record<keyof StoredRetention, DeclaredPeriods>> {
  readonly definitions?: JobMap;
}

/**
 * Merges a worker's periods and definitions into the stored ones, and returns the result. Rarely
 * has to write.
 *
 * @param omitted The defaults that the worker did not state, which never replace a longer period.
 */
export async function shareRetention(
  executor: Executor,
  tables: TableNames,
  declared: Declared,
  omitted: readonly string[] = [],
): Promise<StoredRetention> {
  for (;;) {
    const [row] = await executor.run(READ_RETENTION(tables));
    const previous = typeof row?.["retention"] === "string" ? row["retention"] : null;
    const { jobs, defaults } = { jobs: {}, defaults: {}, ...readJson<StoredRetention>(previous) };
    const nowMs = Number(row?.["now_ms"]);
    const merged: StoredRetention = {
      jobs: mergePeriods(mergeDefinitions(jobs, declared.definitions ?? {}), declared.jobs, nowMs),
      defaults: mergePeriods(defaults, declared.defaults, nowMs, omitted),
    };
    const retention = JSON.stringify(merged);
    if (retention === JSON.stringify({ jobs, defaults })) return merged;
    const written = await executor.run(STORE_RETENTION(tables, { retention, previous }));
    if (written.length > 0) return merged;
  }
}

/** Reads what workers have stored about their jobs, by job name. */
export async function readStoredDefinitions(
  executor: Executor,
  tables: TableNames,
): Promise<Readonly<Record<string, StoredDefinition>>> {
  const [row] = await executor.run(READ_RETENTION(tables));
  return pickDefinitions(readJson<StoredRetention>(row?.["retention"])?.jobs ?? {});
}

function mergePeriods(
  stored: Periods,
  declared: DeclaredPeriods,
  nowMs: number,
  omitted: readonly string[] = [],
): Periods {
  const merged = { ...stored };
  for (const [key, ms] of declared) {
    const period = stored[key];
    if (ms === null) {
      if (period !== undefined) merged[key] = { ...period, isMinimum: true };
    } else if (period === undefined || shouldReplace(period, ms, nowMs, omitted.includes(key)))
      merged[key] = { ms, seenAtMs: nowMs };
  }
  return merged;
}

function shouldReplace(period: Period, ms: number, nowMs: number, isOmitted: boolean): boolean {
  const ageMs = nowMs - period.seenAtMs;
  if (ms < period.ms) return !isOmitted && ageMs > OUTDATED_AFTER_MS;
  return ms > period.ms || period.isMinimum === true || ageMs > REFRESH_AFTER_MS;
}
