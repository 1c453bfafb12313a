/**
 * SQL that inserts follow-ups. A follow-up is the job that a definition names in `whenFailed` or
 * `whenCancelled`, to be enqueued when the original job fails or is cancelled.
 *
 * Invariant: each permanent failure gets exactly one follow-up. One statement checks the lease,
 * marks the job failed and inserts the follow-up. So both are written or neither, and a retried
 * statement is a no-op.
 *
 * As in any enqueue, idempotency keys and debouncing may merge several follow-ups into one job.
 */
import type { TaggedRow } from "../../db/statements/compose.js";
import { pgTextArray } from "../../db/statements/statement.js";
import {
  type ClaimExtension,
  type ClaimRequest,
  withExtension,
} from "../../engine/claim/request.js";
import { jobRowSql } from "../../engine/claim/result.js";
import { IS_CHOSEN_FOR_RECOVERY, SET_LEASE_EXPIRED_ERROR } from "../../engine/claim/scan-sql.js";
import { LEASE_END_SQL, NAME_TO_INDEX_MAP_SQL } from "../../engine/claim/sql.js";
import type { SettleItem, WhenFailedJobsSql } from "../../engine/settle/sql.js";
import { insertRowsCtes } from "../../enqueue/insert-rows.js";
import {
  fieldsToInsert,
  getUsedOptions,
  initialDueAtSql,
  msIntervalSql,
  type NewJob,
  type UsedOptions,
} from "../../row/insert.js";
import { hasStatus } from "../../row/states.js";
import { setLeasedToFailJob } from "../../row/transitions.js";

/** A follow-up job that was enqueued because another job failed or was cancelled. */
export interface FollowUpJob {
  readonly id: number;
  readonly name: string;
  readonly queue: string;
  readonly orderingKey: string | null;
  /**
   * False if an existing job was reused, through its idempotency key or by debouncing. `id` is then
   * that job's id.
   */
  readonly created: boolean;
}

/**
 * The insert of follow-up jobs always handles ordering keys, idempotency keys and trace contexts,
 * even if unused. This means fewer SQL variants, each of which costs a cached plan per connection.
 */
const BASE_INSERT_OPTIONS: UsedOptions = ["ordered", "keyed", "traced"];

const jobFieldSql = (name: keyof NewJob, type: string): string =>
  type === "jsonb" ? `job -> '${name}'` : `(job ->> '${name}')::${type}`;

type FollowUpTrigger = "failed" | "cancelled";
type CteNames = readonly string[];

/**
 * SQL that selects the `whenFailed` or `whenCancelled` jobs to insert. `settled` names the CTEs
 * that return the finished jobs. Each finished job whose status is `outcome` yields one row.
 */
function followUpRowsSql(settled: CteNames, shape: UsedOptions, outcome: FollowUpTrigger): string {
  const fields = fieldsToInsert(shape).map(
    ({ name, type, column }) => `${jobFieldSql(name, type)} as ${column}`,
  );
  const rows = `
    select place, ${fields.join(", ")}, ${jobFieldSql("input", "jsonb")} as input,
      ${initialDueAtSql(jobFieldSql("runAt", "text"), jobFieldSql("delayMs", "float8"))} as due_at,
      ${msIntervalSql(jobFieldSql("maxDelayMs", "float8"))} as max_delay
    from (
      select id as place, (select $follow_ups::text::jsonb) -> id::text as job
      from (${settled.map((cte) => `select id, status from ${cte}`).join(" union all ")}) as finished where ${hasStatus(outcome)}
      -- Keeps the planner from inlining "job", which would parse the parameter once per column.
      offset 0
    ) as ${outcome}
    where job is not null`;
  if (!shape.includes("debounced")) return rows;
  return `
    select * from (
      select *, lead(name) over (partition by queue, ordering_key order by place) as next_name from (${rows}) as follow_up
    ) as follow_up
    -- Keep only the last of consecutive debounced jobs with the same ordering key and name.
    where max_delay is null or next_name is distinct from name`;
}

/**
 * Builds the CTEs that insert the `whenFailed` or `whenCancelled` jobs given in `$follow_ups`.
 *
 * Jobs that share an ordering key run one at a time. A new job with such a key is always inserted
 * as blocked, and the worker then unblocks it if no job is ahead of it.
 */
