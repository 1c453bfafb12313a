/**
 * The settle statement, which writes the outcomes of many attempts at once.
 *
 * Invariant: an outcome is written only if the job is still `running` and passes the fence
 * (`row/fence.ts`), meaning that no other attempt has claimed it. An expired lease does not matter:
 * the outcome is valid until a takeover increments the lease version.
 *
 * 1. For each kind of settlement, `<kind>_item` locks the rows that pass the fence. Rows that are
 *    already locked are skipped and reported as "busy".
 * 2. `<kind>_job` updates or deletes them.
 * 3. Optional CTEs write journal entries, idempotency keys, follow-up jobs and throttles, and
 *    notify workers.
 * 4. `unsettled` returns the reason for each item that was not written as requested.
 */

import type { SnoozeHold } from "../../base/snooze-job.js";
import type { Executor, Value } from "../../db/executor.js";
import { runFragments, type SqlFragment, type TaggedRow } from "../../db/statements/compose.js";
import type { Values } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { notifyWorkersSql } from "../../enqueue/wake.js";
import { type FailureMetadata, metadataIfFailedSql } from "../../row/failure-metadata.js";
import { type Attempt, batchFenceSql, batchFenceValues } from "../../row/fence.js";
import type { NewJob } from "../../row/insert.js";
import { type ProgressUpdate, updatedProgressSql } from "../../row/progress.js";
import { hasStatus } from "../../row/states.js";
import {
  ATTEMPT_METADATA_SQL,
  incrementExpiredLeases,
  setAttemptEnded,
  setDone,
  setDueAt,
  setReleasedAt,
  setReplacedAt,
  TRIMMED_ERROR_HISTORY_SQL,
} from "../../row/transitions.js";
import { IDEMPOTENCY_COLUMNS, insertProcessedKeysSql } from "../commit/commit-sql.js";
import { insertThrottlesCte, THROTTLE_COLUMNS } from "./throttle-sql.js";

/** The change to a job's row at the end of an attempt. */
export type Settlement =
  /** Marks the job done and keeps the row. `result` is JSON. */
  | { readonly kind: "complete"; readonly result?: string }
  /** Deletes the completed job's row. `result` is JSON to store with its idempotency key. */
  | { readonly kind: "remove"; readonly result?: string }
  /** Deletes the row of a job that `commit` has already completed. */
  | { readonly kind: "discard" }
  /**
   * Suspends the job until a message or a child wakes it, or `dueInMs` passes (`SUSPEND_JOB_SQL`).
   */
  | { readonly kind: "wait"; readonly dueInMs: number }
  /** Requeues the job with a new payload and no steps, so that it starts from the beginning. */
  | ({ readonly kind: "restart" } & RestartState)
  /**
   * This worker cannot parse the payload, so the job is requeued for another worker. The job fails
   * if no worker has been able to parse it for a day.
   */
  | ({ readonly kind: "leave" } & SerializedError)
  | {
      readonly kind: "end";
      /** The new status. A job with a cancel request becomes `cancelled` regardless. */
      readonly status: "failed" | "cancelled" | "queued";
      /** The delay until the job is due again. Null keeps its current due time. */
      readonly delayMs: number | null;
      /** If true, the attempt does not count towards `maxAttempts`. */
      readonly isUncounted: boolean;
      /** Increments the job's count of expired leases, which identifies suspected poison jobs. */
      readonly hasLostLease?: true;
      /** Throttles the job's queue or limit key until the job is due again. */
      readonly throttle?: SnoozeHold;
      /** The attempt's error as JSON. `errorLine` is its one-line summary. */
      readonly error: string | null;
      readonly errorLine: string | null;
    };

/** The state that `step.restart` passes to the next run. */
export interface RestartState {
  /** The new payload, as JSON. */
  readonly payload: string;
  /** The tags for the new payload, as JSON. If absent, the job keeps its current tags. */
  readonly tags?: string | null | undefined;
  /**
   * Whether each `waitFor` step, by name, delivered its message to the handler. Undelivered
   * messages remain available after the restart.
   */
  readonly received: Readonly<Record<string, boolean>>;
}

/** An attempt's error as JSON, and its one-line summary. */
export interface SerializedError {
  readonly error: string;
  readonly errorLine: string;
}

export type StatusChange = Extract<Settlement, { kind: "end" }>;

