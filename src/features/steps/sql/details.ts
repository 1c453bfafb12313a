/**
 * Reads step details that are too expensive to load for every step of a job: values, failed tries
 * and child states.
 */
import type { Executor } from "../../../db/executor.js";
import { pgTextArray, statement } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import { withoutJit } from "../../../db/transactions/transaction-settings.js";
import { epochMsToDate, epochMsToDateOrNull } from "../../../row/read.js";
import { WAS_CANCELLED_WHILE_RUNNING } from "../../../row/states.js";
import {
  belongsToCurrentJob,
  childIdempotencyKeysSql,
  childIdsSql,
  childOutcomesSql,
  matchesChildSql,
  STEP_NAME_SQL,
} from "../../../row/steps.js";
import type { JobState } from "../../../row/types.js";

/** `deleted`: the job's row is gone, and its outcome is unknown. */
type ChildState = JobState | "deleted";

/** A child job of a step. Its timestamps are null once its row is deleted. */
export interface ChildDetails {
  readonly id: number;
  readonly status: ChildState;
  readonly createdAt: Date | null;
  /** When the child's first step started, or its latest attempt if it has no steps. */
  readonly startedAt: Date | null;
  readonly finishedAt: Date | null;
  /** True if the child was cancelled while running. */
  readonly wasStopped: boolean;
  /** The child's latest error, truncated. */
  readonly lastError: string | null;
}

/** One step, as returned by `getStepDetails`. */
export interface StepDetails {
  readonly kind: "step" | "sleep" | "message" | "jobs";
  readonly name: string;
  /** The step's stored value. Undefined if it has none, or if it exceeds `maxValueBytes`. */
  readonly value?: unknown;
  /** The last ten failed tries. Recorded only for steps with options. */
  readonly failedTries: readonly {
    readonly attempt: number;
    readonly startedAt: Date;
    readonly endedAt: Date;
    /** The error, on one line. */
    readonly error: string;
  }[];
  /** The number of child jobs in each state. */
  readonly counts: Readonly<Partial<Record<ChildState, number>>>;
  /** Up to 20 child jobs, ordered by state: failed, cancelled, deleted, running, queued, done. */
  readonly children: readonly ChildDetails[];
}

/** A failed try, as stored in the value of a `retry` or `error` row. */
export interface FailedTryJson {
  readonly attempt: number;
  /** When the try ended, by the worker's clock. */
  readonly atMs: number;
  readonly tookMs: number;
  readonly error: string;
}

const epochMsSql = (time: string): string => `date_part('epoch', ${time}) * 1000::float8`;

/**
 * SQL for all children of `step`. For a deleted child, it falls back to the outcome stored in the
 * step.
 */
const CHILDREN_SQL = `
  select listed.id, ordinal, created_at, started_at, finished_at, was_stopped,
    coalesce(child.status, ended ->> 'status', 'deleted') as status, coalesce(last_error, ended ->> 'error') as last_error
  from rows from (
    unnest(${childIdsSql("step")}), ${childIdempotencyKeysSql("step")}, jsonb_array_elements(${childOutcomesSql("step.value")})
  ) with ordinality as listed(id, key, ended, ordinal)
  left join lateral (
    select status, created_at, started_at, finished_at, last_error, ${WAS_CANCELLED_WHILE_RUNNING} as was_stopped
    from {jobs} where ${matchesChildSql("step")} limit 1
  ) as child on true`;

const CHILD_ORDER_SQL =
  "array_position(array['failed', 'cancelled', 'deleted', 'running', 'queued', 'done'], status), ordinal";

const CHILD_STARTED_AT_SQL =
  "least(started_at, (select min(own.started_at) from {steps} as own where own.job_id = child.id and own.started_at >= child.created_at))";

const CHILDREN_PER_PAGE = 100;

const CHILD_SUMMARY_SQL = `
  with found as materialized (${CHILDREN_SQL})
  select json_build_object(
    'counts', (select json_object_agg(status, jobs) from (select status, count(*) as jobs from found group by status) as counted),
    'first', (
      select json_agg(json_build_object(
        'id', id, 'status', status, 'createdAt', ${epochMsSql("created_at")}, 'startedAt', ${epochMsSql(CHILD_STARTED_AT_SQL)},
        'finishedAt', ${epochMsSql("finished_at")}, 'wasStopped', was_stopped is true, 'lastError', left(last_error, 300)
      ) order by ${CHILD_ORDER_SQL}) from (
        select * from found order by ${CHILD_ORDER_SQL}
        offset case when step.name = $paged::text then $skip::int else 0 end
        limit case when step.name = $paged::text then ${CHILDREN_PER_PAGE} else 20 end
      ) as child
    )
  )`;

