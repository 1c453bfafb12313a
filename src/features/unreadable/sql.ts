/**
 * What the row of a job says when its payload is unreadable.
 *
 * A worker that cannot read a stored payload leaves the job to the other workers, which may run
 * another version of the app. The last entry of the job's errors says how that stands: since when
 * (`at`), which workers have tried (`triedBy`), and when the job was due then (`dueAt`). A retry
 * adds another entry; a snooze, a requeue and "run now" make the job due at another time. So each
 * of them ends it.
 */
import type { DuePiece } from "../../engine/next-due.js";
import type { WayOfFeature } from "../../engine/settle/sql.js";
import { factsIfFailed } from "../../row/failure-facts.js";
import { hasStatus, isFromSql } from "../../row/states.js";
import {
  attemptFacts,
  boundedHistory,
  dueAt,
  endAttempt,
  unlessCancelled,
} from "../../row/transitions.js";

/** A job fails when no worker could read it for so long. */
export const UNREADABLE_FOR_MS = 86_400_000;
/** For so long a worker stays away from a job that it has tried, unless somebody changes the job. */
export const STAYS_AWAY_MS = 300_000;

const entry = "(error_history -> -1)";

/** Whether the payload of the row at hand is known to be unreadable, and nobody has read it since. */
export const isUnreadable = `
  (last_error like 'STORED_PAYLOAD_INVALID%' and ${entry} -> 'dueAt' = to_jsonb(extract(epoch from available_at)))`;

/** Since when the payload is unreadable. Null if it is not. */
export const unreadableSince = `case when ${isUnreadable} then (${entry} ->> 'at')::timestamptz end`;

/** How many workers have tried to read an unreadable payload. */
export const unreadableBy = `jsonb_array_length(${entry} -> 'triedBy')`;

/** The random part of a worker's id is enough. */
const shortId = (worker: string): string => `right(${worker}::text, 12)`;

/** For a claim: this worker has not just tried the job at hand. */
export const NOT_JUST_TRIED = ` and (${isUnreadable} and ${entry} -> 'triedBy' @> to_jsonb(${shortId("$worker")})
  and available_at > statement_timestamp() - interval '${STAYS_AWAY_MS} milliseconds') is not true`;

/** The job is queued again, unless its payload came from SQL or its time is over. */
const status = `
  case when ${isFromSql()} then 'failed'
    when ${unreadableSince} <= statement_timestamp() - interval '${UNREADABLE_FOR_MS} milliseconds' then 'failed'
    else 'queued' end`;

/** The workers that have tried, this one last. The list is longer than any fleet, since each restart adds a worker. */
const triedBy = `
  jsonb_path_query_array(
    coalesce(case when ${isUnreadable} then ${entry} -> 'triedBy' end, '[]') - ${shortId("locked_by")},
    '$[last - 998 to last]'
  ) || to_jsonb(${shortId("locked_by")})`;

/**
 * What is set in the row of a job whose payload its worker cannot read.
 *
 * The job is due again at once: other workers are to find it, and this worker stays away. If the job fails, the attempt counts.
 */
export const SETTLE_LEAVE: WayOfFeature = (item) => ({
  set: `
  ${endAttempt(status)}, ${dueAt("statement_timestamp()")},
  attempts = attempts - (${unlessCancelled(status)} <> 'failed')::int, last_error = ${item.text("errorLine")},
  error_history = case when ${isUnreadable} then error_history - -1 else ${boundedHistory} end
    || (case when ${isUnreadable} then ${entry} else ${item.json("error")} || ${attemptFacts} end
    || jsonb_build_object('dueAt', extract(epoch from statement_timestamp()), 'triedBy', ${triedBy})
    || ${factsIfFailed(status, item.json("facts"))})`,
  returns: ", queue, name, error_history",
  // All workers that wait are woken, once for each job. Of two at random, as for a new job, neither may be of another version.
  wakes: `
  select queue, name, 10000 as jobs from leave_job
  where ${hasStatus("queued")} and ${unreadableBy} = 1 group by queue, name`,
});

/** A worker leaves a job that was unreadable to other workers for so many milliseconds. */
export const unreadableDue = (staysAwayMs: number): DuePiece => ({
  jobOpensAt: `case when ${isUnreadable} then available_at + $stays_away_ms::int * interval '1 millisecond' end`,
  values: { stays_away_ms: staysAwayMs },
});