/** One job to settle. */
export interface SettleItem extends Attempt {
  readonly settlement: Settlement;
  /** Whether to record the job's idempotency key as processed. */
  readonly recordsIdempotencyKey: boolean;
  /** The job that is to be enqueued if this one becomes `failed`. */
  readonly followUp?: NewJob | undefined;
  /** Extra fields for the job's last stored error, if the job becomes `failed`. */
  readonly facts?: FailureMetadata | undefined;
  /**
   * The ordering key of the completed job. Set only if a claim in the same statement may start the
   * next job with that key.
   */
  readonly freedOrderingKey?: { readonly queue: string; readonly key: string } | undefined;
  /** The progress that the handler last reported and, for `end`, the steps that it was in. */
  readonly progress?: ProgressUpdate | undefined;
  /**
   * The worker's id, if it records deleted jobs in the journal table. The same in all items of a
   * statement.
   */
  readonly journalWorkerId?: string | undefined;
}

/** The kinds of settlement, in the order of their CTEs. */
const SETTLE_KINDS = ["complete", "remove", "discard", "wait", "restart", "leave", "end"] as const;
type SettlementKind = (typeof SETTLE_KINDS)[number];

/**
 * Why an item was not settled as requested:
 *
 * - `busy`: the row is locked. Try again.
 * - `settled`: the job was already settled at this lease version, for example by a send whose
 *   response was lost.
 * - `gone`: the row does not exist.
 * - `lost`: another attempt owns the job.
 * - `cancelled`: this statement cancelled the job, because it had a cancel request.
 * - `was_cancelled`: the job was already cancelled.
 * - `failed`: the job has failed, now or earlier, because no worker could read its payload.
 */
export type UnsettledReason = "busy" | "settled" | "gone" | "lost" | "failed" | CancelledReason;
type CancelledReason = "cancelled" | "was_cancelled";

export interface SettleResult {
  /** The items that were not settled as requested, by job id. */
  readonly unsettled: ReadonlyMap<number, UnsettledReason>;
  /**
   * All rows that the statement returned, including those of optional CTEs, such as the one that
   * enqueues `whenFailed` jobs.
   */
  readonly rows: readonly TaggedRow[];
}

/**
 * SQL from `src/features` (steps, journal, follow-up jobs) for the statements that write outcomes
 * and prune jobs. Assembled in `worker/feature-sql.ts`.
 */
export interface FeatureSql extends Readonly<Record<FeatureSettlementKind, FeatureSettlementSql>> {
  readonly journal: JournalSql;
  /**
   * Builds the SQL that enqueues the `whenFailed` jobs of these items. Undefined if none has one.
   */
  readonly followUps: (items: readonly SettleItem[]) => WhenFailedJobsSql | undefined;
  /** SQL for whether a finished job's row must be kept regardless of its age. */
  readonly mustKeepRowSql: (job: string) => string;
}

type FeatureSettlementKind = "wait" | "restart" | "leave";

/**
 * Builds the SQL that requeues a job because it waits, restarts or has an unreadable payload. The
 * row's alias is `job`. The caller checks that the attempt still owns the job.
 */
export type FeatureSettlementSql = (item: typeof OUTCOME_FIELD_SQL) => {
  readonly set: string;
  /** RETURNING columns in addition to `id` and `status`. Each begins with a comma. */
  readonly extraReturning?: string;
  /** Extra CTEs to add to the statement that requeues the job. */
  readonly ctes?: string;
  /** A query for the jobs to notify workers about, in the form that `notifyWorkersSql` expects. */
  readonly notifyQuery?: string;
};

/** SQL that writes a journal entry for each job that a statement deletes. */
export interface JournalSql {
  /** The columns that the delete must return in addition to id, name and idempotency key. */
  readonly columns: string;
  readonly ctes: (deleted: string, worker: string) => string;
}

/** SQL that enqueues the `whenFailed` job of each job that the statement marks as failed. */
export interface WhenFailedJobsSql extends Pick<SqlFragment, "name" | "values"> {
  /**
   * Builds the CTEs that insert the `whenFailed` jobs.
   *
   * @param settled The CTEs that return `id` and `status` of the jobs that may have failed.
   */
  readonly ctes: (settled: readonly string[]) => string;
  readonly result: string;
  readonly notifyQuery: string;
}

/**
 * Determines the statement's text, which has CTEs only for the kinds of settlement in the batch.
 */
