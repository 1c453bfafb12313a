/**
 * The statement that settles: it writes how attempts ended, many at once, each under its guard, which is the fence and
 * `status = 'running'`. Whether the lease has run out does not matter: whoever takes the job over raises the version, and
 * until then the outcome stands. A row that somebody has locked is not waited for but answered "busy".
 */

import type { SnoozeHold } from "../../base/snooze-job.js";
import { type Piece, runPieces, type Said } from "../../db/compose.js";
import type { Executor, Value } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import { wakeFor } from "../../enqueue/wake.js";
import { type FailureFacts, factsIfFailed } from "../../row/failure-facts.js";
import { type Attempt, fenceOfList, listValues } from "../../row/fence.js";
import type { NewJob } from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import {
  attemptFacts,
  boundedHistory,
  countExpiredLease,
  dueAt,
  endAttempt,
  markReplaced,
  toDone,
} from "../../row/transitions.js";
import type { StoredProgress } from "../../row/types.js";
import { KEY_COLUMNS, recordProcessedKeys } from "../attempt/commit-sql.js";
import { HOLD_COLUMNS, holdPart } from "./hold-sql.js";

/** How a job leaves the hands of its worker. */
export type Settlement =
  /** Done, and the row stays. The result as JSON, if there is one. */
  | { readonly way: "complete"; readonly result?: string }
  /** Done, and the row goes. The result as JSON, if the job's idempotency key is to keep it. */
  | { readonly way: "remove"; readonly result?: string }
  /** Already done by `commit`; only the row is to go. */
  | { readonly way: "discard" }
  /** Queued again until a message or a child wakes the job, or for `dueInMs`. The SQL is `SETTLE_WAIT` of `features/steps`. */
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
      /** What else does not start before the job is due again. */
      readonly holds?: SnoozeHold;
      /** The attempt's error as JSON, with a line of it as `errorLine`. */
      readonly error: string | null;
      readonly errorLine: string | null;
    };

/** What a function that restarts hands to its next round. */
export interface Restart {
  /** The new payload, as JSON. */
  readonly payload: string;
  /** The tags of the new payload, as JSON. Without them the job keeps the tags that it has. */
  readonly tags?: string | null | undefined;
  /** For each `waitFor` of the run, by its name: whether the function has got its message. If not, that is heard again. */
  readonly received: Readonly<Record<string, boolean>>;
}

/** An attempt's error as JSON, with a line of it. */
interface WrittenError {
  readonly error: string;
  readonly errorLine: string;
}

export type End = Extract<Settlement, { way: "end" }>;

/** One job to settle. */
export interface SettleItem extends Attempt {
  readonly settlement: Settlement;
  /** Whether its idempotency key is to be recorded with it, if it has one. */
  readonly recordsIdempotencyKey: boolean;
  /** The job that is to be enqueued if this one becomes `failed`. */
  readonly followUp?: NewJob | undefined;
  /** Added to its last error if it becomes `failed`. */
  readonly facts?: FailureFacts | undefined;
  /** The ordering key of a done job, if a claim that takes this item along may start the next job of that key. */
  readonly passesOn?: { readonly queue: string; readonly key: string } | undefined;
  /** What its handler has reported last. */
  readonly progress?: StoredProgress | undefined;
  /** The id of the worker, if it keeps a journal. The same in all items of a statement. */
  readonly journalWorker?: string | undefined;
}

/** The ways in which jobs are settled, in the order of their parts in a statement. */
const WAYS = ["complete", "remove", "discard", "wait", "restart", "leave", "end"] as const;
type Way = (typeof WAYS)[number];

/**
 * What became of an item that the statement did not settle as it was told:
 *
 * - `busy`: somebody has locked the row. Try again.
 * - `settled`: the job had ended at this lease version already, as after a lost answer.
 * - `gone`: there is no such row.
 * - `lost`: the job is another worker's.
 * - `cancelled`: the job is cancelled now, since somebody had asked for that. `was_cancelled`: it was before.
 * - `failed`: the job has failed, now or before, since no worker could read its payload.
 */
