/**
 * The statement that tells what is due next. It knows the ready jobs and the paused queues. Whatever else decides, a
 * feature hands in as a {@link DuePiece}; `worker/find-next-due.ts` lists them.
 */
import type { Value } from "../db/executor.js";
import { claimableAt, dueMs, isDue, isDueLater, isReady } from "../row/states.js";
import { PAUSED } from "./claim/request.js";

/** What a feature adds to the question of what is due. All texts are SQL. A time that is null holds nothing back. */
export interface DuePiece {
  /** Common table expressions for the other texts. They may read `served`, the worker's queues that are not paused. */
  readonly ctes?: string;
  readonly values?: Readonly<Record<string, Value>>;
  /** The time before which no job of `served.queue` starts. */
  readonly queueOpensAt?: string;
  /** The time before which the job at hand does not start. */
  readonly jobOpensAt?: string;
  /** A duty of the worker whose work is found in the database. */
  readonly duty?: DueWork;
  /** Further properties of the answer. */
  readonly answers?: Readonly<Record<string, string>>;
}

/** The work of a duty, by the conditions of the duty's own statements. */
export interface DueWork {
  /** The name of the duty. */
  readonly name: string;
  readonly hasWork: string;
  /** A time after now at which the duty will have work. */
  readonly laterAt?: string;
  /** Whether the look has stopped at `$most` rows, so that it may have missed work. `$most` is null in a full look. */
  readonly isPartial?: string;
  /** A query for the ids of the jobs that wait for the duty. */
  readonly waitingJobs?: string;
}

/** What is to be done next. Times are milliseconds since 1970 on the server's clock. */
export interface NextDue {
  readonly nowMs: number;
  /** When a job may start or a duty has work: now, if that time has passed. Null: never. */
  readonly jobsMs: number | null;
  /** The first such time after now. It counts if what is due now turns out to be locked. */
  readonly laterMs: number | null;
  /** The names of the duties that have work. They are not looked at while a job is due. */
  readonly duties: readonly string[];
  /** Whether a quick look has left out ordering keys or waits. */
  readonly isPartial: boolean;
  /** How many of the schedules have a row. A new one has none. */
  readonly schedules: number;
  /** When the next schedule is due. Null if none is. */
  readonly schedulesMs: number | null;
}

/** So many jobs of each queue and priority are read at first. */
const FIRST_JOBS = 100;

const NOW = "statement_timestamp()";

/** The queues of `$queues` that are not paused, and the common table expressions of the pieces. */
export const servedWith = (pieces: readonly DuePiece[]): string =>
  [
    `served as materialized (select queue from unnest($queues::text::text[]) as listed (queue) where queue not in (${PAUSED}))`,
    ...pieces.flatMap(({ ctes }) => ctes ?? []),
  ].join(", ");

/** The common table expression `next`: when the next job may start or a duty will have work, and the first such time after now. */
function nextJob(pieces: readonly DuePiece[]): string {
  const queueOpensAt = pieces.flatMap((piece) => piece.queueOpensAt ?? []);
  const jobOpensAt = pieces.flatMap((piece) => piece.jobOpensAt ?? []);
  const laterWork = pieces.flatMap(({ duty }) => duty?.laterAt ?? []);
  const jobsOfLevel = (condition: string): string => `
    select available_at as due_at, name = any($names::text::text[]) as is_served,
      greatest(${[claimableAt(), ...jobOpensAt].join(", ")}) as at
    from {jobs} where queue = level.queue and priority = level.priority and ${isReady()} and ${condition}
    order by available_at, id`;
  return `
  first_jobs as materialized (
    select level.*, first.* from (
      select queue, priority, greatest(${["null::timestamptz", ...queueOpensAt].join(", ")}) as opens_at
      from served cross join generate_series(0, 9) as priority
    ) as level cross join lateral (
      select count(*) as number, max(due_at) as last_due_at, min(at) filter (where is_served) as at,
        min(at) filter (where is_served and at > ${NOW}) as later_at
      from (${jobsOfLevel("true")} limit ${FIRST_JOBS}) as job
    ) as first
  ),
  starting as materialized (
    select opens_at, later_at, case
      when number < ${FIRST_JOBS} or at <= ${NOW} then at
      -- Nothing is known of the jobs behind the first ones, but they are not due earlier.
      when last_due_at > ${NOW} then least(at, last_due_at)
      -- If a job of another queue or priority may start, no job can be earlier.
      when exists (select from first_jobs where at <= ${NOW} and (opens_at > ${NOW}) is not true) then at
      -- The first jobs are all due, and none may start: they are another app's, or are held back. A claim walks over them too.
      else coalesce(
        (select at from (${jobsOfLevel(isDue())}) as job where is_served and at <= ${NOW} limit 1),
        least(
          (select min(at) from (${jobsOfLevel(isDue())}) as job where is_served),
          (select due_at from (${jobsOfLevel(isDueLater())} limit 1) as job)
        )
      )
    end as at
    from first_jobs as level
  ),
  next as materialized (
    select min(at) as at, min(at) filter (where at > ${NOW}) as later_at from (
      select greatest(time.at, opens_at) as at
      from starting cross join lateral (values (at), (later_at)) as time (at) where time.at is not null
      ${laterWork.map((at) => `union all select ${at}`).join(" ")}
    ) as times
  )`;
}

/** The text of the statement. Its column `found` has the answer as JSON. Duties are not looked at while a job is due. */
export function nextDueText(pieces: readonly DuePiece[]): string {
  const duties = pieces.flatMap(({ duty }) => duty ?? []);
  const answers = pieces.flatMap((piece) => Object.entries(piece.answers ?? {}));
  return `
  with ${servedWith(pieces)}, ${nextJob(pieces)},
  duty as materialized (
    select array_remove(array[${duties.map(({ name, hasWork }) => `case when ${hasWork} then '${name}' end`).join(", ")}]::text[], null) as names,
      $most::int is not null and (${duties.map(({ isPartial = "false" }) => isPartial).join(" or ")}) as is_partial
    where (select at <= ${NOW} from next) is not true
  )
  select json_build_object(
    ${answers.map(([name, value]) => `'${name}', ${value},`).join(" ")}
    'nowMs', ${dueMs(NOW)},
    'jobsMs', ${dueMs(`(case when cardinality(duty.names) > 0 then ${NOW} else next.at end)`)},
    'laterMs', ${dueMs("next.later_at")},
    'duties', coalesce(duty.names, '{}'),
    'isPartial', duty.is_partial is true
  )::text as found
  from next left join duty on true`;
}
