/** Adds its jobs and their latest error to the alarm of a name whose attempts all fail. */

import type { Incident, JobSet } from "../../admin/alarms/incident.js";
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { hasOutcome, isFinished } from "../../row/states.js";
import type { LatestError, WaitingSurvey } from "./survey-waiting-sql.js";

const MAX_COUNTED_JOBS = 10_000;

const READ_FAILED_OF_NAMES = statement(
  "read_failed_of_names",
  `
  select to_json(failed)::text as failed
  from rows from (jsonb_to_recordset($names::text::jsonb) as (queue text, name text, since timestamptz)) with ordinality as failing (queue, name, since, nth)
  cross join lateral (
    select count(*) as jobs, (array_agg(last_error))[1] as error, date_part('epoch', (array_agg(started_at))[1]) * 1000::float8 as "startedMs" from (
      select last_error, started_at from {jobs}
      where ${isFinished()} and ${hasOutcome("failed")} and queue = failing.queue and name = failing.name and finished_at >= failing.since
      order by finished_at desc, id desc limit ${MAX_COUNTED_JOBS}
    ) as latest
  ) as failed order by nth`,
);

export async function addFailingJobs(
  executor: Executor,
  tables: TableNames,
  alarms: readonly Incident<"failing">[],
  survey: WaitingSurvey,
): Promise<readonly Incident[]> {
  const names = JSON.stringify(alarms.map(({ queue, name, since }) => ({ queue, name, since })));
  const rows = await executor.run(READ_FAILED_OF_NAMES(tables, { names }));
  return alarms.map((alarm, index) => {
    const { queue, name, since } = alarm;
    const isOfName = (each: { queue: string; name: string }): boolean =>
      each.queue === queue && each.name === name;
    const retrying = survey.counts.find(isOfName)?.retrying ?? 0;
    const failed: LatestError & { jobs: number } = JSON.parse(String(rows[index]?.["failed"]));
    const sets: readonly JobSet[] = [
      {
        filter: { status: "queued", retrying: true, queue, name },
        count: { jobs: retrying, isAtLeast: survey.isAtLeast },
      },
      {
        filter: { status: "failed", queue, name, since: since.toISOString() },
        count: { jobs: failed.jobs, isAtLeast: failed.jobs >= MAX_COUNTED_JOBS },
      },
    ];
    const retry = survey.latestErrors.find(isOfName) ?? failed;
    const { error } = Number(failed.startedMs) > Number(retry.startedMs) ? failed : retry;
    const jobs = sets.filter(({ count }) => count.jobs > 0);
    const actions = jobs.length > 0 ? [] : alarm.actions;
    return { ...alarm, error: error || undefined, jobs, actions };
  });
}