export type SettleAnswer =
  | "busy"
  | "settled"
  | "gone"
  | "lost"
  | "cancelled"
  | "failed"
  | "was_cancelled";

/** The answer of a statement that settles. */
export interface Settled {
  /** The items that were not settled. All others were. */
  readonly unsettled: ReadonlyMap<number, SettleAnswer>;
  /** All rows of the answer, among which features find their own. */
  readonly said: readonly Said[];
}

/** The SQL that features bring to the statements that settle and prune. `worker/feature-sql.ts` lists it. */
export interface FeatureSql extends Readonly<Record<FeatureWay, WayOfFeature>> {
  readonly journal: JournalSql;
  /** Enqueues the follow-ups of these items. Undefined if no item has one. */
  readonly followUps: (items: readonly SettleItem[]) => FollowUpsSql | undefined;
  /** Whether the row of an ended `job` is still needed, however old it is. */
  readonly isNeeded: (job: string) => string;
}

type FeatureWay = "wait" | "restart" | "leave";

/** A way in which a feature queues the row `job` again. The engine guards the row, and answers if the job has ended instead. */
export type WayOfFeature = (item: typeof ITEM) => {
  readonly set: string;
  /** Columns beside `id` and `status`. Each begins with a comma. */
  readonly returns?: string;
  /** Further common table expressions. */
  readonly parts?: string;
  /** A query for the jobs that workers are woken for, as `wakeFor` takes it. */
  readonly wakes?: string;
};

/** Writes an entry for each job that a statement deletes. */
export interface JournalSql {
  /** The columns that the delete has to return, beside id, name and idempotency key. */
  readonly columns: string;
  readonly parts: (deleted: string, worker: string) => string;
}

/** Enqueues jobs for those that a statement fails. */
export interface FollowUpsSql extends Pick<Piece, "name" | "values"> {
  /** @param settled The parts that return `id` and `status` of the jobs that may have failed. */
  readonly parts: (settled: readonly string[]) => string;
  readonly result: string;
  readonly wakes: string;
}

/** The text of a statement is a function of its shape. It has a part for each way that occurs in its items. */
interface SettleShape {
  readonly ways: readonly Way[];
  readonly recordsIdempotencyKeys: boolean;
  /**
   * Whether the results and the progress of jobs are written, if they have any.
   *
   * One flag serves both, and it is always set if the items have several ways. Each flag doubles the number of statements,
   * and a connection keeps each statement that it has sent, at more than half a megabyte of the server's memory.
   */
  readonly keepsDetails: boolean;
  readonly followUps: FollowUpsSql | undefined;
  readonly hasHolds: boolean;
  /** Whether deleted rows move to the journal. Rows that end and stay then keep `locked_by`, for when they move. */
  readonly keepsJournal: boolean;
}

/** Settles many jobs in one statement. */
export type Settle = (executor: Executor, items: readonly SettleItem[]) => Promise<Settled>;

/** Creates the function that settles the jobs of one worker. */
export const settleJobs =
  (tables: TableNames, features: FeatureSql, processedKeysMs: number | null = null): Settle =>
  async (executor, items) =>
    readSettled(
      (await runPieces(executor, tables, [settlePiece(items, features, processedKeysMs)]))(),
    );

/** The piece of a statement that settles these items. */
export function settlePiece(
  items: readonly SettleItem[],
  features: FeatureSql,
  processedKeysMs: number | null,
): Piece {
  const ways = waysOf(items);
  const followUps = features.followUps(items);
  const shape: SettleShape = {
    ways,
    recordsIdempotencyKeys: items.some(
      (item) => item.recordsIdempotencyKey && makesDone(item.settlement.way),
    ),
    keepsDetails:
      ways.length > 1 ||
      items.some(({ settlement, progress }) => "result" in settlement || progress !== undefined),
    followUps,
    hasHolds: ways.includes("end") && items.some(({ settlement }) => "holds" in settlement),
    keepsJournal: items[0]?.journalWorker !== undefined,
  };
  return {
    name: [
      ...(shape.keepsJournal ? ["journal"] : []),
      ...ways,
      ...(followUps ? [followUps.name] : []),
      ...(shape.hasHolds ? ["holds"] : []),
      ...(shape.recordsIdempotencyKeys ? ["keys"] : []),
      ...(shape.keepsDetails ? ["details"] : []),
    ].join("_"),
    text: () => settleParts(shape, features),
    results: () => [
      "unsettled",
      ...(followUps ? [followUps.result] : []),
      ...(wakesOf(shape, features).length > 0 ? ["woken"] : []),
    ],
    values: {
      ...itemValues(items, ways),
      ...followUps?.values,
      processed_keys_ms: processedKeysMs,
    },
  };
}