interface SettleVariant {
  readonly features: FeatureSql;
  readonly kinds: readonly SettlementKind[];
  readonly recordsIdempotencyKeys: boolean;
  /**
   * Whether the statement writes results and progress.
   *
   * One flag covers both, and is always set for a batch with mixed kinds. Each flag doubles the
   * number of distinct prepared statements, and each of those costs over half a megabyte of server
   * memory per connection.
   */
  readonly hasResultOrProgress: boolean;
  readonly followUps: WhenFailedJobsSql | undefined;
  readonly hasThrottles: boolean;
  /**
   * Whether deleted jobs are copied to the journal table. If so, a finished job keeps `locked_by`,
   * so that its journal entry can name the worker.
   */
  readonly keepsJournal: boolean;
}

/** Settles many jobs in one statement. */
export type WriteOutcomes = (
  executor: Executor,
  items: readonly SettleItem[],
) => Promise<SettleResult>;

export const createOutcomeWriter =
  (tables: TableNames, features: FeatureSql, keyTtlMs: number | null = null): WriteOutcomes =>
  async (executor, items) =>
    readSettleResult(
      (await runFragments(executor, tables, [buildSettleFragment(items, features, keyTtlMs)]))(),
    );

/**
 * Builds the CTEs and parameters that settle these items. They can share a statement with a claim.
 */
export function buildSettleFragment(
  items: readonly SettleItem[],
  features: FeatureSql,
  keyTtlMs: number | null,
): SqlFragment {
  const kinds = distinctKinds(items);
  const followUps = features.followUps(items);
  const shape: SettleVariant = {
    features,
    kinds,
    recordsIdempotencyKeys: items.some(
      (item) => item.recordsIdempotencyKey && completesJob(item.settlement.kind),
    ),
    hasResultOrProgress:
      kinds.length > 1 ||
      items.some(({ settlement, progress }) => "result" in settlement || progress !== undefined),
    followUps,
    hasThrottles: kinds.includes("end") && items.some(({ settlement }) => "throttle" in settlement),
    keepsJournal: items[0]?.journalWorkerId !== undefined,
  };
  return {
    name: [
      ...(shape.keepsJournal ? ["journal"] : []),
      ...kinds,
      ...(followUps ? [followUps.name] : []),
      ...(shape.hasThrottles ? ["throttle"] : []),
      ...(shape.recordsIdempotencyKeys ? ["keys"] : []),
      ...(shape.hasResultOrProgress ? ["details"] : []),
    ].join("_"),
    label: "settle",
    text: () => buildSettleCtes(shape),
    results: () => [
      "unsettled",
      ...(followUps ? [followUps.result] : []),
      ...(getNotifyQueries(shape).length > 0 ? ["woken"] : []),
    ],
    values: { ...buildBindValues(items, kinds), ...followUps?.values, processed_keys_ms: keyTtlMs },
  };
}

/**
 * A query for the ids of the jobs that the settle CTEs complete, for use later in the same
 * statement.
 */
export const completedIdsSql = (items: readonly SettleItem[]): string =>
  distinctKinds(items)
    .filter(completesJob)
    .map((kind) => `select id from ${kind}_job`)
    .join(" union all ");

export const readSettleResult = (rows: readonly TaggedRow[]): SettleResult => ({
  unsettled: new Map(
    rows
      .filter(([, tag]) => tag === "unsettled")
      .map(([, , id, reason]) => [Number(id), reason as UnsettledReason]),
  ),
  rows,
});

/** Builds the CTE that notifies workers about the jobs that these queries select. */
export const notifyWorkersCte = (queries: readonly string[]): string =>
  `woken as (select concat_ws(',', '"woken"', ${notifyWorkersSql(queries.join(" union all "))}) as tagged_row)`;

const completesJob = (kind: SettlementKind): boolean => kind === "complete" || kind === "remove";
const deletesRow = (kind: SettlementKind): boolean => kind === "remove" || kind === "discard";
const mayFail = (kind: SettlementKind): boolean => kind === "leave" || kind === "end";
const hasFeatureSql = (kind: SettlementKind): kind is FeatureSettlementKind =>
  kind === "wait" || kind === "restart" || kind === "leave";

/** The distinct kinds of settlement in a batch. Optimized for the usual case of a single kind. */
function distinctKinds(items: readonly SettleItem[]): readonly SettlementKind[] {
  const first = items[0]?.settlement.kind;
  const others = items.filter(({ settlement }) => settlement.kind !== first);
  return SETTLE_KINDS.filter(
    (kind) => kind === first || others.some(({ settlement }) => settlement.kind === kind),
  );
}

