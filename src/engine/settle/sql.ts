import type { Said } from "../../db/compose.js";
import { wakeFor } from "../../enqueue/new-job.js";
import { FOLLOWED, followUpParts } from "../../features/follow-ups/sql.js";
import { journaledColumns, writeJournal } from "../../features/journal/sql.js";
import { firstWaitEnds, firstWaitIsFor } from "../../features/steps/kinds.js";
import { restartParts } from "../../features/steps/messages-sql.js";
import { leftToOthers, newlyLeft } from "../../features/unreadable/sql.js";
import { type Attempt, fenceOfList } from "../../row/fence.js";
import type { NewJob, Shape } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import {
  attemptFacts,
  boundedHistory,
  countExpiredLease,
  dueAt,
  endAttempt,
  TO_QUEUED,
  toDone,
  toWaiting,
} from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";
import { recordProcessedKeys } from "../attempt/commit-sql.js";

/**
 * Settling writes how attempts ended, many at once, each under its guard:
 * the fence and `status = 'running'`. Whether the lease has run out does not
 * matter: whoever takes the job over raises the version, and until then the outcome stands.
 * A row that somebody has locked is not waited for but answered "busy".
 */

/** How a job leaves the hands of its worker. */
export type Settlement =
  /** Done, and the row stays. The result as JSON, if there is one. */
  | { readonly way: "complete"; readonly result?: string }
  /** Done, and the row goes. The result as JSON, if the job's key is to keep it. */
  | { readonly way: "remove"; readonly result?: string }
  /** Already done by `commit`; only the row is to go. */
  | { readonly way: "discard" }
  /** Queued again until what it waits for has come, or its time is over, in so many milliseconds. */
  | { readonly way: "wait"; readonly dueInMs: number }
  /** Queued again with this payload and without its steps, to begin from the top. */
  | ({ readonly way: "restart" } & Restart)
  /** Queued again for workers that can read its payload; failed where none could for a day. */
  | ({ readonly way: "leave" } & WrittenError)
  | {
      readonly way: "end";
      /** A job that somebody has asked to cancel becomes neither `queued` again nor `failed`, but `cancelled`. */
      readonly status: "failed" | "cancelled" | "queued";
      /** When it is due again, in milliseconds from now; null leaves it as it was. */
      readonly delayMs: number | null;
      /** Whether the attempt is given back. */
      readonly isUncounted: boolean;
      /** Whether its lease had run out, which counts for itself: a job that does so to its workers is taken for a suspected crasher. */
      readonly hasLostLease?: true;
      /** The attempt's error as JSON, with a line of it as `errorLine`. */
      readonly error: string | null;
      readonly errorLine: string | null;
    };

/** What a function that restarts hands to its next round. */
export interface Restart {
  /** The new payload, as JSON. */
  readonly payload: string;
  /** For each `waitFor` of the run, by its name: whether the function has got its message. If not, that is heard again. */
  readonly received: Readonly<Record<string, boolean>>;
}

/** An attempt's error as JSON, with a line of it. */
interface WrittenError {
  readonly error: string;
  readonly errorLine: string;
}

type End = Extract<Settlement, { way: "end" }>;

/** One job to settle. */
export interface SettleItem extends Attempt {
  readonly settlement: Settlement;
  /** Whether its idempotency key is to be recorded with it, if it has one. */
  readonly recordsKey: boolean;
  /** The job that is to be enqueued if this one becomes `failed`. */
  readonly followUp?: NewJob | undefined;
  /** What its handler has reported last. */
  readonly progress?: StoredProgress | undefined;
  /** The id of the worker, if it keeps a journal. The same in all items of a statement. */
  readonly journalWorker?: string | undefined;
}

/** What a settling statement is composed of: it holds a part for each way that occurs in its items. */
export interface SettleShape {
  readonly ways: readonly SettleWay[];
  readonly recordsKeys: boolean;
  /** Whether a job has a result, for its row or its key to keep. */
  readonly keepsResults: boolean;
  /** Whether the handler of a job has reported its progress. */
  readonly keepsProgress: boolean;
  /** What the follow-ups have. Undefined if there are none. */
  readonly followUps: Shape | undefined;
  /** Whether rows that go move to the journal. Rows that end and stay then keep `locked_by`, for when they move. */
  readonly keepsJournal: boolean;
}

/** Whether a job is done by this way, and was not before. */
export const makesDone = (way: SettleWay): boolean => way === "complete" || way === "remove";

const deletes = (way: SettleWay): boolean => way === "remove" || way === "discard";

/** Locks the items of one way under their guard. */
function guarded(way: SettleWay): string {
  const status = way === "discard" ? "done" : "running";
  // A delete needs the stronger lock; whatever else takes the weaker, which an app's foreign key does not block.
  const strength = deletes(way) ? "update" : "no key update";
  return `
  ${way}_item as materialized (
    select ctid from only {jobs}
    where id = any($${way}_ids::text::bigint[]) and ${fenceOfList(way)}
      and ${hasStatus(status)}
    for ${strength} skip locked
  )`;
}