/** A query for the ids of the jobs that the piece of these items completes, for a later piece of its statement. */
export const completedIds = (items: readonly SettleItem[]): string =>
  waysOf(items)
    .filter(makesDone)
    .map((way) => `select id from ${way}_job`)
    .join(" union all ");

/** Reads the answer of a statement that settles. */
export const readSettled = (said: readonly Said[]): Settled => ({
  unsettled: new Map(
    said
      .filter(([, about]) => about === "unsettled")
      .map(([, , id, answer]) => [Number(id), answer as SettleAnswer]),
  ),
  said,
});

/** The part by which a statement wakes workers for the jobs of these queries. */
export const wokenPart = (queries: readonly string[]): string =>
  `woken as (select concat_ws(',', '"woken"', ${wakeFor(queries.join(" union all "))}) as said)`;

const makesDone = (way: Way): boolean => way === "complete" || way === "remove";
const deletes = (way: Way): boolean => way === "remove" || way === "discard";
const mayFail = (way: Way): boolean => way === "leave" || way === "end";
const isOfFeature = (way: Way): way is FeatureWay =>
  way === "wait" || way === "restart" || way === "leave";

/** Mostly all items have the same way. */
function waysOf(items: readonly SettleItem[]): readonly Way[] {
  const first = items[0]?.settlement.way;
  const others = items.filter(({ settlement }) => settlement.way !== first);
  return WAYS.filter(
    (way) => way === first || others.some(({ settlement }) => settlement.way === way),
  );
}

/**
 * The fields of all settlements, by the ids of their jobs, read once: as a parameter the text would be parsed again for each
 * row. An object's keys are searched by halves: 1,000 releases take 13 ms, with a list for each field they took 59.
 */
const FIELDS = `said as materialized (select $ends::text::jsonb as by_id)`;

type Field = keyof End | keyof Restart | "result" | "facts";

/** SQL for a field of the settlement of the row `job`. Null if the settlement lacks the field. */
const ITEM = {
  json: (field: Field): string => `((select by_id from said) -> job.id::text -> '${field}')`,
  text: (field: Field): string => `((select by_id from said) -> job.id::text ->> '${field}')`,
};

const PROCESSED_KEY_COLUMNS = `${KEY_COLUMNS}, result, status`;
const NEW_RESULT = `coalesce(${ITEM.json("result")}, result)`;
const NEW_PROGRESS =
  "progress = coalesce((select $progress::text::jsonb) -> job.id::text, progress)";
const DELAY_MS = `${ITEM.text("delayMs")}::bigint`;
/** An attempt that puts its job off without an error has snoozed it. */
const DELAY_REASON = `case when ${ITEM.json("error")} is null then 'snooze' else 'retry' end`;
/** A worker cancels a job without a stored request only for `cancelsRunning`. */
const IS_CANCELLED_BY_NEWER_JOB = `${ITEM.text("status")} = 'cancelled' and cancel_requested_at is null and ordering_key is not null`;

function settleParts(shape: SettleShape, features: FeatureSql): string {
  const { ways, followUps } = shape;
  const parts = ways.flatMap((way) => wayParts(way, shape, features));
  if (shape.keepsDetails || ways.some((way) => way === "restart" || mayFail(way)))
    parts.unshift(FIELDS);
  parts.push(...ways.filter(isOfFeature).flatMap((way) => features[way](ITEM).parts ?? []));
  if (shape.recordsIdempotencyKeys) {
    const done = ways
      .filter(makesDone)
      .map((way) => `select id, ${PROCESSED_KEY_COLUMNS} from ${way}_job`);
    parts.push(`recorded as (${recordProcessedKeys(`(${done.join(" union all ")}) as job`)})`);
  }
  if (followUps) parts.push(followUps.parts(ways.filter(mayFail).map((way) => `${way}_job`)));
  if (shape.hasHolds) parts.push(holdPart(ITEM.text("holds")));
  const wakes = wakesOf(shape, features);
  if (wakes.length > 0) parts.push(wokenPart(wakes));
  return [...parts, answerPart(ways)].join(",");
}

