/** Tells whether a requeue would reject a debounced job as `outdated`. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { canReadTable } from "../../row/installed.js";
import type { StoredJob } from "../../row/read.js";
import { isDebounced } from "../../row/states.js";

/** Finished jobs are not indexed by key, so a page reads only this many ids. A requeue reads all. */
const MAX_LATER_IDS = 100_000;

const hasLaterJobSql = (table: "jobs" | "journal"): string =>
  `exists (select from {${table}} where id > job.id and id <= job.id + ${MAX_LATER_IDS} and queue = job.queue and ordering_key = job.ordering_key)`;

const HAS_LATER_DEBOUNCED_JOB = statementByShape<boolean>(
  (readsJournal) => `has_later_debounced_job${readsJournal ? "_with_journal" : ""}`,
  (readsJournal) => `
  select case when superseded_at is not null then true
    when ${isDebounced()} then ${hasLaterJobSql("jobs")} ${readsJournal ? `or ${hasLaterJobSql("journal")}` : ""}
  end as outdated
  from {jobs} as job where id = $id::bigint`,
  "has_later_debounced_job",
);

export async function isOutdatedJob(
  executor: Executor,
  tables: TableNames,
  { id, status, orderingKey }: StoredJob,
): Promise<boolean> {
  if (orderingKey === null || (status !== "failed" && status !== "cancelled")) return false;
  const readsJournal = await canReadTable(executor, tables, "journal");
  const [row] = await executor.run(HAS_LATER_DEBOUNCED_JOB(tables, readsJournal, { id }));
  return row?.["outdated"] === true;
}
