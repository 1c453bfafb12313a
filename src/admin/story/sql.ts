/** Reads the story of a job. Takes no locks. */
import type { Executor } from "../../db/executor.js";
import { pgIntArray, readIntegers, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { listSteps, type StoredStep } from "../../features/steps/admin.js";
import type { StoredJobDetails } from "../../row/read.js";
import { belongsToCurrentJob } from "../../row/steps.js";
import { getJob } from "../jobs/stored-job-sql.js";
import { buildStory, type Story, type Traces } from "./story.js";

const READ_TRACES = statement(
  "read_traces",
  `
  select jsonb_strip_nulls(jsonb_build_object(
    'restartedAtMs', (
      select date_part('epoch', max(ended_at)) * 1000::float8 from {steps} as step
      where job_id = job.id and kind = 'start' and ${belongsToCurrentJob("step")}
    ),
    'reported', jsonb_path_query_array(progress, '$.steps.named[*] ? (@.forMs >= 0 && @.name.type() == "string")'), 'reportedAtMs', progress -> 'stepsAtMs',
    'failedAt', jsonb_path_query_array(error_history, '$[*] ? (@.isFinal == true).at')
  ))::text as traces
  from {jobs} as job where id = $id::bigint`,
);

export async function completeStory(
  executor: Executor,
  tables: TableNames,
  job: StoredJobDetails,
  steps: readonly StoredStep[],
): Promise<Story> {
  const isNewOrDone = job.status === "done" || (job.status === "queued" && job.startedAt === null);
  if (isNewOrDone && job.errors.length === 0 && !job.hasSteps) return buildStory(job, steps, {});
  const [row] = await executor.run(READ_TRACES(tables, { id: job.id }));
  const traces: Traces = row ? JSON.parse(String(row["traces"])) : {};
  return buildStory(job, steps, traces);
}

/** Undefined if there is no such job. */
export async function readStory(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<Story | undefined> {
  const job = await getJob(executor, tables, id);
  const options = { onlyOpen: false, maxValueBytes: 0 };
  const steps = job?.hasSteps ? (await listSteps(executor, tables, id, options)).steps : [];
  return job && completeStory(executor, tables, job, steps);
}

const FIND_JOBS_WITH_TRY = statement(
  "find_jobs_with_try",
  `
  select string_agg(id::text, ',') as ids from {jobs} where id = any($ids::text::bigint[]) and (
    coalesce(jsonb_path_query_array(error_history, '$[*].step') || jsonb_path_query_array(error_history, '$[*].unfinishedSteps[*].name'), '[]')
      || coalesce(jsonb_path_query_array(progress, '$.steps.named[*].name'), '[]')
  ) ? $name::text`,
);

/** Finds the jobs whose story may have this step without a row, in one statement. */
export async function findJobsWithTry(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
  name: string,
): Promise<readonly number[]> {
  if (ids.length === 0) return [];
  const [row] = await executor.run(FIND_JOBS_WITH_TRY(tables, { ids: pgIntArray(ids), name }));
  return readIntegers(row?.["ids"]);
}
