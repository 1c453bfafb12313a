/**
 * Reads a job and its steps for display. Their long numbers are protected from rounding, so print
 * their data with `toSanitizedJson`.
 */

import { getJob } from "../../admin/jobs/stored-job-sql.js";
import { protectNumbers } from "../../admin/json-text.js";
import { type JobToCorrect, readJobToCorrect } from "../../admin/requeue/correction.js";
import { completeStory } from "../../admin/story/sql.js";
import type { Story } from "../../admin/story/story.js";
import { MAX_INT32 } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import { toExecutor } from "../../feature-admin/arguments.js";
import { listSteps, NO_STEPS, type StoredSteps } from "../../features/steps/admin.js";
import {
  getStepDetails,
  type StepDetails,
  type StepDetailsRequest,
} from "../../features/steps/sql/details.js";
import type { StoredJobDetails } from "../../row/read.js";
import type { AdminScope } from "../scope.js";

type Database = Pick<AdminScope, "db" | "tables">;

export interface JobRun extends StoredSteps {
  readonly job: StoredJobDetails;
  readonly story: Story;
}

const APP_DATA = ["payload", "context", "result", "wrappedValue"];

/** Protects the numbers of a statement whose rows have all their data in one JSON column. */
const protecting = ({ db }: Database, column: string): Executor => ({
  async run(statement) {
    const rows = await toExecutor("getJob", db).run(statement);
    return rows.map((row) =>
      column in row ? { ...row, [column]: protectNumbers(String(row[column]), APP_DATA) } : row,
    );
  },
});

/** @param maxValueBytes Larger step values are omitted. */
export async function readJobRun(
  scope: Database,
  id: number,
  maxValueBytes = MAX_INT32,
): Promise<JobRun | undefined> {
  const job = await getJob(protecting(scope, "job"), scope.tables, id);
  if (job === undefined) return undefined;
  const options = { onlyOpen: false, maxValueBytes };
  const stored = job.hasSteps
    ? await listSteps(protecting(scope, "found"), scope.tables, id, options)
    : NO_STEPS;
  const story = await completeStory(
    toExecutor("getJob", scope.db),
    scope.tables,
    job,
    stored.steps,
  );
  return { job, ...stored, story };
}

export const readStepDetails = (
  scope: Database,
  id: number,
  request: StepDetailsRequest,
): Promise<readonly StepDetails[]> =>
  getStepDetails(protecting(scope, "details"), scope.tables, id, request);

/** A job as the form that corrects its payload shows it. */
export type JobToEdit = JobRun & Pick<JobToCorrect, "payloadText" | "hasSteps">;

export async function readJobToEdit(scope: Database, id: number): Promise<JobToEdit | undefined> {
  const stored = await readJobToCorrect(toExecutor("requeue", scope.db), scope.tables, id);
  const run = stored && (await readJobRun(scope, id, 0));
  return run && { ...run, payloadText: stored.payloadText, hasSteps: stored.hasSteps };
}