const wakesOf = ({ ways, followUps }: SettleShape, features: FeatureSql): readonly string[] =>
  [...ways.filter(isOfFeature).map((way) => features[way](ITEM)), followUps].flatMap(
    (sql) => sql?.wakes ?? [],
  );

/**
 * Locks the items of one way under their guard, and writes them.
 *
 * The rows are found by their ctids, which saves another look into the index. A row that was renewed since this statement began
 * has another ctid, and is answered "busy". "Only", since a table that inherits from this one has rows with the same ctids.
 */
function wayParts(way: Way, shape: SettleShape, features: FeatureSql): readonly string[] {
  // A delete needs the stronger lock. An update takes the weaker one, which an app's foreign key does not block.
  const locked = `
  ${way}_item as materialized (
    select ctid from only {jobs}
    where id = any($${way}_ids::text::bigint[]) and ${fenceOfList(way)}
      and ${hasStatus(way === "discard" ? "done" : "running")}
    for ${deletes(way) ? "update" : "no key update"} skip locked
  )`;
  const progress = shape.keepsDetails && way !== "leave" ? `, ${NEW_PROGRESS}` : "";
  const write = deletes(way)
    ? "delete from only {jobs} as job"
    : ` update only {jobs} as job set ${setOf(way, shape, features)}${progress}`;
  const written = `${way}_job as (${write}
    where ctid = any(array(select ctid from ${way}_item)) returning ${returned(way, shape, features)})`;
  // The worker is not read from the row, where a commit has cleared it.
  return shape.keepsJournal && deletes(way)
    ? [locked, written, features.journal.parts(`${way}_job`, "$journal_worker::text")]
    : [locked, written];
}

function setOf(
  way: Way,
  { keepsJournal, keepsDetails }: SettleShape,
  features: FeatureSql,
): string {
  if (isOfFeature(way)) return features[way](ITEM).set;
  if (way === "complete")
    return `${toDone(keepsJournal)}${keepsDetails ? `, result = ${NEW_RESULT}` : ""}`;
  const facts = factsIfFailed(ITEM.text("status"), ITEM.json("facts"));
  return `${endAttempt(ITEM.text("status"), keepsJournal)}, ${markReplaced(IS_CANCELLED_BY_NEWER_JOB)},
      ${dueAt(`statement_timestamp() + interval '1 millisecond' * ${DELAY_MS}`, DELAY_REASON, `${DELAY_MS} is not null`)},
      attempts = attempts - (${ITEM.json("isUncounted")} is not null)::int,
      ${countExpiredLease(`${ITEM.json("hasLostLease")} is not null`)},
      last_error = coalesce(${ITEM.text("errorLine")}, last_error),
      error_history = case when ${ITEM.json("error")} is not null
          then ${boundedHistory} || (${ITEM.json("error")} || ${attemptFacts} || ${facts})
        -- The claim that recovered the job has already written its error.
        when ${ITEM.json("facts")} is not null then (error_history - -1) || ((error_history -> -1) || ${facts})
        else error_history end`;
}

/** Columns that nobody reads are left out: they would cost a tenth of a completion's time on the server. */
function returned(way: Way, shape: SettleShape, features: FeatureSql): string {
  if (isOfFeature(way)) return `id, status${features[way](ITEM).returns ?? ""}`;
  // The row of a job that is removed never had its result.
  const columns =
    way === "remove" && shape.keepsDetails
      ? `${KEY_COLUMNS}, ${NEW_RESULT} as result, status`
      : PROCESSED_KEY_COLUMNS;
  if (shape.keepsJournal && deletes(way)) return `id, ${columns}, ${features.journal.columns}`;
  if (way === "end") return shape.hasHolds ? `id, ${columns}, ${HOLD_COLUMNS}` : `id, ${columns}`;
  return shape.recordsIdempotencyKeys ? `id, ${columns}` : "id";
}

