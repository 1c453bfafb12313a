import { type Shape } from "../../row/insert.js";
import { hasStatus, isDue, isUnblocked } from "../../row/states.js";
import { debounceTo, lineCheckedAt } from "../../row/transitions.js";
import { firstOf, HAS_OLD_SNAPSHOT, lastWaitingOf } from "../ordering/ordering.js";

/**
 * A debounced job replaces the waiting job of its ordering key if it can. The replaced row stays
 * locked until the caller's transaction ends, and until then workers skip it.
 *
 * The statement that would insert the job does that. A second statement would be sent after an
 * `await`. If the app forgets to await the enqueue, it could end up in another transaction.
 */

const [queue, key] = ["given.queue", "given.ordering_key"];

/**
 * The part `waiting`: the jobs of the part `listed`, each with the `job_id` of the job to replace.
 * That job is the last of its ordering key, so that the order stays. It has the same name, and was
 * never claimed.
 *
 * A locked row is skipped: a worker is claiming the job, or another transaction has replaced it.
 */
export const waitingPart = (condition = ""): string => `
  waiting as materialized (
    select given.*, job.id as job_id
    from (select *, row_number() over (partition by queue, ordering_key order by place) as nth from listed) as given
    cross join lateral (
      select id from {jobs}
      where id = coalesce((${lastWaitingOf(queue, key)}), (${firstOf(queue, key, 0)}))
        and name = given.name and ${hasStatus("queued")} and lease_version = 0
      for no key update skip locked
    ) as job
    -- Only the first job of a key in this batch may replace the waiting job. The others come after
    -- it.
    where max_delay is not null and nth = 1${condition}
      -- An update from an old snapshot would abort the transaction if the row has changed since.
      and not ${HAS_OLD_SNAPSHOT}
  )`;

/**
 * The part `replaced`, which gives the jobs of `waiting` their new payloads.
 *
 * It writes `trace_context` also without a tracer. That marks the payload as checked (`isUnchecked`).
 *
 * @param more Values by their columns that take the place of these, or add to them.
 */
export function replacedPart(
  shape: Shape,
  condition = "",
  more: Readonly<Record<string, string>> = {},
): string {
  const due = `case
      -- A job that is due keeps its place. Otherwise, enqueues that never pause would put it off
      -- for ever.
      when ${isUnblocked("job.")} and ${isDue()} and job.priority = waiting.priority then available_at
      -- Never before now: workers have moved their scan positions past that.
      else least(waiting.due_at, greatest(available_at, job.created_at + max_delay, statement_timestamp()))
    end`;
  const values = {
    payload: "waiting.payload",
    priority: "waiting.priority",
    max_attempts: "waiting.max_attempts",
    trace_context: shape.includes("traced") ? "coalesce(waiting.trace_context, 'null')" : "'null'",
    ...(shape.includes("limited") && {
      fair_key: "waiting.fair_key",
      // The replaced job may be older than the queue's `perKey`.
      line_checked_at: lineCheckedAt("waiting.is_per_key"),
    }),
    ...more,
  };
  const assignments = [
    ...Object.entries(values).map(([column, value]) => `${column} = ${value}`),
    debounceTo(due, shape.includes("far")),
  ];
  return `
  replaced as (
    update {jobs} as job
    set ${assignments.join(", ")}
    from waiting
    where job.id = job_id and job.id = any(array(select job_id from waiting))${condition}
    returning job.id, place, job.queue, job.name, job.ordering_key, available_at as due_at
  )`;
}