/**
 * Parses the settlement fields once, instead of once per row. They are a jsonb object keyed by job
 * id, because key lookup is a binary search: 1,000 releases take 13 ms, against 59 ms with one
 * array per field.
 */
const SETTLEMENT_FIELDS_CTE = `settlement_fields as materialized (select $settlements::text::jsonb as by_id)`;

type SettlementField = keyof StatusChange | keyof RestartState | "result" | "facts";

/**
 * Builds SQL that reads one field of a job's `Settlement` from the statement's JSON parameter. The
 * value is null if the field is absent.
 */
const OUTCOME_FIELD_SQL = {
  json: (field: SettlementField): string =>
    `((select by_id from settlement_fields) -> job.id::text -> '${field}')`,
  text: (field: SettlementField): string =>
    `((select by_id from settlement_fields) -> job.id::text ->> '${field}')`,
};

const PROCESSED_KEY_COLUMNS = `${IDEMPOTENCY_COLUMNS}, result, status`;
const RESULT_TO_STORE_SQL = `coalesce(${OUTCOME_FIELD_SQL.json("result")}, result)`;
const REPORT_SQL = "(select $progress::text::jsonb) -> job.id::text";
const setProgressSql = (kind: SettlementKind): string =>
  `progress = coalesce(${kind === "end" ? updatedProgressSql(REPORT_SQL) : REPORT_SQL}, progress)`;
const DELAY_MS_SQL = `${OUTCOME_FIELD_SQL.text("delayMs")}::bigint`;
const DELAY_END_SQL = `statement_timestamp() + interval '1 millisecond' * coalesce(${DELAY_MS_SQL}, 0)::float8`;
/** SQL for why a job is delayed: 'retry' if the attempt had an error, and otherwise 'snooze'. */
const DELAY_REASON_SQL = `case when ${OUTCOME_FIELD_SQL.json("error")} is null then 'snooze' else 'retry' end`;
/**
 * Whether a newer job has replaced this one through `debounce.cancelsRunning`. That is the only
 * case in which a worker cancels a job whose row has no cancel request.
 */
const IS_CANCELLED_BY_NEWER_JOB = `${OUTCOME_FIELD_SQL.text("status")} = 'cancelled' and cancel_requested_at is null and ordering_key is not null`;

function buildSettleCtes(shape: SettleVariant): string {
  const { features, kinds, followUps } = shape;
  const ctes = kinds.flatMap((kind) => lockAndWriteCtes(kind, shape));
  if (shape.hasResultOrProgress || kinds.some((kind) => kind === "restart" || mayFail(kind)))
    ctes.unshift(SETTLEMENT_FIELDS_CTE);
  ctes.push(
    ...kinds.filter(hasFeatureSql).flatMap((kind) => features[kind](OUTCOME_FIELD_SQL).ctes ?? []),
  );
  if (shape.recordsIdempotencyKeys) {
    const doneKinds = kinds.filter(completesJob);
    const done = doneKinds.map(
      (kind) =>
        `select id, name, idempotency_key, input_hash, keep_key_ms, result, status from ${kind}_job`,
    );
    ctes.push(`recorded as (${insertProcessedKeysSql(`(${done.join(" union all ")}) as job`)})`);
  }
  if (followUps) ctes.push(followUps.ctes(kinds.filter(mayFail).map((kind) => `${kind}_job`)));
  if (shape.hasThrottles) ctes.push(insertThrottlesCte(OUTCOME_FIELD_SQL.text("throttle")));
  const notifyQueries = getNotifyQueries(shape);
  if (notifyQueries.length > 0) ctes.push(notifyWorkersCte(notifyQueries));
  return [...ctes, unwrittenOutcomesCte(kinds)].join(",");
}

const getNotifyQueries = ({ features, kinds, followUps }: SettleVariant): readonly string[] =>
  [
    ...kinds.filter(hasFeatureSql).map((kind) => features[kind](OUTCOME_FIELD_SQL)),
    followUps,
  ].flatMap((sql) => sql?.notifyQuery ?? []);

/**
 * Builds the CTEs that lock and write the items of one kind, subject to the fence.
 *
 * The write finds rows by ctid, which saves a second index lookup. A row renewed since the
 * statement began has a new ctid, and is reported as "busy". ONLY is needed because a child table
 * can have rows with the same ctids.
 */