/** The part that gives a {@link SettleAnswer} for each item that was not settled as it was told. */
function answerPart(ways: readonly Way[]): string {
  const answers = ways.map(unsettled);
  if (ways.includes("end"))
    answers.push(`
      select id, 'cancelled' from end_job as job
      where ${hasStatus("cancelled")} and ${ITEM.text("status")} <> 'cancelled'`);
  for (const way of ways.filter(isOfFeature))
    answers.push(`select id, status from ${way}_job where not ${hasStatus("queued")}`);
  return `
  unsettled as (
    select concat_ws(',', '"unsettled"', id, to_json(answer)) as said from (${answers.join(" union all ")}) as item
  )`;
}

/** The answer for a row that has ended at the item's version. */
const ALREADY_ENDED: Readonly<Record<Way, string>> = {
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
const unsettled = (way: Way): string => `
  select item.id, coalesce((
    select case
      -- Null after a requeue, which has cleared started_at of an attempt that had ended.
      when not is_own then 'lost'
      when not ${hasStatus("running", "job.")} then ${ALREADY_ENDED[way]}
      when is_own then 'busy'
      else 'lost'
    end from (select status, ${fenceOfList(way)} as is_own from {jobs} where id = item.id) as job
  ), 'gone') as answer
  from unnest($${way}_ids::text::bigint[]) as item(id)
  -- Mostly all of them are settled, and nobody has to look which.
  where (select count(*) from ${way}_job) < $${way}_count::int
    and item.id not in (select id from ${way}_job)`;

/** The values that the parts of the engine name. */
function itemValues(items: readonly SettleItem[], ways: readonly Way[]): Record<string, Value> {
  const values: Record<string, Value> = { journal_worker: items[0]?.journalWorker ?? null };
  for (const way of ways) {
    const ofWay = items.filter((item) => item.settlement.way === way);
    values[`${way}_count`] = ofWay.length;
    Object.assign(values, listValues(way, ofWay));
  }
  const ends: string[] = [];
  for (const { id, settlement, facts } of items) {
    const fields = fieldsOf(settlement);
    if (fields === undefined) continue;
    ends.push(`"${id}":${facts ? `{"facts":${JSON.stringify(facts)},${fields.slice(1)}` : fields}`);
  }
  values["ends"] = `{${ends.join(",")}}`;
  const reported = items.filter(({ progress }) => progress !== undefined);
  values["progress"] = JSON.stringify(
    Object.fromEntries(reported.map(({ id, progress }) => [id, progress])),
  );
  return values;
}

/** The fields of a settlement beside its way, as JSON. */
function fieldsOf(settlement: Settlement): string | undefined {
  if (settlement.way === "end") return endText(settlement);
  if ("result" in settlement) return `{"result":${settlement.result}}`;
  if (settlement.way === "restart")
    return `{"payload":${settlement.payload},"tags":${JSON.stringify(settlement.tags ?? null)},"received":${JSON.stringify(settlement.received)}}`;
  if (settlement.way !== "leave") return undefined;
  const { error, errorLine } = settlement;
  return `{"error":${error},"errorLine":${JSON.stringify(errorLine)}}`;
}

/** A field that is null or false is left out. */
function endText(end: End): string {
  const { status, delayMs, isUncounted, hasLostLease, holds, error, errorLine } = end;
  let text = `{"status":"${status}"`;
  if (delayMs !== null) text += `,"delayMs":${Math.round(delayMs)}`;
  if (isUncounted) text += `,"isUncounted":true`;
  if (hasLostLease === true) text += `,"hasLostLease":true`;
  if (holds !== undefined) text += `,"holds":"${holds}"`;
  if (error !== null) text += `,"error":${error}`;
  if (errorLine !== null) text += `,"errorLine":${JSON.stringify(errorLine)}`;
  return `${text}}`;
}
