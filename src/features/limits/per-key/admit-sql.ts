/**
 * Stage 3 of the per-key claim (`claim-sql.ts`): adds due jobs to their keys' backlogs.
 *
 * Delayed jobs have their own index. Unchecked or "unindexed" jobs (`line_checked_at is null`),
 * whose producer did not know about `perKey`, are in no per-key index, since an index of them
 * would contain every job of every other queue. They are found in the index of ready jobs: each
 * claim checks the newest jobs, and a periodic sweep checks all of them, one page per claim.
 */

import type { Values } from "../../../db/statements/statement.js";
import { isReadyInQueueSql } from "../../../engine/claim/sql.js";
import { isDue, wasNotDueAtLastCheck } from "../../../row/states.js";
import { SET_CLAIMABLE_IF_DUE } from "../../../row/transitions.js";
import { isAtOrAfter, type JobPosition } from "./backlog-sql.js";

/**
 * A claim adds up to this many of the oldest due jobs of each priority to the per-key index, and as
 * many of the newest.
 */
export const INDEXING_BATCH_SIZE = 100;

const SWEEP_PAGE_SIZE = 1_000;

export const START_OF_QUEUE: JobPosition = { priority: 0, at: "-infinity", id: 0 };

/**
 * Where a claim searches for jobs that the per-key index lacks, because their producer did not know
 * that the queue has `perKey`.
 */
export interface UnindexedJobSearch {
  /**
   * How far back, by due time, to search the newest jobs for any missing from the per-key index.
   */
  readonly lookbackMs: number;
  /**
   * If set, also search one page of due jobs after this position for any that the per-key index
   * lacks.
   */
  readonly page: JobPosition | undefined;
}

export interface UnindexedJobsResult {
  /** How many jobs were missing from the per-key index, and have been added to it. */
  readonly found: number;
  /** The cursor for the next page. Null after the last page, or if no page was requested. */
  readonly nextPage: JobPosition | null;
}

/**
 * Builds the parameters of {@link INDEX_DUE_JOBS_CTES}. If `search` is undefined, the claim indexes
 * only the delayed jobs that have become due.
 */
export function unindexedSearchValues(search: UnindexedJobSearch | undefined): Values {
  const page = search?.page ?? { priority: null, at: null, id: null };
  const newestMs = search === undefined ? null : Math.ceil(search.lookbackMs);
  return { newest_ms: newestMs, page_priority: page.priority, page_at: page.at, page_id: page.id };
}

const HAS_QUEUE_LOCK = "exists (select from queue_state)";

const dueDelayedJobsSql = (order: "" | " desc", condition = ""): string => `
    select job.id
    from priority_cursors cross join lateral (
      select id from {jobs}
      where ${wasNotDueAtLastCheck()}
        and queue = priority_cursors.queue and priority = priority_cursors.priority
        and ${isAtOrAfter("priority_cursors")} and ${isDue()}
      order by available_at${order}, id${order} limit ${INDEXING_BATCH_SIZE}
      for no key update skip locked
    ) as job
    where ${HAS_QUEUE_LOCK}${condition}`;

export const INDEX_DUE_JOBS_CTES = `
  oldest_delayed_jobs as materialized (${dueDelayedJobsSql("")}),
  -- Also read from the other end, so that a million jobs of one key do not delay the other keys.
  newest_delayed_jobs as materialized (${dueDelayedJobsSql(
    " desc",
    ` and (select count(*) from oldest_delayed_jobs) >= ${INDEXING_BATCH_SIZE}`,
  )}),
  newest_ready_jobs as materialized (
    select job.* from active_pairs cross join lateral (
      select id, line_checked_at from {jobs}
      where ${isReadyInQueueSql("active_pairs")} and ${isDue()}
        and available_at > statement_timestamp() - $newest_ms::float8 * interval '1 millisecond'
      order by available_at desc, id desc limit ${INDEXING_BATCH_SIZE}
    ) as job
    where ${HAS_QUEUE_LOCK}
  ),
  sweep_page as materialized (
    select job.* from (
      select queue, priority,
        case when priority = $page_priority::int then $page_at::text::timestamptz else '-infinity' end as after_at,
        case when priority = $page_priority::int then $page_id::bigint else 0 end as after_id
      from active_pairs where priority >= $page_priority::int order by rank
    ) as pair cross join lateral (
      select id, line_checked_at, priority, available_at from {jobs}
      where ${isReadyInQueueSql("pair")} and ${isDue()} and (available_at, id) > (pair.after_at, pair.after_id)
      order by available_at, id limit ${SWEEP_PAGE_SIZE}
    ) as job
    where ${HAS_QUEUE_LOCK}
    limit ${SWEEP_PAGE_SIZE}
  ),
  unchecked_jobs as materialized (
    select id from {jobs}
    where id = any(array(
      select id from newest_ready_jobs where line_checked_at is null
      union select id from sweep_page where line_checked_at is null
    ))
      -- A legacy row has its key in limit_key, and must be converted first.
      and limit_key is null
    for no key update skip locked
  ),
  admitted_jobs as (
    update {jobs} set ${SET_CLAIMABLE_IF_DUE}
    where id = any(array(
      select id from oldest_delayed_jobs union select id from newest_delayed_jobs
      union select id from unchecked_jobs
    ))
    returning id
  )`;

/** JSON with how many jobs were missing from the per-key index, and where to search next. */
export const UNINDEXED_JOBS_JSON = `json_build_object(
  'found', (select count(*) from unchecked_jobs),
  'nextPage', (
    select json_build_object('priority', priority, 'at', available_at, 'id', id)
    from sweep_page offset ${SWEEP_PAGE_SIZE - 1}
  )
)`;