const GET_STEP_DETAILS = statement(
  "get_step_details",
  withoutJit(
    `
  select json_build_object(
    'kind', case when kind in ('error', 'retry') then 'step' else kind end, 'name', ${STEP_NAME_SQL},
    'wrappedValue', case when kind in ('step', 'message') and pg_column_size(value) <= $value_bytes::int then jsonb_build_array(value) end,
    'tries', case when kind in ('error', 'retry') then value -> 'tries' end,
    'lastTryEndedMs', ${epochMsSql("case kind when 'retry' then started_at else ended_at end")},
    'children', case when children is not null then (${CHILD_SUMMARY_SQL}) end
  )::text as details
  from {steps} as step
  where job_id = $job_id::bigint and kind <> 'start' and ${belongsToCurrentJob("step", "$job_id::bigint")}
    and ${STEP_NAME_SQL} = any($names::text::text[]) and (kind <> 'error' or value ? 'tries')`,
    "details",
  ),
);

interface StepDetailsJson extends Pick<StepDetails, "kind" | "name"> {
  /** The step's value, wrapped in an array to distinguish a null value from no value. */
  readonly wrappedValue: readonly [value: unknown] | null;
  readonly tries: readonly FailedTryJson[] | null;
  /** When the last of the tries ended, by the database's clock. */
  readonly lastTryEndedMs: number;
  readonly children: {
    readonly counts: StepDetails["counts"] | null;
    readonly first: readonly ChildJson[] | null;
  } | null;
}

type ChildTimeField = "createdAt" | "startedAt" | "finishedAt";
type ChildJson = Omit<ChildDetails, ChildTimeField> &
  Readonly<Record<ChildTimeField, number | null>>;

export interface StepDetailsRequest {
  readonly names: readonly string[];
  readonly maxValueBytes: number;
  /** A step that lists a whole page of its children, after skipping some. */
  readonly page?: { readonly name: string; readonly skip: number } | undefined;
}

/** Reads the details of the steps with these names. Locks nothing. */
export async function getStepDetails(
  executor: Executor,
  tables: TableNames,
  jobId: number,
  { names, maxValueBytes, page }: StepDetailsRequest,
): Promise<readonly StepDetails[]> {
  const values = { job_id: jobId, names: pgTextArray(names), value_bytes: maxValueBytes };
  const paging = { paged: page?.name ?? null, skip: page?.skip ?? 0 };
  const rows = await executor.run(GET_STEP_DETAILS(tables, { ...values, ...paging }));
  const found = new Map<string, StepDetails>();
  // A retried step also has a `retry` row, so merge the rows of the same name.
  for (const row of rows) {
    const json: StepDetailsJson = JSON.parse(String(row["details"]));
    const { kind, name, wrappedValue } = json;
    const key = `${kind} ${name}`;
    const other = found.get(key);
    const failedTries = [...(other?.failedTries ?? []), ...readFailedTries(json)];
    const value = wrappedValue && { value: wrappedValue[0] };
    found.set(key, { ...other, kind, name, ...value, failedTries, ...readChildren(json) });
  }
  return [...found.values()];
}

function readFailedTries({ tries, lastTryEndedMs }: StepDetailsJson): StepDetails["failedTries"] {
  const skewMs = lastTryEndedMs - (tries?.at(-1)?.atMs ?? 0);
  return (tries ?? []).map(({ attempt, atMs, tookMs, error }) => ({
    attempt,
    startedAt: epochMsToDate(atMs + skewMs - tookMs),
    endedAt: epochMsToDate(atMs + skewMs),
    error,
  }));
}

const readChildren = (json: StepDetailsJson): Pick<StepDetails, "counts" | "children"> => ({
  counts: json.children?.counts ?? {},
  children: (json.children?.first ?? []).map((child) => ({
    ...child,
    createdAt: epochMsToDateOrNull(child.createdAt),
    startedAt: epochMsToDateOrNull(child.startedAt),
    finishedAt: epochMsToDateOrNull(child.finishedAt),
  })),
});
