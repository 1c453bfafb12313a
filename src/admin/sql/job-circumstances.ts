/** Reads the facts by which `explainJob` tells why a job runs or waits. */
import type { Executor } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { HELD, PAUSED } from "../../engine/claim/request.js";
import { IS_ALIVE } from "../../enqueue/wake.js";
import {
  LIMIT_STATE,
  type LimitKeyState,
  type LimitState,
  limitKeyState,
} from "../../features/limits/state-sql.js";
import {
  listSteps,
  NO_STEPS,
  type StepsRequest,
  type StoredSteps,
} from "../../features/steps/operate.js";
import { isUnreadable, unreadableBy, unreadableSince } from "../../features/unreadable/sql.js";
import { firstOf, holderOf } from "../../row/heads.js";
import { instant, instantOrNull, type StoredJob } from "../../row/read.js";
import { hasNoLease, isBlocked, isHolder, isReady, shownDueAt } from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import { HAS_STEPS, readStoredJob, START_BY, storedJobColumns } from "./stored-job.js";

/** A job, and everything that decides whether it runs, as of one moment. */
export interface JobCircumstances {
  readonly job: StoredJob;
  /** The step that threw its last error. Null if none did. */
  readonly errorStep: string | null;
  /** By when it must start. Null if it has no deadline. */
  readonly startBy: Date | null;
  /** That moment on the database's clock. */
  readonly now: Date;
  /** When its queue was paused. Null if it is not paused. */
  readonly pausedAt: Date | null;
  /** When the holds of its queue end. Null if it is not held. */
  readonly heldUntil: Date | null;
  /**
   * Whether a worker is alive that serves the job's name and queue. In a paused queue, the name is
   * enough.
   */
  readonly isServed: boolean;
  /** The job that a blocked job waits for. Null if that has just ended. */
  readonly head: { readonly id: number; readonly status: JobState } | null;
  /** The failed job that holds its ordering key, which may be the job itself. Null if there is none. */
  readonly holderId: number | null;
  /** How far the limit of its queue was used at the last claim. Null if the queue has no limit. */
  readonly limit: LimitState | null;
  /** How it stands among the jobs of its limit key. Null if it has none. */
  readonly key: LimitKeyState | null;
  /** How many workers could not read its payload, and since when. Null if none is known. */
  readonly unreadable: { readonly since: Date; readonly workers: number } | null;
  /** How many due jobs of its queue without a limit key come before it. {@link MOST_AHEAD} means that many or more. */
  readonly ahead: number;
  /** The steps that it waits for, and the job whose step waits for it. */
  readonly waits: StoredSteps;
}

/** At most this many earlier jobs are counted. */
export const MOST_AHEAD = 10_000;

const circumstancesText = `
  select to_json(found)::text as job from (
    select ${storedJobColumns}, error_history -> -1 ->> 'step' as error_step, ${START_BY} as start_by,
      date_part('epoch', statement_timestamp()) * 1000 as now,
      (select date_part('epoch', paused_at) * 1000 from {controls} as control where control.queue = job.queue) as paused_at,
      (select date_part('epoch', max(held_until)) * 1000 from (${HELD}) as hold where hold.queue = job.queue) as held_until,
      exists (
        select from {workers} where ${IS_ALIVE} and job.name = any(names)
          -- A worker removes paused queues from its row.
          and (job.queue = any(queues) or job.queue in (${PAUSED}))
      ) as is_served,
      (select json_build_object('id', head.id, 'status', head.status)
        from (${firstOf("job.queue", "job.ordering_key", 0, "id, status")}) as head
        where ${isBlocked("job.")}) as head,
      case when ${isHolder()} then id
        when ordering_key is not null then (${holderOf("job.queue", "job.ordering_key")}) end as holder_id,
      ${LIMIT_STATE} as within,
      case when ${isUnreadable} then json_build_object(
        'since', date_part('epoch', ${unreadableSince}) * 1000, 'workers', ${unreadableBy}
      ) end as unreadable,
      (select count(*) from (
        select from generate_series(0, job.priority) as level(priority) cross join lateral (
          -- Of its own priority only those before it, of the others all that are due.
          select least(statement_timestamp(), case when level.priority = job.priority then ${shownDueAt("job.")} end) as at,
            case when level.priority = job.priority then job.id else 9223372036854775807 end as id
        ) as place cross join lateral (
          select from {jobs}
          where queue = job.queue and priority = level.priority and ${isReady()}
            and (available_at, id) < (place.at, place.id) and ${hasNoLease()} and fair_key is null
          order by available_at, id limit ${MOST_AHEAD}
        ) as earlier limit ${MOST_AHEAD}
      ) as earlier) as ahead,
      ${HAS_STEPS} as has_steps, fair_key is not null as has_fair_key
    from {jobs} as job where id = $id::bigint
  ) as found`;

const JOB_CIRCUMSTANCES = statement("job_circumstances", withoutJit(circumstancesText, "job"));

/** The answer as JSON, beside the columns of the job. */
interface CircumstancesJson {
  readonly error_step: string | null;
  readonly start_by: number | string | null;
  readonly now: number;
  readonly paused_at: number | string | null;
  readonly held_until: number | string | null;
  readonly is_served: boolean;
  readonly head: { readonly id: number; readonly status: JobState } | null;
  readonly holder_id: number | null;
  readonly within:
    | (Omit<LimitState, "nextStartAt"> & { readonly nextStartAt: number | null })
    | null;
  readonly unreadable: { readonly since: number; readonly workers: number } | null;
  readonly ahead: number;
  readonly has_steps: boolean;
  readonly has_fair_key: boolean;
}

const ONLY_WAITS: StepsRequest = { onlyOpen: true, maxValueBytes: 0 };

/** Reads a job with everything that decides whether it runs. Locks nothing. */
export async function jobCircumstances(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<JobCircumstances | undefined> {
  const [row] = await executor.run(JOB_CIRCUMSTANCES(tables, { id }));
  if (row === undefined) return undefined;
  const json: CircumstancesJson = JSON.parse(String(row["job"]));
  return {
    job: readStoredJob(row),
    errorStep: json.error_step,
    startBy: instantOrNull(json.start_by),
    now: instant(json.now),
    pausedAt: instantOrNull(json.paused_at),
    heldUntil: instantOrNull(json.held_until),
    isServed: json.is_served,
    head: json.head,
    holderId: json.holder_id,
    limit: json.within && { ...json.within, nextStartAt: instantOrNull(json.within.nextStartAt) },
    key: json.has_fair_key ? await limitKeyState(executor, tables, id) : null,
    unreadable: json.unreadable && {
      ...json.unreadable,
      since: instant(json.unreadable.since),
    },
    ahead: json.ahead,
    waits: json.has_steps ? await listSteps(executor, tables, id, ONLY_WAITS) : NO_STEPS,
  };
}