/**
 * By their places, which saves another look into the index. One that was renewed since this
 * statement began is not found there, and is answered "busy". "Only", since a table that
 * inherits from this one has rows at the same places.
 */
const locked = (way: SettleWay): string => `ctid = any(array(select ctid from ${way}_item))`;

const keyColumns = "name, idempotency_key, input_hash, result, status";

/**
 * What items say beside their way, by their ids, read once: as a parameter the text would be parsed
 * again for each row. An object's keys are searched by halves: 1,000 releases take 13 ms, with a list for each value they took 59.
 */
const said = `said as materialized (select $ends::text::jsonb as by_id)`;

/** What the item of the row at hand says, as jsonb; null where it says nothing. */
const own = (what: keyof End | keyof Restart | "result"): string =>
  `((select by_id from said) -> job.id::text -> '${what}')`;
const ownText = (what: keyof End): string =>
  `((select by_id from said) -> job.id::text ->> '${what}')`;

const newResult = `coalesce(${own("result")}, result)`;

const withProgress = (keepsProgress: boolean): string =>
  keepsProgress
    ? ", progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)"
    : "";

/** The row of a job that is removed never had its result. */
const keyColumnsWithResult = `name, idempotency_key, input_hash, ${newResult} as result, status`;

const delayMs = `${ownText("delayMs")}::bigint`;

/** An attempt that puts its job off without an error has snoozed it. */
const delayReason = `case when ${own("error")} is null then 'snooze' else 'retry' end`;

/** A job that is cancelled in place of its restart stays as its last round has left it. */
const forNextRound = (column: string, value: string): string =>
  `${column} = case when cancel_requested_at is null then ${value} else ${column} end`;

const writes = ({
  keepsJournal,
  keepsResults,
  keepsProgress,
}: SettleShape): Readonly<Record<SettleWay, string>> => ({
  complete: `
    update only {jobs} as job
    set ${toDone(keepsJournal)}${keepsResults ? `, result = ${newResult}` : ""}${withProgress(keepsProgress)}
    where ${locked("complete")}`,
  remove: `delete from only {jobs} as job where ${locked("remove")}`,
  discard: `delete from only {jobs} as job where ${locked("discard")}`,
  wait: `
    update only {jobs} as job
    set ${toWaiting(firstWaitEnds("job"), firstWaitIsFor("job"))}${withProgress(keepsProgress)}
    where ${locked("wait")}`,
  // It goes behind the due jobs. Its keys and the hash of its input stay those of the enqueue.
  // A cancelled job keeps the payload of the round that has run.
  restart: `
    update only {jobs} as job
    set ${TO_QUEUED}, ${dueAt("statement_timestamp()")},
      ${forNextRound("payload", own("payload"))}, ${forNextRound("payload_version", "1")},
      ${forNextRound("attempts", "0")}, ${forNextRound("expired_leases", "0")}${withProgress(keepsProgress)}
    where ${locked("restart")}`,
  leave: `
    update only {jobs} as job
    set ${leftToOthers(boundedHistory, own("error"), ownText("errorLine"))}
    where ${locked("leave")}`,
  end: `
    update only {jobs} as job
    set ${endAttempt(ownText("status"), keepsJournal)},
      ${dueAt(`statement_timestamp() + interval '1 millisecond' * ${delayMs}`, delayReason, `${delayMs} is not null`)},
      attempts = attempts - (${own("isUncounted")} is not null)::int,
      ${countExpiredLease(`${own("hasLostLease")} is not null`)},
      last_error = coalesce(${ownText("errorLine")}, last_error),
      error_history = case when ${own("error")} is null then error_history
        else ${boundedHistory} || (${own("error")} || ${attemptFacts}) end${withProgress(keepsProgress)}
    where ${locked("end")}`,
});

/** Records the keys of what was done. */
function recorded(ways: readonly SettleWay[]): string {
  const sources = ways.filter(makesDone).map((way) => `select id, ${keyColumns} from ${way}_job`);
  return `recorded as (${recordProcessedKeys(`(${sources.join(" union all ")}) as job`)})`;
}

/** The worker is not read from the row, where a commit has cleared it. */
const journaled = (way: SettleWay): string => writeJournal(`${way}_job`, "$journal_worker::text");

/** What a part returns of its jobs. What nobody reads is left out: it would cost a tenth of a completion's time on the server. */
function returned(
  way: SettleWay,
  { recordsKeys, keepsResults, keepsJournal }: SettleShape,
): string {
  if (way === "leave") return "id, status, queue, name, error_history";
  if (way === "wait") return "id, status";
  if (way === "restart")
    return `id, status, created_at, started_at, ${own("received")} as received`;
  const columns = way === "remove" && keepsResults ? keyColumnsWithResult : keyColumns;
  if (keepsJournal && deletes(way)) return `id, ${columns}, ${journaledColumns}`;
  return `id${recordsKeys || way === "end" ? `, ${columns}` : ""}`;
}

