/** Finds and counts jobs by their tags. */

import { assertKnownOptions, checkString, isObject, optionError } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import {
  pgTextArray,
  readIntegers,
  readJson,
  statementByShape,
  type Values,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { allJobNames } from "../../define/earlier-names.js";
import type { TagFilter } from "../../define/job-definition.js";
import { PAUSED_NAMES_SQL, PAUSED_QUEUES_SQL } from "../../engine/claim/request.js";
import {
  type StateFilter,
  serializeTagFilter,
  type TenantKeyConfig,
} from "../../feature-admin/arguments.js";
import {
  KEY_USAGE_SQL,
  type LimitUsageJson,
  parseLimitUsage,
  QUEUE_USAGE_SQL,
} from "../../features/limits/state-sql.js";
import { allTaggedJobsSql, newestTaggedIdsSql, tagQueryParams } from "../../features/tags/sql.js";
import { hasErrorSql } from "../../row/error-patterns.js";
import { epochMsToDate, type StoredJob } from "../../row/read.js";
import {
  displayLimitKeySql,
  displayWaitReasonSql,
  hasStatus,
  isFailedAndBlocksKey,
} from "../../row/states.js";
import { JOB_STATES, type JobOutcome, type JobState, type WaitsFor } from "../../row/types.js";
import { findWaitCauses } from "../alarms/wait-cause.js";
import { type JobSelection, parseErrorHash } from "./job-pages.js";
import { hasRetryErrorSql } from "./retry-error-sql.js";
import {
  parseStateFilters,
  SEARCH_FILTERS_SQL,
  STATE_FILTER_KEYS,
  STATE_FILTERS_SQL,
  type ValidStateFilters,
} from "./state-filters.js";
import { addChildProgress, readStoredJob, STORED_JOB_COLUMNS } from "./stored-job-sql.js";

/** Selects the jobs that have all the given tags. */
export interface ByTags<T = TagFilter> extends Omit<JobSelection, "status" | "limitKey"> {
  /**
   * The tags to match. At least one is required and each needs a value, so that a filter cannot
   * accidentally match every job.
   */
  readonly tags: T;
  /** Only jobs in this state or these states. @default depends on the method */
  readonly status?: JobState | readonly JobState[] | undefined;
}

/** A job that was found by its tags. */
export interface TaggedJob extends Omit<StoredJob, "waitsFor"> {
  /**
   * What a queued job is waiting for, or null in other states. Reveals nothing about other
   * customers' jobs.
   *
   * - `order`: an earlier job with the same ordering key.
   * - `time`: its `runAt` time or delay.
   * - `retry`, `snooze`, `sleep`: the end of a retry backoff, snooze or sleep.
   * - `message`, `children`: a message or child jobs that a step awaits.
   * - `pause`: the queue or the job's name to be resumed.
   * - `limit`: capacity under its queue's or limit key's limit, or the end of a throttle.
   * - `worker`: a free worker slot.
   */
  readonly waitsFor: WaitsFor | "order" | "time" | "pause" | "limit" | "worker" | null;
}

/** A validated tag filter. */
export interface TagLookupRequest extends ValidStateFilters {
  readonly tags: string;
  readonly states: readonly StateFilter[];
  readonly names: readonly string[] | null;
  readonly queue: string | null;
  readonly errorHash: string | null;
}

/**
 * Whether the argument selects jobs by tags. `{ tags: undefined }` counts too, so that validation
 * rejects it instead of ignoring the filter.
 */
export const isTagSelector = (selector: unknown): selector is ByTags =>
  isObject(selector) && "tags" in selector;

/**
 * @param defaultStates The states to match if `status` is omitted.
 * @throws {QueueError} `INVALID_OPTION` if `tags` is empty, a tag has no value, or an option is
 * unknown or invalid.
 */
export function parseTagSelector(
  caller: string,
  selector: ByTags,
  config: TenantKeyConfig,
  defaultStates: readonly StateFilter[] = JOB_STATES,
): TagLookupRequest {
  assertKnownOptions(caller, selector, [
    "tags",
    "status",
    "name",
    "queue",
    "error",
    ...STATE_FILTER_KEYS,
  ]);
  const { status, name, queue, error } = selector;
  const states = status === undefined ? defaultStates : parseStates(`${caller}: status`, status);
  if (name !== undefined) checkString(`${caller}: name`, name);
  if (queue !== undefined) checkString(`${caller}: queue`, queue);
  return {
    ...parseStateFilters(caller, selector, states),
    tags: serializeTagFilter(caller, config, selector),
    states,
    names: name === undefined ? null : allJobNames(config.jobs, name),
    queue: queue ?? null,
    errorHash: error === undefined ? null : parseErrorHash(`${caller}: error`, error),
  };
}

function parseStates(option: string, status: JobState | readonly JobState[]): readonly JobState[] {
  const states = [status].flat();
  if (states.every((state) => JOB_STATES.includes(state))) return states;
  throw optionError(option, `one or more of ${JOB_STATES.join(", ")}`);
}

const OUTCOME_BY_STATE: Readonly<Record<StateFilter, JobOutcome | null>> = {
  queued: null,
  running: null,
  done: "done",
  failed: "failed",
  blocking: "failed",
  cancelled: "cancelled",
};

export function toQueryParams(request: TagLookupRequest, beforeId = 0): Values {
  const { tags, states, names, ...filters } = request;
  const outcomes = [...new Set(states.map((state) => OUTCOME_BY_STATE[state]))];
  return {
    ...tagQueryParams(tags, outcomes, beforeId),
    states: pgTextArray(states),
    names: names && pgTextArray(names),
    ...filters,
  };
}

/**
 * Builds `any(…)` over an array parameter that is passed as text. The subquery makes PostgreSQL
 * parse the array once instead of once per row.
 */
const anyOfArraySql = (list: string): string => `any((select ${list}::text::text[])::text[])`;

const STATES_PARAM_SQL = anyOfArraySql("$states");

/** Such a filter has its own statements, since only it needs a grant on the steps table. */
export const hasRetryError = ({
  retrying,
  errorHash,
}: Pick<TagLookupRequest, "retrying" | "errorHash">): boolean =>
  retrying === true && errorHash !== null;

export const jobFilterSql = (
  byRetryError: boolean,
): string => `(status = ${STATES_PARAM_SQL} or ('blocking' = ${STATES_PARAM_SQL} and ${isFailedAndBlocksKey()}))
  and ($names::text is null or name = ${anyOfArraySql("$names")}) and ($queue::text is null or queue = $queue::text)
  and ($errorHash::bigint is null or (${byRetryError ? hasRetryErrorSql("job") : `${hasStatus("failed")} and ${hasErrorSql()}`}))
  and ${STATE_FILTERS_SQL} and ${SEARCH_FILTERS_SQL}`;

const findTaggedJobsSql = (filter: string): string => `
  with page as materialized (
    select *, ${displayLimitKeySql()} as display_key from {jobs}
    where id = any(array(${newestTaggedIdsSql("{jobs}", filter, "$limit::int")}))
  ),
  -- Evaluated once per limit key, since checking a limit counts the running jobs.
  due_wait as materialized (
    select queue, key, json_build_array(${QUEUE_USAGE_SQL}, case when key is not null then ${KEY_USAGE_SQL} end) as limits
    from (select distinct queue, display_key as key from page where ${displayWaitReasonSql("'due'")} = 'due') as target
  )
  select to_json(row)::text as job
  from (
    select ${STORED_JOB_COLUMNS}, date_part('epoch', statement_timestamp()) * 1000::float8 as now,
      ${displayWaitReasonSql(`case when queue in (${PAUSED_QUEUES_SQL}) or name in (${PAUSED_NAMES_SQL}) then 'pause' else 'worker' end`)} as wait,
      (select limits from due_wait where queue = page.queue and key is not distinct from page.display_key) as limits
    from page
  ) as row
  order by row.id desc`;

const FIND_TAGGED_JOBS = statementByShape<boolean>(
  (byRetry) => `find_tagged_jobs${byRetry ? "_retry" : ""}`,
  (byRetry) => withoutJit(findTaggedJobsSql(jobFilterSql(byRetry)), "job"),
  "find_tagged_jobs",
);

/**
 * Returns a page of the jobs that match a tag filter, newest first. Only the last page has fewer
 * than `limit` jobs. Takes no locks.
 */
export async function findTaggedJobs(
  executor: Executor,
  tables: TableNames,
  request: TagLookupRequest,
  { limit, afterId }: { readonly limit: number; readonly afterId: number },
): Promise<readonly TaggedJob[]> {
  const values = { ...toQueryParams(request, afterId), limit };
  const rows = await executor.run(FIND_TAGGED_JOBS(tables, hasRetryError(request), values));
  return (await addChildProgress(executor, tables, rows)).map((row) => ({
    ...readStoredJob(row),
    waitsFor: readWaitsFor(JSON.parse(String(row["job"]))),
  }));
}

interface WaitJson {
  readonly wait: TaggedJob["waitsFor"];
  readonly now: number;
  readonly limits: readonly (LimitUsageJson | null)[];
}

function readWaitsFor({ wait, now, limits }: WaitJson): TaggedJob["waitsFor"] {
  if (wait !== "worker") return wait;
  const usage = limits.flatMap((each) => (each === null ? [] : parseLimitUsage(each)));
  const [{ reason }] = findWaitCauses({ now: epochMsToDate(now), limits: usage });
  return reason === "due" ? wait : "limit";
}

const FIND_TAGGED_IDS = statementByShape<boolean>(
  (byRetry) => `find_tagged_ids${byRetry ? "_retry" : ""}`,
  (byRetry) =>
    withoutJit(
      `select string_agg(id::text, ',' order by id) as ids, ${CALL_MARK_COLUMN} from (${allTaggedJobsSql("{jobs}", jobFilterSql(byRetry))}) as found`,
      "ids",
      "mark",
    ),
  "find_tagged_ids",
);

/**
 * Returns the ids of all jobs that match a tag filter from a single snapshot, oldest first. Takes
 * no locks.
 */
export async function findTaggedIds(
  executor: Executor,
  tables: TableNames,
  request: TagLookupRequest,
): Promise<readonly number[]> {
  const [row] = await executor.run(
    FIND_TAGGED_IDS(tables, hasRetryError(request), toQueryParams(request)),
  );
  return readIntegers(row?.["ids"]);
}

const COUNT_TAGGED_JOBS = statementByShape<boolean>(
  (byRetry) => `count_tagged_jobs${byRetry ? "_retry" : ""}`,
  (byRetry) =>
    withoutJit(
      `select json_object_agg(status, jobs)::text as counts
    from (select status, count(*) as jobs from (${allTaggedJobsSql("{jobs}", jobFilterSql(byRetry))}) as found group by status) as counted`,
      "counts",
    ),
  "count_tagged_jobs",
);

/** Counts the jobs that match a tag filter, by state. Scans every match and takes no locks. */
export async function countTaggedJobs(
  executor: Executor,
  tables: TableNames,
  request: TagLookupRequest,
): Promise<Readonly<Record<JobState, number>>> {
  const [row] = await executor.run(
    COUNT_TAGGED_JOBS(tables, hasRetryError(request), toQueryParams(request)),
  );
  const counts = readJson<Partial<Record<JobState, number>>>(row?.["counts"]);
  return { queued: 0, running: 0, done: 0, failed: 0, cancelled: 0, ...counts };
}
