import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { type ClaimLimit, PAUSED } from "../claim/claim-request.js";
import { startsOf } from "../claim/pending-starts.js";
import { aside, dueTime, isInKeyTime, KEY_TIME_BEGINS, LINE_BEGINS } from "../key-time.js";
import { integerList, textList } from "../list-literals.js";
import { keysWithBlockedJobs, nextHeads } from "../ordering/unblock-heads.js";
import { firstUserSchedules } from "../schedules/schedule-times.js";
import { HAS_CANCELS_TO_FOLLOW } from "../settle/cancel-follow-ups.js";
import { isUnreadable } from "../settle/unreadable-payloads.js";
import { inStepTime, STEP_TIME_BEGINS, STEP_TIME_ENDS } from "../step-time.js";
import { IS_FORGOTTEN, WAITS_FOR_JOBS } from "../steps/wake-parents.js";
import { template } from "../template.js";
import { withoutJit } from "./without-jit.js";

/** The jobs that a worker serves. */
export interface ServedJobs {
  readonly queues: readonly string[];
  readonly names: readonly string[];
}

/** What is known of the worker that the question is about. */
export interface NextDueOptions extends ServedJobs {
  /** The limits of its queues, with those of their keys. */
  readonly limits: readonly ClaimLimit[];
  readonly hasOrderRules: boolean;
  /** Whether the app sends messages to jobs that wait. */
  readonly hasMessages: boolean;
  /** Those of its names that have `whenCancelled`. @default none */
  readonly cancelNames?: readonly string[];
  /** How long it leaves a job that was unreadable to other workers, in milliseconds. */
  readonly staysAwayMs: number;
  /** The names of the schedules that it runs. Without any, their table is not read: not every role may. */
  readonly schedules?: readonly string[] | undefined;
  /** The jobs whose user schedules it runs. */
  readonly userSchedulesOf?: readonly string[] | undefined;
}

/** The duties of a worker whose work is found in the database. */
export type DueDuty = "unblock" | "wake waiting jobs" | "follow up cancelled jobs";

/** What is to be done next. Times are milliseconds since 1970 on the server's clock. */
export interface NextDue {
  readonly nowMs: number;
  /** When a job may start or a duty has work: now, if that time has passed. Null: never. */
  readonly jobsMs: number | null;
  /** The first such time after now. It counts if what is due now turns out to be locked. */
  readonly laterMs: number | null;
  /** The duties that have work. They are not looked at while a job is due. */
  readonly duties: readonly DueDuty[];
  /** Whether a quick look has left out ordering keys or waits. */
  readonly isPartial: boolean;
  /** How many of the schedules have a row. A new one has none. */
  readonly schedules: number;
  /** When the next schedule is due. Null if none is. */
  readonly schedulesMs: number | null;
}

/** A `full` look reads each ordering key that has blocked jobs, and each wait for jobs. A `quick` one reads the first few. */
export type Look = "quick" | "full";

/** So many keys and so many waits a quick look reads. */
const FEW = 50;
/** So many jobs of each queue and priority are read at first. */
const FIRST_JOBS = 100;

const NOW = "statement_timestamp()";

/** Nobody can put a job off for so long. What is due later waits for somebody, or was put off for good. */
const FAR = "(statement_timestamp() + interval '50 years')";

const inMs = (time: string): string => `ceil(date_part('epoch', ${time}) * 1000)::bigint`;

const runningOf = (row: string): string => `
  from {jobs}
  where id = any(array(select jsonb_array_elements_text(${row}.running)::bigint)) and lease_until > ${NOW}`;

/**
 * When each queue may start another job, and each limit key that has no place left.
 *
 * A worker that knows no limit for the keys of a queue goes by the stored one. If there is none, it claims no job that has a key.
 */