/** The parts of a statement that settle; {@link settleResults} are what they answer. */
export function settleParts(shape: SettleShape): string {
  const { ways, recordsKeys, keepsResults, followUps } = shape;
  const parts = ways.flatMap((way) => [
    guarded(way),
    `${way}_job as (${writes(shape)[way]} returning ${returned(way, shape)})`,
    ...(shape.keepsJournal && deletes(way) ? [journaled(way)] : []),
  ]);
  if (ways.some(saysMore) || keepsResults) parts.unshift(said);
  if (ways.includes("restart")) parts.push(restartParts);
  if (recordsKeys) parts.push(recorded(ways));
  const answers = ways.map(unsettled);
  if (ways.includes("end"))
    answers.push(`
      select id, 'cancelled' from end_job as job
      where ${hasStatus("cancelled")} and ${ownText("status")} <> 'cancelled'`);
  for (const way of ways.filter((way) => way === "leave" || way === "wait" || way === "restart"))
    answers.push(`select id, status from ${way}_job where not ${hasStatus("queued")}`);
  const failing = ways.filter(mayFail).map((way) => `${way}_job`);
  if (followUps) parts.push(followUpParts(failing, followUps));
  const wake = wakeForSettled(ways.includes("leave"), followUps !== undefined);
  if (wake !== undefined) parts.push(wake);
  parts.push(`
  unsettled as (
    select concat_ws(',', '"unsettled"', id, to_json(answer)) as said from (${answers.join(" union all ")}) as item
  )`);
  return parts.join(",");
}

const saysMore = (way: SettleWay): boolean => way === "restart" || mayFail(way);

const mayFail = (way: SettleWay): boolean => way === "leave" || way === "end";

/** The parts whose rows are the answer. */
export const settleResults = ({ ways, followUps }: SettleShape): readonly string[] => [
  "unsettled",
  ...(followUps ? ["follow_ups"] : []),
  ...(followUps || ways.includes("leave") ? ["woken"] : []),
];

/** The ways in which jobs are settled; `sql.ts` says what each does. */
export const WAYS = ["complete", "remove", "discard", "wait", "restart", "leave", "end"] as const;
export type SettleWay = (typeof WAYS)[number];

/**
 * What became of an item that this statement did not settle as it was told:
 * `busy` locked by somebody, try again · `settled` already ended at this lease
 * version, as after a lost answer · `gone` no such row · `lost` another's now ·
 * `cancelled` settled so, since somebody had asked for it · `was_cancelled` the same, before · `failed` settled so, now
 * or before, since no worker could read its payload.
 */
export type SettleAnswer =
  | "busy"
  | "settled"
  | "gone"
  | "lost"
  | "cancelled"
  | "failed"
  | "was_cancelled";

/** What a row says that has ended at the item's version. */
const alreadyEnded: Readonly<Record<SettleWay, string>> = {
  complete: "'settled'",
  remove: "'settled'",
  discard: "'busy'",
  wait: "case job.status when 'cancelled' then 'was_cancelled' else 'settled' end",
  restart: "case job.status when 'cancelled' then 'was_cancelled' else 'settled' end",
  leave:
    "case job.status when 'cancelled' then 'was_cancelled' when 'failed' then 'failed' else 'settled' end",
  end: `case when ${hasStatus("cancelled", "job.")} then 'was_cancelled' else 'settled' end`,
};

/** Tells which items of one way were not settled, and why. */
const unsettled = (way: SettleWay): string => `
  select item.id, coalesce((
    select case
      -- Null after a requeue, which has cleared started_at of an attempt that had ended.
      when not is_own then 'lost'
      when not ${hasStatus("running", "job.")} then ${alreadyEnded[way]}
      when is_own then 'busy'
      else 'lost'
    end from (select status, ${fenceOfList(way)} as is_own from {jobs} where id = item.id) as job
  ), 'gone') as answer
  from unnest($${way}_ids::text::bigint[]) as item(id)
  -- Mostly all of them are settled, and nobody has to look which.
  where (select count(*) from ${way}_job) < $${way}_count::int
    and item.id not in (select id from ${way}_job)`;

/** Reads which items were not settled, and why, from what a statement says that settles. */
export function readUnsettled(rows: readonly Said[]): Map<number, SettleAnswer> {
  return new Map(
    rows
      .filter(([, about]) => about === "unsettled")
      .map(([, , id, answer]) => [Number(id), answer as SettleAnswer]),
  );
}

/** The part by which a settling statement wakes workers: for jobs that it enqueues, or leaves to others. Most do neither. */
export function wakeForSettled(leaves: boolean, enqueues: boolean): string | undefined {
  const lines = [...(leaves ? [newlyLeft("leave_job")] : []), ...(enqueues ? [FOLLOWED] : [])];
  if (lines.length === 0) return undefined;
  return `woken as (select concat_ws(',', '"woken"', ${wakeFor(lines.join(" union all "))}) as said)`;
}
