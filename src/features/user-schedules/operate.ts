import { executorOf } from "../../admin/arguments.js";
import { type Examined, type Finding, listText } from "../../admin/doctor/finding.js";
import { checkBoolean, checkInteger, checkText, refuseUnknownOptions } from "../../base/options.js";
import type { Executor, PgExecutor, Row } from "../../db/executor.js";
import { template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { allNamesOf, type JobNames, presentNameOf } from "../../define/earlier-names.js";
import type { Admission } from "../../enqueue/prepare-job.js";
import { isQueueError, QueueError } from "../../errors.js";
import { requireInstalled } from "../../row/installed.js";
import { instant, instantOrNull } from "../../row/read.js";
import { type Occurrences, storedOccurrencesOf } from "../schedules/occurrences.js";
import { OVERDUE_MS } from "../schedules/operate.js";
import { repeatsKey } from "./occurrence-job.js";

/** Which user schedules to list. */
export interface UserScheduleFilter {
  /** Only those of this job, also under its `earlierNames`. */
  readonly name?: string | undefined;
  /** Only those with this key. A key of several parts is their JSON text. */
  readonly key?: string | undefined;
  /** Only those that error, or were due more than ten minutes ago. @default false */
  readonly stuck?: boolean | undefined;
  /** The last schedule of the page before. Not together with `stuck`. */
  readonly after?: Pick<StoredUserSchedule, "name" | "key"> | undefined;
  /** How many at most: 1 to 1,000. @default 50 */
  readonly limit?: number | undefined;
}

/** The type of `admin.listUserSchedules`. */
export type ListUserSchedules = (
  db: PgExecutor,
  filter?: UserScheduleFilter,
) => Promise<readonly StoredUserSchedule[]>;

const WHO = "listUserSchedules()";
const MAX_KEY_BYTES = 512;

/** Makes `admin.listUserSchedules`. */
export function userSchedulesIn(tables: TableNames, jobs: JobNames): ListUserSchedules {
  const list = listUserSchedules(tables);
  return async (db, filter = {}) => {
    const executor = executorOf("listUserSchedules", db);
    const request = checkFilter(filter, jobs);
    await requireInstalled(executor, tables, ["read user schedules"]);
    return list(executor, request);
  };
}

/** For pages and checks: only an app with user schedules grants their table to its roles. @throws any other error. */
export function noneWithoutGrant(error: unknown): readonly StoredUserSchedule[] {
  if (isQueueError(error, "TABLES_MISSING")) return [];
  throw error;
}

function checkAfter({
  after,
  stuck,
}: UserScheduleFilter): Pick<UserSchedulesRequest, "afterName" | "afterKey"> {
  if (after === undefined) return { afterName: "", afterKey: "" };
  if (stuck) throw new QueueError("INVALID_OPTION", `${WHO}: stuck and after exclude each other.`);
  checkText(`${WHO}: after.name`, after?.name);
  checkText(`${WHO}: after.key`, after.key, MAX_KEY_BYTES);
  return { afterName: after.name, afterKey: after.key };
}

function checkFilter(filter: UserScheduleFilter, jobs: JobNames): UserSchedulesRequest {
  refuseUnknownOptions(WHO, filter, ["name", "key", "stuck", "after", "limit"]);
  const { name, key, stuck = false, limit = 50 } = filter;
  if (name !== undefined) checkText(`${WHO}: name`, name);
  if (key !== undefined) checkText(`${WHO}: key`, key, MAX_KEY_BYTES);
  checkBoolean(`${WHO}: stuck`, stuck);
  checkInteger(`${WHO}: limit`, limit, 1, 1_000);
  return {
    names: name === undefined ? null : allNamesOf(jobs, name),
    key: key ?? null,
    overdueMs: stuck ? OVERDUE_MS : null,
    ...checkAfter(filter),
    limit,
  };
}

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

const listUserSchedulesText = (schedulesOfJob: string): string => `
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
function listUserSchedules(
  tables: TableNames,
): (executor: Executor, request: UserSchedulesRequest) => Promise<readonly StoredUserSchedule[]> {
  const all = template("list_user_schedules", listUserSchedulesText(ALL), tables);
  const stuck = template("list_stuck_user_schedules", listUserSchedulesText(STUCK), tables);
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

/** What a user schedule will enqueue. */
export interface SchedulePayload {
  readonly id: number;
  readonly name: string;
  /** Null if the job's definition decides. */
  readonly queue: string | null;
  readonly payload: unknown;
  readonly nextDueMs: number;
  readonly cron: string;
  readonly timeZone: string;
  /** The options of `schedule` that have no column of their own. */
  readonly settings: object;
}

const readSchedulePayloadsText = `
  select json_build_object('id', id, 'name', name, 'queue', settings->'options'->>'queue', 'payload', payload,
    'cron', cron, 'timeZone', time_zone, 'settings', settings,
    'nextDueMs', floor(date_part('epoch', next_due_at) * 1000))::text as schedule
  from {userSchedules} where id < $beforeId::bigint and next_due_at is not null
  order by id desc limit $limit::int`;

/**
 * Reads the user schedules that will be due again, `limit` with each statement. Locks no row. The
 * newest come first, so it ends however fast others are stored.
 */
export async function* readSchedulePayloads(
  executor: Executor,
  tables: TableNames,
  limit: number,
): AsyncGenerator<SchedulePayload> {
  const read = template("read_user_schedule_payloads", readSchedulePayloadsText, tables);
  let beforeId: number | undefined = Number.MAX_SAFE_INTEGER;
  while (beforeId !== undefined) {
    const rows = await executor.run(read.bind({ beforeId, limit }));
    const page: readonly SchedulePayload[] = rows.map((row) => JSON.parse(String(row["schedule"])));
    yield* page;
    beforeId = page[limit - 1]?.id;
  }
}

/**
 * Creates a function that tries a user schedule as a scheduler would, and says why it could enqueue
 * no job. It gives no message of an error, which might hold a value of the payload.
 */
export function createScheduleProblems(
  admission: Admission,
): (schedule: SchedulePayload) => string | undefined {
  // Many schedules have the same pattern, and croner is the slowest part.
  const patterns = new Map<string, Occurrences>();
  return (schedule) => {
    const { cron, timeZone } = schedule;
    const id = `${timeZone}\0${cron}`;
    try {
      patterns.set(id, patterns.get(id) ?? storedOccurrencesOf("schedule", cron, timeZone));
    } catch {
      return "its cron pattern or time zone is refused";
    }
    const pattern = { ...schedule, name: presentNameOf(admission.jobs, schedule.name) };
    try {
      const isRepeated = repeatsKey(
        admission,
        pattern,
        patterns.get(id) as Occurrences,
        schedule.nextDueMs,
      );
      return isRepeated ? "the same idempotency key at each occurrence" : undefined;
    } catch (error) {
      return isQueueError(error) ? `its job is refused: ${error.code}` : "a key function throws";
    }
  };
}

const KINDS = [
  {
    hasError: true,
    fact: "User schedules of these jobs error, and enqueue nothing",
    remedy: "See why: npx drizzle-queue user-schedules --stuck",
  },
  {
    hasError: false,
    fact: "User schedules of these jobs were due, and no scheduler has taken them",
    remedy:
      "Run a scheduler or a drain with userSchedules: true. If the job is no longer in the code, delete their rows.",
  },
] as const;

/** Finds user schedules for which nothing is enqueued. */
export async function checkUserSchedules({ db, tables }: Examined): Promise<readonly Finding[]> {
  const stuck = await userSchedulesIn(tables, {})(db, { stuck: true, limit: 1_000 }).catch(
    noneWithoutGrant,
  );
  return KINDS.flatMap(({ hasError, fact, remedy }): readonly Finding[] => {
    const ofKind = stuck.filter(({ lastError }) => (lastError !== null) === hasError);
    if (ofKind.length === 0) return [];
    const names = listText([...new Set(ofKind.map(({ name }) => name))]);
    return [{ level: "warning", check: "schedules", fact: `${fact}: ${names}.`, remedy }];
  });
}