function lockAndWriteCtes(kind: SettlementKind, shape: SettleVariant): readonly string[] {
  // A delete needs FOR UPDATE. An update uses FOR NO KEY UPDATE, which is not blocked by the app's
  // foreign key checks.
  const locked = `
  ${kind}_item as materialized (
    select ctid from only {jobs}
    where id = any($${kind}_ids::text::bigint[]) and ${batchFenceSql(kind)}
      and ${hasStatus(kind === "discard" ? "done" : "running")}
    for ${deletesRow(kind) ? "update" : "no key update"} skip locked
  )`;
  const progress = shape.hasResultOrProgress && kind !== "leave" ? `, ${setProgressSql(kind)}` : "";
  const write = deletesRow(kind)
    ? "delete from only {jobs} as job"
    : ` update only {jobs} as job set ${buildSetClause(kind, shape)}${progress}`;
  const written = `${kind}_job as (${write}
    where ctid = any(array(select ctid from ${kind}_item)) returning ${returningColumns(kind, shape)})`;
  // The worker id is a parameter, because `commit` has already cleared it from the row.
  return shape.keepsJournal && deletesRow(kind)
    ? [locked, written, shape.features.journal.ctes(`${kind}_job`, "$journal_worker::text")]
    : [locked, written];
}

function buildSetClause(kind: SettlementKind, shape: SettleVariant): string {
  const { features, keepsJournal, hasResultOrProgress } = shape;
  if (hasFeatureSql(kind)) return features[kind](OUTCOME_FIELD_SQL).set;
  if (kind === "complete")
    return `${setDone(keepsJournal)}${hasResultOrProgress ? `, result = ${RESULT_TO_STORE_SQL}` : ""}`;
  const facts = metadataIfFailedSql(
    OUTCOME_FIELD_SQL.text("status"),
    OUTCOME_FIELD_SQL.json("facts"),
  );
  return `${setAttemptEnded(OUTCOME_FIELD_SQL.text("status"), keepsJournal)}, ${setReplacedAt(IS_CANCELLED_BY_NEWER_JOB)},
      ${setDueAt(DELAY_END_SQL, DELAY_REASON_SQL, `${DELAY_MS_SQL} is not null`)},
      ${setReleasedAt(DELAY_END_SQL, `${OUTCOME_FIELD_SQL.text("status")} = 'queued'`)},
      attempts = attempts - (${OUTCOME_FIELD_SQL.json("isUncounted")} is not null)::int,
      ${incrementExpiredLeases(`${OUTCOME_FIELD_SQL.json("hasLostLease")} is not null`)},
      last_error = coalesce(${OUTCOME_FIELD_SQL.text("errorLine")}, last_error),
      error_history = case when ${OUTCOME_FIELD_SQL.json("error")} is not null
          then ${TRIMMED_ERROR_HISTORY_SQL} || (${OUTCOME_FIELD_SQL.json("error")} || ${ATTEMPT_METADATA_SQL} || ${facts})
        -- The claim that recovered the job has already written its error.
        when ${OUTCOME_FIELD_SQL.json("facts")} is not null then (error_history - -1) || ((error_history -> -1) || ${facts})
        else error_history end`;
}

/**
 * Builds the RETURNING list, with only the columns that later CTEs read. Returning the others would
 * add a tenth to the server time of completing a job.
 */
function returningColumns(kind: SettlementKind, shape: SettleVariant): string {
  const { features } = shape;
  if (hasFeatureSql(kind))
    return `id, status${features[kind](OUTCOME_FIELD_SQL).extraReturning ?? ""}`;
  // A deleted row never stored its result, so take the result from the parameters.
  const columns =
    kind === "remove" && shape.hasResultOrProgress
      ? `${IDEMPOTENCY_COLUMNS}, ${RESULT_TO_STORE_SQL} as result, status`
      : PROCESSED_KEY_COLUMNS;
  if (shape.keepsJournal && deletesRow(kind)) return `id, ${columns}, ${features.journal.columns}`;
  if (kind !== "end") return shape.recordsIdempotencyKeys ? `id, ${columns}` : "id";
  return shape.hasThrottles ? `id, ${columns}, ${THROTTLE_COLUMNS}` : `id, ${columns}`;
}

/**
 * Builds the CTE that returns an {@link UnsettledReason} for each item not settled as requested.
 */
