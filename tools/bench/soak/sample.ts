import type pg from "pg";

export interface TableSample {
  readonly name: string;
  readonly tableMiB: number;
  readonly indexMiB: number;
  readonly liveRows: number;
  readonly deadRows: number;
}

interface ServerSample {
  readonly tables: readonly TableSample[];
  readonly connections: number;
}

/** The state of the long run at one moment. */
export interface SoakSample extends ServerSample {
  readonly minute: number;
  readonly enqueued: number;
  /** By worker. The first one is never replaced. */
  readonly heapsMiB: readonly number[];
  /** Of the jobs that started since the previous sample. NaN if none did. */
  readonly startP50Ms: number;
  readonly startP99Ms: number;
}

/** Reads only statistics, because scanning the tables would remove some of their dead rows. */
const SAMPLE_SQL = `
  select json_agg(json_build_object(
      'name', relname,
      'tableMiB', pg_table_size(relid) / 2 ^ 20,
      'indexMiB', pg_indexes_size(relid) / 2 ^ 20,
      'liveRows', n_live_tup,
      'deadRows', n_dead_tup) order by relname) as tables,
    (select count(*)::int from pg_stat_activity
      where datname = current_database() and backend_type = 'client backend'
        and pid <> pg_backend_pid()) as connections
  from pg_stat_user_tables
  where starts_with(relname, 'queue_')`;

export const sampleServer = async (observer: pg.Client): Promise<ServerSample> =>
  (await observer.query(SAMPLE_SQL)).rows[0];
