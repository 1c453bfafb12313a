import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { instantOrNull } from "../operate/stored-job.js";
import { template } from "../template.js";

/** An index, as PostgreSQL's catalog describes it. */
export interface IndexFacts {
  readonly name: string;
  /** False while it is being built, and for ever if building it was interrupted. */
  readonly isValid: boolean;
  /**
   * Every column that it uses: as a key, in an expression, in its predicate, or included beside the
   * key.
   */
  readonly columns: readonly string[];
}

/** A table, as PostgreSQL's catalog and statistics describe it. */
export interface TableFacts {
  readonly name: string;
  readonly indexes: readonly IndexFacts[];
  /** Its storage parameters, as `name=value`. */
  readonly settings: readonly string[];
  /** Counted since the statistics began. */
  readonly updates: number;
  readonly hotUpdates: number;
  readonly liveRows: number;
  readonly deadRows: number;
  /** The latest vacuum, by hand or automatic. Null if there was none since the statistics began. */
  readonly vacuumedAt: Date | null;
}

const indexes = `
  select json_agg(json_build_object('name', entry.relname, 'isValid', indisvalid and indisready, 'columns', (
    select json_agg(attname) from pg_attribute
    where attrelid = indrelid and (attnum = any(indkey) or attnum in (
      -- The catalog records the columns of expressions and predicates as dependencies only.
      select refobjsubid from pg_depend
      where classid = 'pg_class'::regclass and objid = indexrelid and refclassid = 'pg_class'::regclass and refobjid = indrelid
    ))
  ))) from pg_index join pg_class as entry on entry.oid = indexrelid where indrelid = relation.oid`;

const text = `
  select to_json(facts)::text as facts from (
    select relation.relname as name, reloptions as settings,
      (${indexes}) as indexes,
      n_tup_upd as updates, n_tup_hot_upd as hot_updates, n_live_tup as live_rows, n_dead_tup as dead_rows,
      date_part('epoch', greatest(last_vacuum, last_autovacuum)) * 1000 as vacuumed_at
    from pg_class as relation left join pg_stat_all_tables as stats on stats.relid = relation.oid
    where relation.relnamespace = (select oid from pg_namespace where nspname = $schema::text)
      and relation.relname = any($names::text::text[]) and relkind in ('r', 'p')
  ) as facts`;

/** What `to_json(row)::text` makes of it. */
interface FactsJson {
  readonly name: string;
  readonly settings: readonly string[] | null;
  readonly indexes: readonly IndexFacts[] | null;
  readonly updates: number | null;
  readonly hot_updates: number | null;
  readonly live_rows: number | null;
  readonly dead_rows: number | null;
  readonly vacuumed_at: number | null;
}

/**
 * Reads what the catalog and the statistics say about tables in the queue's schema. A table that
 * does not exist is left out. Reads no rows.
 */
export function tableFacts(
  tables: TableNames,
): (executor: Executor, names: readonly string[]) => Promise<readonly TableFacts[]> {
  const prepared = template("table_facts", text, tables);
  return async (executor, names) => {
    const values = { schema: tables.schema, names: textList(names) };
    return (await executor.run(prepared.bind(values))).map((row) => {
      const json: FactsJson = JSON.parse(String(row["facts"]));
      return {
        name: json.name,
        indexes: json.indexes ?? [],
        settings: json.settings ?? [],
        updates: json.updates ?? 0,
        hotUpdates: json.hot_updates ?? 0,
        liveRows: json.live_rows ?? 0,
        deadRows: json.dead_rows ?? 0,
        vacuumedAt: instantOrNull(json.vacuumed_at),
      };
    });
  };
}
