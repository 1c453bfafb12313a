/** The work that only a duplicate needs. As part of the insert, it would slow down every enqueue. */
import type { Executor } from "../db/executor.js";
import { WAIT_FOR_STANDBY_SQL } from "../db/standby.js";
import { readJson, statementByShape } from "../db/statement.js";
import type { TableNames } from "../db/table-names.js";
import { OUTCOME_ACCESS_SQL, OUTCOME_BY_ACCESS, type OutcomeAccess } from "../row/deleted-key.js";
import { type InsertedJob, idempotencyKeyLookups, type NewJob } from "../row/insert.js";
import type { JobState } from "../row/types.js";

/** One result per job, in input order. Undefined for a job that was neither inserted nor found. */
export type InsertResults = readonly (InsertedJob | undefined)[];

const lookups = idempotencyKeyLookups("given.name", "given.key");

const CONFIRM_DUPLICATES = statementByShape<OutcomeAccess | undefined>(
  (access) => (access ? `read_deleted_outcomes_${access}` : "confirm_duplicates"),
  (access) => `
  select json_object_agg(place, coalesce(
      (select status from ${lookups.jobs} and id = given.id),
      (select ${access ? OUTCOME_BY_ACCESS[access] : "'processed'"} from ${lookups.processedKeys} and job_id = given.id)
    ))::text as statuses, ${OUTCOME_ACCESS_SQL} as access, ${WAIT_FOR_STANDBY_SQL} as durable
  from json_to_recordset($duplicates::text::json) as given (place integer, id bigint, name text, key text)`,
);

/**
 * Makes COMMIT wait for the standby, and replaces the status `processed`, which an insert returns
 * for a processed key, with the job's outcome. Sends no SQL if neither is needed.
 *
 * Outside a transaction, a failover may have lost a job since the insert found it. So the jobs are
 * looked up again, and one that is gone gets no result.
 */
export async function confirmDuplicates(
  executor: Executor,
  tables: TableNames,
  jobs: readonly NewJob[],
  { results, hasStandby }: { readonly results: InsertResults; readonly hasStandby: boolean },
): Promise<InsertResults> {
  const mustWait = hasStandby && !results.some((result) => result?.created);
  const duplicates = jobs.flatMap(({ name, idempotencyKey: key }, place) => {
    const { id, status, conflict } = results[place] ?? {};
    const isNeeded = mustWait || String(status) === "processed";
    return isNeeded && key !== null && conflict === false ? [{ place, id, name, key }] : [];
  });
  if (duplicates.length === 0) return results;
  const values = { duplicates: JSON.stringify(duplicates) };
  let [row] = await executor.run(CONFIRM_DUPLICATES(tables, undefined, values));
  if (String(row?.["statuses"]).includes("processed"))
    [row] = await executor.run(
      CONFIRM_DUPLICATES(tables, row?.["access"] as OutcomeAccess, values),
    );
  const statuses = readJson<Record<number, JobState | null>>(row?.["statuses"]);
  return results.map((result, place) => {
    const status = statuses?.[place];
    return result && status !== null ? { ...result, status: status ?? result.status } : undefined;
  });
}
