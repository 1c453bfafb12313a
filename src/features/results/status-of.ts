/** A job's status as an SQL expression, for the app's own queries. */
import { isSQLWrapper, type SQL, sql } from "drizzle-orm";
import { invalidOption } from "../../base/options.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobState } from "../../row/types.js";

/** The queue's `statusOf` method. */
export interface StatusOf {
  /**
   * Returns SQL for the present status of the job whose id is in `jobId`: a column of your table,
   * or another SQL expression. The status is null if the id is null, or if the job has been deleted
   * and has no journal entry.
   *
   * Like any query of your own, it checks no tenant. Do not let Drizzle cache the query, since it
   * does not notice when a job changes.
   *
   * @throws {QueueError} `INVALID_OPTION` if `jobId` is a plain value.
   * @example
   * import { bigint, pgTable } from "drizzle-orm/pg-core";
   *
   * const uploads = pgTable("uploads", { jobId: bigint("job_id", { mode: "number" }) });
   * await db.select({ status: queue.statusOf(uploads.jobId) }).from(uploads);
   */
  statusOf(
    this: void,
    jobId: { readonly _: { readonly data: number | bigint } | { readonly brand: `SQL${string}` } },
  ): SQL<JobState | null>;
}

export const createStatusOf =
  ({ jobs, journal }: TableNames): StatusOf["statusOf"] =>
  (jobId) => {
    if (!isSQLWrapper(jobId))
      throw invalidOption(
        "statusOf(): jobId",
        "a column or SQL. For an id, call admin.getJob",
        jobId,
      );
    // Drizzle may leave out the column's table, so it must not be in the scope of our own tables.
    return sql`(select coalesce(
      (select status from ${sql.raw(jobs)} as job where job.id = wanted.id),
      (select outcome from ${sql.raw(journal)} as entry where entry.id = wanted.id)
    ) from (select (${jobId})::bigint as id) as wanted)`;
  };