const followUpCtes = (settled: CteNames, shape: UsedOptions, outcome: FollowUpTrigger): string => `
  ${insertRowsCtes([...BASE_INSERT_OPTIONS, ...shape], {
    rowsSql: (all) => followUpRowsSql(settled, all, outcome),
    kind: "follow-ups",
  })},
  follow_ups as (
    select concat_ws(',', '"followed"', json_build_object(
      'id', id, 'name', name, 'queue', queue, 'orderingKey', ordering_key, 'created', created
    )) as tagged_row
    from (
      select id, name, queue, ordering_key, true as created from ${shape.includes("debounced") ? "inserted" : "written"}
      union all
      select known_id, name, queue, null, false from item where known_id is not null
    ) as follow_up
  )`;

/** Builds SQL that enqueues `item.followUp` for each item whose job ends with status `outcome`. */
export function followUpsSql(
  items: readonly Pick<SettleItem, "id" | "followUp">[],
  outcome: FollowUpTrigger,
): WhenFailedJobsSql {
  const jobs = items.flatMap(({ followUp }) => followUp ?? []);
  const shape = getUsedOptions(jobs).filter((feature) => !BASE_INSERT_OPTIONS.includes(feature));
  const byId = items.flatMap(({ id, followUp }) =>
    followUp ? `"${id}":${serializeJob(followUp)}` : [],
  );
  return {
    name: [outcome === "failed" ? "followed" : "follow_up_cancelled", ...shape].join("_"),
    ctes: (settled) => followUpCtes(settled, shape, outcome),
    result: "follow_ups",
    notifyQuery: "select queue, name, count(*) as jobs from written group by queue, name",
    values: { follow_ups: `{${byId.join(",")}}` },
  };
}

/**
 * Builds the SQL that enqueues `whenFailed` jobs in the statement that records these attempt
 * outcomes. Undefined if none of them needs one.
 */
export const failureFollowUpsSql = (items: readonly SettleItem[]): WhenFailedJobsSql | undefined =>
  items.some(({ followUp }) => followUp !== undefined) ? followUpsSql(items, "failed") : undefined;

/** Serializes a job to JSON, embedding the fields that are already JSON strings as they are. */
function serializeJob({ payload, input, context, traceContext, ...rest }: NewJob): string {
  const jsonPrefix = JSON.stringify(rest).slice(0, -1);
  const inputText = input === null ? "" : `,"input":${input}`;
  const contextText = context === null ? "" : `,"context":${context}`;
  const traceText = traceContext === null ? "" : `,"traceContext":${traceContext}`;
  return `${jsonPrefix},"payload":${payload}${inputText}${contextText}${traceText}}`;
}

/** Extracts the enqueued `whenFailed` or `whenCancelled` jobs from a statement's result rows. */
export const readFollowUps = (rows: readonly TaggedRow[]): readonly FollowUpJob[] =>
  rows.filter(([, tag]) => tag === "followed").map(([, , followUp]) => followUp as FollowUpJob);

const NEEDS_WHEN_FAILED_SQL = `attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))`;

const CLAIM_EXHAUSTED_JOBS_CTE = `
  failing as (
    update {jobs} as job
    set ${setLeasedToFailJob(LEASE_END_SQL)}, ${SET_LEASE_EXPIRED_ERROR}
    where ${IS_CHOSEN_FOR_RECOVERY} and ${NEEDS_WHEN_FAILED_SQL}
    returning ${jobRowSql(`'"failing"'`, NAME_TO_INDEX_MAP_SQL)}
  )`;

/**
 * Normally, a job whose lease expires on its last attempt is failed directly in SQL. If the job has
 * `whenFailed`, this makes the worker claim it instead. The worker then fails it the usual way,
 * which also enqueues the `whenFailed` job.
 *
 * @param names The worker's job names whose definitions set `whenFailed`.
 */
export function claimJobsToFail(names: readonly string[]): (request: ClaimRequest) => ClaimRequest {
  const failing: ClaimExtension = {
    name: "failing",
    recoveryFilter: ` and (${NEEDS_WHEN_FAILED_SQL}) is not true`,
    ctes: () => CLAIM_EXHAUSTED_JOBS_CTE,
    results: ["failing"],
    values: { followed: pgTextArray(names) },
  };
  return (request) =>
    request.scan === undefined || names.length === 0 ? request : withExtension(request, failing);
}
