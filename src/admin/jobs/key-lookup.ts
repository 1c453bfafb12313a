/** Finds jobs by an idempotency key or an ordering key. */

import { assertKnownOptions, checkInteger } from "../../base/options.js";
import type { Executor, PgExecutor } from "../../db/executor.js";
import {
  pgTextArray,
  readIntegers,
  statement,
  statementByShape,
  type Values,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { CALL_MARK_COLUMN } from "../../db/transactions/caller-transaction.js";
import type { TagFilter } from "../../define/job-definition.js";
import {
  type AdminQueueConfig,
  type ByIdempotencyKey,
  type ByOrderingKey,
  DEFAULT_STATES,
  type KeyLookupRequest,
  parseIdempotencyKeySelector,
  parseOrderingKeySelector,
  toExecutor,
} from "../../feature-admin/arguments.js";
import type { StoredJob, StoredJobDetails } from "../../row/read.js";
import {
  hasOutcome,
  isBlocked,
  isFailedAndBlocksKey,
  isFinished,
  isReady,
} from "../../row/states.js";
import type { DefinedFilter, OwnerFilter } from "../undefined-filters.js";
import type { NamedFilter } from "./job-pages.js";
import { keyUsesSql } from "./key-match.js";
import { addChildProgress, getJob, readStoredJob, STORED_JOB_COLUMNS } from "./stored-job-sql.js";
import {
  type ByTags,
  findTaggedJobs,
  isTagSelector,
  parseTagSelector,
  type TaggedJob,
} from "./tag-lookup.js";

/** The functions of `QueueAdmin` that find jobs by their keys or tags. */
export interface KeyLookup<N extends string, T = TagFilter> {
  /**
   * Finds a job by its idempotency key, in any state. If several jobs have used the key, as
   * `keepKey` allows, it returns the latest. Returns undefined if there is no such job or its row
   * was deleted. A deleted job's key may still be in use.
   *
   * @throws {QueueError} `INVALID_OPTION` if the name or key is missing.
   * @example
   * const job = await admin.findJob(db, { name: "report", idempotencyKey: reportId });
   */
  findJob(
    this: void,
    db: PgExecutor,
    key: ByIdempotencyKey & NamedFilter<N>,
  ): Promise<StoredJobDetails | undefined>;

  /**
   * Lists the jobs that have all the given tags, newest first. Matches any state unless you pass
   * `status`. Only the last page has fewer than `limit` jobs.
   *
   * Pages are found through an index, however many jobs have the tags. Filtering by a rare `name`,
   * `queue` or `error` scans all jobs with those tags and `status`, as do counts and bulk changes.
   * Under a row-level security policy other than `using (true)`, every search scans the whole
   * table.
   *
   * In a tenant's context, the filter must include the `tenant` tag, unless `name` is a job with
   * `sharedKeys`.
   *
   * @throws {QueueError} `INVALID_OPTION` if `tags` is empty, a tag has no value, or an option is
   * unknown or out of range.
   * @example
   * const tenantJobs = await admin.findJobs(db, { tags: { tenant: "acme" } }, { limit: 20 });
   */
  findJobs<F>(
    db: PgExecutor,
    filter: DefinedFilter<ByTags<T> & NamedFilter<N>, F, OwnerFilter>,
    page?: FoundPage,
  ): Promise<readonly TaggedJob[]>;

  /**
   * Lists the jobs with an ordering key, oldest first. Matches queued, running and failed jobs
   * unless you pass `status`.
   *
   * @throws {QueueError} `INVALID_OPTION` if an option is missing, unknown or out of range.
   * @example
   * const userJobs = await admin.findJobs(db, { queue: "default", orderingKey: userId });
   */
  findJobs<F>(
    db: PgExecutor,
    key: DefinedFilter<ByOrderingKey, F, OwnerFilter>,
    page?: FoundPage,
  ): Promise<readonly StoredJob[]>;
}

/** The pagination options of `findJobs`. */
export interface FoundPage {
  /** Maximum number of jobs per page: 1 to 1,000. @default 100 */
  readonly limit?: number | undefined;
  /** The id of the last job on the previous page. @default the first page */
  readonly afterId?: number | undefined;
}

export const createFindJobMethods = (queue: AdminQueueConfig): KeyLookup<string> => ({
  async findJob(db, key) {
    const request = parseIdempotencyKeySelector("findJob()", key, queue, { isRead: true });
    const executor = toExecutor("findJob", db);
    const [id] = await findIdsByKey(executor, queue.tables, request);
    return id === undefined ? undefined : getJob(executor, queue.tables, id);
  },
  findJobs: (async (db: PgExecutor, selector: ByTags | ByOrderingKey, page: FoundPage = {}) => {
    assertKnownOptions("findJobs()", page, ["limit", "afterId"]);
    const { limit = 100, afterId = 0 } = page;
    checkInteger("findJobs(): limit", limit, 1, 1_000);
    checkInteger("findJobs(): afterId", afterId, 0, Number.MAX_SAFE_INTEGER);
    const executor = toExecutor("findJobs", db);
    if (isTagSelector(selector)) {
      const request = parseTagSelector("findJobs()", selector, queue);
      return findTaggedJobs(executor, queue.tables, request, { limit, afterId });
    }
    const defaultStates = DEFAULT_STATES.findJobs;
    const request = parseOrderingKeySelector("findJobs()", selector, queue, defaultStates);
    const values = { ...toQueryParams(request), limit, afterId };
    const rows = await executor.run(FIND_JOBS_BY_KEY(queue.tables, values));
    return (await addChildProgress(executor, queue.tables, rows)).map(readStoredJob);
  }) as KeyLookup<string>["findJobs"],
});

const STATES_PARAM_SQL = "any($states::text::text[])";
const QUEUES_PARAM_SQL = "any($scope::text::text[])";

const idsByOrderingKeySql = (condition: string): string => `
  select id from {jobs}
  where ${condition} and queue = ${QUEUES_PARAM_SQL} and ordering_key = $key::text and status = ${STATES_PARAM_SQL}`;

const KEY_BLOCKING_FAILURES_SQL = `
  select id from {jobs}
  where ${isFailedAndBlocksKey()} and queue = ${QUEUES_PARAM_SQL} and ordering_key = $key::text and 'blocking' = ${STATES_PARAM_SQL}`;

const MATCHING_IDS_SQL: Readonly<Record<KeyLookupRequest["kind"], string>> = {
  idempotency: `select used_by as id from ${keyUsesSql("jobs", "status")} as job where status = ${STATES_PARAM_SQL}`,
  // One UNION branch per partial index. The ordering keys of finished jobs are not indexed, so
  // those branches scan all jobs in their state.
  ordering: [
    isReady(),
    isBlocked(),
    `${isFinished()} and ${hasOutcome("failed")} and 'failed' = ${STATES_PARAM_SQL}`,
    `${isFinished()} and ${hasOutcome("cancelled")} and 'cancelled' = ${STATES_PARAM_SQL}`,
    `${isFinished()} and ${hasOutcome("done")} and 'done' = ${STATES_PARAM_SQL}`,
  ]
    .map(idsByOrderingKeySql)
    .concat(KEY_BLOCKING_FAILURES_SQL)
    .join(" union all "),
};

const FIND_IDS_BY_KEY = statementByShape<KeyLookupRequest["kind"]>(
  (kind) => `find_ids_by_${kind}_key`,
  (kind) => `
  select string_agg(id::text, ',' order by id) as ids, ${CALL_MARK_COLUMN} from (${MATCHING_IDS_SQL[kind]}) as found`,
  "find_ids_by_key",
);

const FIND_JOBS_BY_KEY = statement(
  "find_jobs_by_key",
  `
  -- Materialized, or ordering by id might scan the whole primary key.
  with found as materialized (${MATCHING_IDS_SQL.ordering})
  select to_json(row)::text as job
  from (
    select ${STORED_JOB_COLUMNS} from {jobs}
    where id = any(array(select id from found where id > $afterId::bigint order by id limit $limit::int))
  ) as row
  order by row.id`,
);

/**
 * Returns the ids of a key's jobs from a single snapshot, oldest first. Takes no locks.
 *
 * An idempotency key may exist under both a job's current and former names. Only the latest such
 * job is returned.
 */
export async function findIdsByKey(
  executor: Executor,
  tables: TableNames,
  request: KeyLookupRequest,
): Promise<readonly number[]> {
  const [row] = await executor.run(FIND_IDS_BY_KEY(tables, request.kind, toQueryParams(request)));
  const ids = readIntegers(row?.["ids"]);
  return request.kind === "idempotency" ? ids.slice(-1) : ids;
}

const toQueryParams = ({ key, scope, states }: KeyLookupRequest): Values => ({
  key,
  scope: pgTextArray(scope),
  states: pgTextArray(states),
});