function unwrittenOutcomesCte(kinds: readonly SettlementKind[]): string {
  const queries = kinds.map(unwrittenOutcomesSql);
  if (kinds.includes("end"))
    queries.push(`
      select id, 'cancelled' from end_job as job
      where ${hasStatus("cancelled")} and ${OUTCOME_FIELD_SQL.text("status")} <> 'cancelled'`);
  for (const kind of kinds.filter(hasFeatureSql))
    queries.push(`select id, status from ${kind}_job where not ${hasStatus("queued")}`);
  return `
  unsettled as (
    select concat_ws(',', '"unsettled"', id, to_json(reason)) as tagged_row from (${queries.join(" union all ")}) as item
  )`;
}

/** SQL for the `UnsettledReason` to report when this attempt's outcome is already in the row. */
function alreadySettledSql(kind: SettlementKind): string {
  if (completesJob(kind)) return "'settled'";
  if (kind === "discard") return "'busy'";
  const whenFailed = kind === "leave" ? " when 'failed' then 'failed'" : "";
  return `case job.status when 'cancelled' then 'was_cancelled'${whenFailed} else 'settled' end`;
}

/** Selects the items of one kind that were not settled, with the reason. */
const unwrittenOutcomesSql = (kind: SettlementKind): string => `
  select item.id, coalesce((
    select case
      -- passes_fence is null if a requeue has cleared started_at since the attempt ended.
      when not passes_fence then 'lost'
      when not ${hasStatus("running", "job.")} then ${alreadySettledSql(kind)}
      when passes_fence then 'busy'
      else 'lost'
    end from (select status, ${batchFenceSql(kind)} as passes_fence from {jobs} where id = item.id) as job
  ), 'gone') as reason
  from unnest($${kind}_ids::text::bigint[]) as item(id)
  -- Skip the lookups in the usual case that every item was settled.
  where (select count(*) from ${kind}_job) < $${kind}_count::int
    and item.id not in (select id from ${kind}_job)`;

/** The settle statement's bind parameters, excluding those that features add. */
function buildBindValues(items: readonly SettleItem[], kinds: readonly SettlementKind[]): Values {
  const values: Record<string, Value> = { journal_worker: items[0]?.journalWorkerId ?? null };
  for (const kind of kinds) {
    const itemsOfKind = items.filter((item) => item.settlement.kind === kind);
    values[`${kind}_count`] = itemsOfKind.length;
    Object.assign(values, batchFenceValues(kind, itemsOfKind));
  }
  const entries: string[] = [];
  for (const { id, settlement, facts } of items) {
    const fields = serializeSettlement(settlement);
    if (fields === undefined) continue;
    const json = facts ? `{"facts":${JSON.stringify(facts)},${fields.slice(1)}` : fields;
    entries.push(`"${id}":${json}`);
  }
  values["settlements"] = `{${entries.join(",")}}`;
  const reported = items.filter(({ progress }) => progress !== undefined);
  const progressById = Object.fromEntries(reported.map(({ id, progress }) => [id, progress]));
  values["progress"] = JSON.stringify(progressById);
  return values;
}

/** Serializes a settlement's fields, other than its kind, as JSON. */
function serializeSettlement(settlement: Settlement): string | undefined {
  if (settlement.kind === "end") return serializeStatusChange(settlement);
  if ("result" in settlement) return `{"result":${settlement.result}}`;
  if (settlement.kind === "restart")
    return `{"payload":${settlement.payload},"tags":${JSON.stringify(settlement.tags ?? null)},"received":${JSON.stringify(settlement.received)}}`;
  if (settlement.kind !== "leave") return undefined;
  const { error, errorLine } = settlement;
  return `{"error":${error},"errorLine":${JSON.stringify(errorLine)}}`;
}

/**
 * Serializes a failure, cancellation or requeue as JSON, omitting fields that are null or false.
 */
function serializeStatusChange(end: StatusChange): string {
  const { status, delayMs, isUncounted, hasLostLease, throttle, error, errorLine } = end;
  let text = `{"status":"${status}"`;
  if (delayMs !== null) text += `,"delayMs":${Math.round(delayMs)}`;
  if (isUncounted) text += `,"isUncounted":true`;
  if (hasLostLease === true) text += `,"hasLostLease":true`;
  if (throttle !== undefined) text += `,"throttle":"${throttle}"`;
  if (error !== null) text += `,"error":${error}`;
  if (errorLine !== null) text += `,"errorLine":${JSON.stringify(errorLine)}`;
  return `${text}}`;
}