const limits = `
  served as materialized (
    select queue, coalesce(given.per_key, limited.max_per_key) as per_key, limited.running, greatest(
      (select min(lease_until) ${runningOf("limited")} having count(*) >= given.running),
      (select 'epoch'::timestamptz + (counts_from + given.per_ms * 1000) * interval '1 microsecond'
        from (${startsOf("limited")}) as start
        -- A start in the future is from before somebody put the server's clock back.
        where given.starts is not null and 'epoch'::timestamptz + at * interval '1 microsecond' <= ${NOW}
        order by counts_from desc offset given.starts - 1 limit 1)
    ) as opens_at
    from unnest($queues::text::text[]) as listed (queue)
    left join unnest(
      $limited::text::text[], $most_running::text::int[], $most_starts::text::int[], $per_ms::text::bigint[], $per_key::text::int[]
    ) as given (queue, running, starts, per_ms, per_key) using (queue)
    left join {limits} as limited using (queue)
    where queue not in (${PAUSED})
  ),
  full_keys as materialized (
    select jsonb_object_agg(served.queue || ' ' || key.fair_key, key.opens_at) as opens_at
    from served cross join lateral (
      select fair_key, min(lease_until) as opens_at ${runningOf("served")} and fair_key is not null
      group by fair_key having count(*) >= served.per_key
    ) as key
  )`;

/** The parts of the index that hold the jobs: one for each queue, priority and time. `now_at` is now in that time. */
const line = `
  line as materialized (
    select queue, priority, begins_at, now_at, ends_at, opens_at
    from served
    cross join generate_series(0, 9) as level (priority)
    cross join (values
      ('-infinity', ${NOW}, ${STEP_TIME_BEGINS}, false), (${STEP_TIME_BEGINS}, ${inStepTime(NOW)}, ${STEP_TIME_ENDS}, false),
      (${KEY_TIME_BEGINS}, ${aside(NOW)}, ${LINE_BEGINS}, true), (${LINE_BEGINS}, 'infinity', 'infinity', true)
    ) as time (begins_at, now_at, ends_at, has_keys)
    where per_key is not null or not has_keys
  )`;

/** The jobs of a line between two of its times. `at` is when each may start, as far as its queue's limit allows. */
const jobsOfLine = (from: string, to: string): string => `
  select ${dueTime()} as due_at, name = any($names::text::text[]) as is_served, greatest(
    ${dueTime()}, lease_until,
    case when ${isUnreadable} then ${dueTime()} + $stays_away_ms::int * interval '1 millisecond' end,
    case when ${isInKeyTime()} then ((select opens_at from full_keys) ->> (queue || ' ' || fair_key))::timestamptz end
  ) as at
  from {jobs}
  where queue = line.queue and priority = line.priority and finished_at is null and blockers = 0
    and available_at >= line.${from} and available_at < line.${to}
  order by available_at, id`;

/** The first jobs are all due, and none may start: they are another app's, or held by others. A claim walks over them too. */
const behindFirstJobs = `coalesce(
  (select at from (${jobsOfLine("begins_at", "now_at")}) as job where is_served and at <= ${NOW} limit 1),
  least(
    (select min(at) from (${jobsOfLine("begins_at", "now_at")}) as job where is_served),
    (select due_at from (${jobsOfLine("now_at", "ends_at")} limit 1) as job)
  )
)`;

/** When the next job may start, and the first such time after now. */
const nextJob = `
  first_jobs as materialized (
    select line.*, first.* from line cross join lateral (
      select count(*) as number, max(due_at) as last_due_at, min(at) filter (where is_served) as at,
        min(at) filter (where is_served and at > ${NOW}) as later_at
      from (${jobsOfLine("begins_at", "ends_at")} limit ${FIRST_JOBS}) as job
    ) as first
  ),
  starting as materialized (
    select opens_at, later_at, case
      when number < ${FIRST_JOBS} or at <= ${NOW} then at
      -- Nothing is known of the jobs behind them. They are not due earlier.
      when last_due_at > ${NOW} then least(at, last_due_at)
      -- If a job of another line may start, no job can be earlier.
      when exists (select from first_jobs where at <= ${NOW} and (opens_at > ${NOW}) is not true) then at
      else ${behindFirstJobs}
    end as at
    from first_jobs as line
  ),
  next as materialized (
    select min(at) as at, min(at) filter (where at > ${NOW}) as later_at from (
      select greatest(time.at, opens_at) as at
      from starting cross join lateral (values (at), (later_at)) as time (at) where time.at < ${FAR}
    ) as times
  )`;

/** Only where there are steps does anybody deliver messages. */
const HAS_NEW_MESSAGE = `
  (select id from {messages} where delivered_at is null order by id limit 1) is not null
    and (select id from {steps} order by id limit 1) is not null`;

