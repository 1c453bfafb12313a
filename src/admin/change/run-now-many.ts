/** `admin.runNowMany`, which can leave sleeping and delayed jobs alone. */

import { assertKnownOptions, checkBoolean } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import type { AdminQueueConfig, ByOrderingKey } from "../../feature-admin/arguments.js";
import type { ById } from "../../feature-admin/job-tenants.js";
import { type ByTags, isTagSelector } from "../jobs/tag-lookup.js";
import { createOneAndManyMethods, type JobResult } from "./change-jobs.js";
import { type RunNowResult, runJobsNow, runUnscheduledJobsNow } from "./sql.js";

/** The options of `runNowMany`. */
export interface RunNowOptions {
  /**
   * Only ends retry backoffs. Jobs that are sleeping or due later are left alone and omitted from
   * the results, even if they began to sleep after you listed them. If a job retries one step while
   * another sleeps, the retry runs and the sleep continues.
   * @default true if the jobs are selected by tags with `retrying: true`, otherwise false
   */
  readonly skipScheduled?: boolean | undefined;
}

export async function runNowMany(
  queue: AdminQueueConfig,
  db: PgExecutor,
  jobs: readonly (number | ById)[] | ByOrderingKey | ByTags,
  options: RunNowOptions = {},
): Promise<readonly JobResult<RunNowResult>[]> {
  assertKnownOptions("runNowMany()", options, ["skipScheduled"]);
  const { skipScheduled = isTagSelector(jobs) && jobs.retrying === true } = options;
  checkBoolean("runNowMany(): skipScheduled", skipScheduled);
  const change = skipScheduled ? runUnscheduledJobsNow : runJobsNow;
  const results = await createOneAndManyMethods(queue, "runNow", change).many(db, jobs);
  return results.filter((job): job is JobResult<RunNowResult> => job.answer !== "scheduled");
}
