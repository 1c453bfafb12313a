import type { Executor } from "../../drizzle/executor.js";
import { hasStatus, isOpen, shownWaitsFor } from "../../row/states.js";
import type { TableNames } from "../../tables/table-names.js";
import { PAUSED } from "../claim/claim-request.js";
import { textList } from "../list-literals.js";
import { isOwnStep } from "../steps/left-over.js";
import { template } from "../template.js";
import type { ServedJobs } from "./find-next-due.js";
import type { JobVersion } from "./make-due.js";

/** When a job that does not run is due. Times are milliseconds. */
export interface DueTime extends JobVersion {
  /** Since 1970, as its handler is told. */
  readonly createdMs: number;
  /** Since 1970. Infinite if the job waits without a time-out, as is `dueInMs`. */
  readonly dueAtMs: number;
  readonly dueInMs: number;
  /** How long until the first of its waits is due; null: none has a time. */
  readonly waitInMs: number | null;
  readonly isChild: boolean;
}

const inMs = (time: string): string => `(date_part('epoch', ${time}) * 1000)`;

const firstWait = `(
  select min(due_at) from {steps} as step where job_id = job.id and ended_at is null and ${isOwnStep("step")}
)`;

const text = `
  select json_build_object(
    'id', id, 'leaseVersion', lease_version, 'isChild', parent_id is not null,
    'createdMs', case when isfinite(created_at) then floor(round(date_part('epoch', created_at) * 1000000) / 1000) else 0 end,
    'dueAtMs', ${inMs("available_at")},
    'dueInMs', ${inMs("available_at")} - ${inMs("statement_timestamp()")},
    'waitInMs', ${inMs(firstWait)} - ${inMs("statement_timestamp()")}
  )::text as found
  from {jobs} as job
  -- A job that is never due and waits for nothing was put off for good.
  where ${isOpen()} and ${hasStatus("queued")} and (isfinite(available_at) or ${shownWaitsFor()} in ('message', 'children'))
    and queue in (select unnest($queues::text::text[])) and name in (select unnest($names::text::text[]))
    -- No worker runs the job before the pause ends, and then its own time would be lost.
    and queue not in (${PAUSED})
  order by id`;

/** Lists the queued jobs that a worker serves, with their times. For tests: it reads them all. */
export function listDueTimes(
  tables: TableNames,
): (executor: Executor, served: ServedJobs) => Promise<readonly DueTime[]> {
  const prepared = template("list_due_times", text, tables);
  return async (executor, { queues, names }) => {
    const values = { queues: textList(queues), names: textList(names) };
    const rows = await executor.run(prepared.bind(values));
    return rows.map(({ found }) => {
      // JSON has an infinite number as a text.
      const job: DueTime = JSON.parse(String(found));
      return { ...job, dueAtMs: Number(job.dueAtMs), dueInMs: Number(job.dueInMs) };
    });
  };
}