/**
 * Whether a duty has work, by the conditions of its own statements. Any worker unblocks and wakes the jobs of all
 * queues and names. It follows up the cancelled jobs of its own names.
 */
const duties = ({ hasOrderRules, hasMessages, cancelNames = [] }: NextDueOptions): string => `
  ordering_key as materialized (${keysWithBlockedJobs("$most::int")}),
  wait as materialized (${WAITS_FOR_JOBS} order by id limit $most::int),
  duty as materialized (
    select exists (${nextHeads("ordering_key", hasOrderRules)}) as unblocks,
      ${hasMessages ? `${HAS_NEW_MESSAGE} or` : ""} exists (select from wait as step where ${IS_FORGOTTEN}) as wakes,
      ${cancelNames.length > 0 ? HAS_CANCELS_TO_FOLLOW : "false"} as follows_up,
      $most::int is not null and $most::int in ((select count(*) from ordering_key), (select count(*) from wait)) as is_partial
    where (select at <= ${NOW} from next) is not true
  )`;

/** How far the schedules are. */
const scheduled = `
    select count(*) as number, min(next_due_at) filter (where paused_at is null) as at
    from {schedules} where name = any($schedules::text::text[])`;
const withUsers = `
    select number, least(at, (select min(next_due_at) from (${firstUserSchedules("$scheduled_jobs")}) as of_users)) as at
    from (${scheduled}) as in_code`;
const noSchedule = "select 0 as number, null::timestamptz as at";

function schedules({ schedules: names = [], userSchedulesOf }: NextDueOptions): string {
  if (userSchedulesOf !== undefined) return withUsers;
  return names.length > 0 ? scheduled : noSchedule;
}

const text = (options: NextDueOptions): string => `
  with ${limits}, ${line}, ${nextJob}, ${duties(options)},
  schedule as materialized (${schedules(options)})
  select json_build_object(
    'nowMs', ${inMs(NOW)},
    'jobsMs', ${inMs(`case when next.at <= ${NOW} or unblocks or wakes or follows_up then ${NOW} else next.at end`)},
    'laterMs', ${inMs("next.later_at")},
    'duties', array_remove(array[
      case when unblocks then 'unblock' end, case when wakes then 'wake waiting jobs' end,
      case when follows_up then 'follow up cancelled jobs' end
    ], null),
    'isPartial', is_partial is true,
    'schedules', schedule.number,
    'schedulesMs', case when schedule.at < ${FAR} then ${inMs(`greatest(schedule.at, ${NOW})`)} end
  )::text as found
  from next cross join schedule left join duty on true`;

/**
 * Finds out whether a worker has anything to do, and when it will. Locks nothing. Drains, resting workers and
 * `drainJobs` all go by this answer, so it must count whatever a worker finds by a timer:
 *
 * - Jobs, when their time has come, their lease has run out, and the limits of their queue and key allow it.
 * - Ordering keys that have no head.
 * - Jobs whose wait for other jobs is over, and messages that were not delivered.
 * - Cancelled jobs that await their follow-ups.
 * - Schedules.
 *
 * Paused queues and schedules do not count, nor do old rows. If many jobs of another app are due later, the time may be
 * too early. It is never too late.
 */
export function findNextDue(
  tables: TableNames,
  options: NextDueOptions,
): (executor: Executor, look: Look) => Promise<NextDue> {
  const prepared = template("find_next_due", withoutJit(text(options), "found"), tables);
  const { limits } = options;
  const values = {
    queues: textList(options.queues),
    names: textList(options.names),
    limited: textList(limits.map(({ queue }) => queue)),
    most_running: integerList(limits.map(({ running }) => running)),
    most_starts: integerList(limits.map(({ starts }) => starts)),
    per_ms: integerList(limits.map(({ perMs }) => perMs)),
    per_key: integerList(limits.map(({ perKey = null }) => perKey)),
    cancel_names: textList(options.cancelNames ?? []),
    stays_away_ms: options.staysAwayMs,
    schedules: textList(options.schedules ?? []),
    scheduled_jobs: textList(options.userSchedulesOf ?? []),
  };
  return async (executor, look) => {
    const most = look === "quick" ? FEW : null;
    const [row] = await executor.run(prepared.bind({ ...values, most }));
    return JSON.parse(String(row?.["found"]));
  };
}
