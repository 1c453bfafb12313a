import type { Executor, Row } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { textList } from "../list-literals.js";
import { instant, instantOrNull } from "../operate/stored-job.js";
import { template } from "../template.js";

/** A schedule that `queue.schedule` has stored, without its payload. */
export interface StoredUserSchedule {
  /** The `scheduleId` of its events. */
  readonly id: number;
  /** The name of its job. */
  readonly name: string;
  readonly key: string;
  readonly cron: string;
  readonly timeZone: string;
  /** All occurrences up to this time were enqueued or skipped. For a new schedule, when it began. */
  readonly lastDueAt: Date;
  /** The next occurrence or, after an error, the next try. Null if there is none. */
  readonly nextDueAt: Date | null;
  /** The latest job that was enqueued for it. Its row may be deleted. */
  readonly lastJobId: number | null;
  /** Why its job cannot be enqueued. Null if the last try went well. */
  readonly lastError: string | null;
}

/** Which user schedules to list. Null stands for any. */
export interface UserSchedulesRequest {
  readonly names: readonly string[] | null;
  readonly key: string | null;
  /** Only those that error, or have been due for so many milliseconds. */
  readonly overdueMs: number | null;
  /** The list begins after this name and key. */
  readonly afterName: string;
  readonly afterKey: string;
  readonly limit: number;
}

const ofJob = (condition: string, order: string): string => `(
  select * from {userSchedules}
  where name = job.name and ($key::text is null or key = $key::text) and ${condition}
  order by ${order} limit $limit::int)`;

const ALL = ofJob(
  "key > case when job.name = $afterName::text then $afterKey::text else '' end",
  "key",
);

const STUCK = `${ofJob("errors > 0", "id")} union all ${ofJob(
  "errors = 0 and next_due_at < statement_timestamp() - $overdueMs::int * interval '1 millisecond'",
  "next_due_at",
)}`;

const text = (schedulesOfJob: string): string => `
  -- Every index begins with the name, so this goes from one name to the next.
  with recursive job (name) as (
    select min(name) from {userSchedules} where name >= $afterName::text
    union all
    select (select min(name) from {userSchedules} where name > job.name) from job where job.name is not null
  )
  select json_build_object(
    'id', id, 'name', job.name, 'key', key, 'cron', cron, 'timeZone', time_zone,
    'lastDueAt', date_part('epoch', last_due_at) * 1000, 'nextDueAt', date_part('epoch', next_due_at) * 1000,
    'lastJobId', last_job_id, 'lastError', last_error
  )::text as schedule
  from job cross join lateral (${schedulesOfJob}) as found
  where $names::text is null or job.name = any($names::text::text[])
  order by job.name, key limit $limit::int`;

/** Lists user schedules by name and key. */
export function listUserSchedules(
  tables: TableNames,
): (executor: Executor, request: UserSchedulesRequest) => Promise<readonly StoredUserSchedule[]> {
  const all = template("list_user_schedules", text(ALL), tables);
  const stuck = template("list_stuck_user_schedules", text(STUCK), tables);
  return async (executor, request) => {
    const names = request.names && textList(request.names);
    const list = request.overdueMs === null ? all : stuck;
    return (await executor.run(list.bind({ ...request, names }))).map(readSchedule);
  };
}

/** The row as JSON. Times are milliseconds since 1970, and an infinite time is a string. */
interface ScheduleJson extends Omit<StoredUserSchedule, "lastDueAt" | "nextDueAt"> {
  readonly lastDueAt: number | string;
  readonly nextDueAt: number | string | null;
}

function readSchedule(row: Row): StoredUserSchedule {
  const json: ScheduleJson = JSON.parse(String(row["schedule"]));
  return { ...json, lastDueAt: instant(json.lastDueAt), nextDueAt: instantOrNull(json.nextDueAt) };
}
