import type { Executor } from "../../drizzle/executor.js";
import { hasStatus, isDueLater, isOpen } from "../../row/states.js";
import { dueAt } from "../../row/transitions.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList } from "../list-literals.js";
import { template } from "../template.js";

const text = `
  with later as materialized (
    select job.id, given.place from {jobs} as job
    -- The version must be the same: a job that was claimed since may have been snoozed.
    join unnest($ids::text::bigint[], $versions::text::int[]) with ordinality as given (id, version, place)
      on job.id = given.id and job.lease_version = given.version
    where ${isOpen()} and ${hasStatus("queued")} and ${isDueLater()}
    for no key update of job skip locked
  )
  update {jobs} as job
  set ${dueAt("statement_timestamp() - ($count::int + 1 - later.place) * interval '1 microsecond'")}
  from later where job.id = later.id
  returning job.id`;

/** A job as it stands between two claims. */
export interface JobVersion {
  readonly id: number;
  readonly leaseVersion: number;
}

/**
 * Makes waiting jobs due now, in the given order. Jobs that were claimed since, and locked rows, keep their time. For tests.
 *
 * @returns How many jobs became due.
 */
export function makeDue(
  tables: TableNames,
): (executor: Executor, jobs: readonly JobVersion[]) => Promise<number> {
  const prepared = template("make_due", text, tables);
  return async (executor, jobs) => {
    const rows = await executor.run(
      prepared.bind({
        ids: integerList(jobs.map(({ id }) => id)),
        versions: integerList(jobs.map(({ leaseVersion }) => leaseVersion)),
        count: jobs.length,
      }),
    );
    return rows.length;
  };
}
