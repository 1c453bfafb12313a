/**
 * The wait check: a statement that finds which of a job's open waits are over, and stores their
 * results. Each finished wait gets a `position`, its sequence number in the job's completion order.
 */

import type { Executor } from "../../../db/executor.js";
import type { BatchResults } from "../../../db/statements/batcher.js";
import { pgIntArray, statementByShape } from "../../../db/statements/statement.js";
import type { TableNames } from "../../../db/table-names.js";
import {
  childCountSql,
  IS_PENDING_WAIT,
  IS_WAIT_STEP,
  lastUnfinishedChildSql,
} from "../../../row/steps.js";
import {
  attemptParams,
  batchItemCte,
  JOBS_PER_WAIT_CHECK_SQL,
  LOCK_JOBS_CTES,
  readBatchResults,
  resetAttemptsCte,
  type StepRequest,
} from "./batch.js";
import { collectChildOutcomesSql, STEP_VALUE_TEXT_SQL } from "./children.js";
import { type FinishedStep, readFinishedSteps } from "./load.js";
import { unreadMessagesSql } from "./messages.js";

/**
 * How many sequence numbers (`position`) to reserve before querying which of a job's waits have
 * finished. Each finished wait needs one, and a job has at most 1,000 waits.
 */
export const MAX_WAITS_PER_CHECK = 1_000;

/**
 * Reading the results of many child jobs is slow. To stay within its timeout, a statement handles
 * at most one step per job that has more children than this.
 */
const LARGE_FAN_OUT_SIZE = 100;

/**
 * Matches each step that is waiting for a message with the oldest one that its job has not read.
 * Steps that wait for the same name and key are served in the order they began waiting.
 */
const MATCHED_MESSAGES_CTE = `
  matched_message as materialized (
    select wait.ids[message.nth] as id, 'message'::text as kind, wait.names[message.nth] as name, message.id as message_id, message.value, message.sent_at as at
    from (
      -- Waits from 0.2.0 have no tenant. Use one tenant per key, or two waits could match the same message.
      select message, key, (array_agg(tenant order by id))[1] as tenant, array_agg(id order by id) as ids, array_agg(name order by id) as names
      from open where message is not null group by message, key
    ) as wait
    cross join lateral (
      select *, row_number() over (order by id) as nth from (${unreadMessagesSql("locked_job.job_id", "cardinality(wait.ids)")}) as unread
    ) as message
  )`;

/** Collects the child outcomes of steps whose children have all finished. */
const finishedChildrenCtes = (readsJournal: boolean): string => `
  ready as materialized (
    select id, kind, name, children, value, ${childCountSql("open")} > ${LARGE_FAN_OUT_SIZE} as is_large
    from open where children is not null and (${lastUnfinishedChildSql("open")}) is null
  ),
  large as materialized (
    select min(id) as id, count(*) > 1 as has_more from ready where is_large and id > locked_job.after
  ),
  child_outcomes as materialized (
    select wait.id, wait.kind, wait.name, ends.value, ends.has_failed, ends.at
    from (select * from ready where not is_large or id = (select id from large)) as wait
    cross join lateral (${collectChildOutcomesSql(readsJournal)}) as ends
  )`;

/**
 * SQL for the finished waits of one locked job:
 *
 * 1. Read the job's open waits.
 * 2. Find those whose message has arrived, whose children have finished, or whose time is up.
 * 3. Assign their positions in completion order. These rows have an `id` and still have to be
 *    written.
 * 4. Add the waits already written by an earlier execution whose response was lost.
 */
const finishedWaitsSql = (readsJournal: boolean): string => `
  with open as materialized (select * from {steps} where job_id = locked_job.job_id and ${IS_PENDING_WAIT}),
  ${MATCHED_MESSAGES_CTE}, ${finishedChildrenCtes(readsJournal)},
  over as materialized (
    select id, kind, name, message_id, value, false as has_failed, at from matched_message
    union all select id, kind, name, null, value, has_failed, at from child_outcomes
    -- A message beats an unprocessed timeout. Timeouts are also deferred until the last large step is collected.
    union all select id, kind, name, null, case when kind = 'retry' then value end, kind = 'message', due_at from open
      where due_at <= statement_timestamp() and id not in (select id from matched_message) and not (select has_more from large)
  ),
  -- Waits finished by an earlier execution whose response was lost. Nothing else used these positions.
  earlier as materialized (
    select kind, name, position, value from {steps}
    where job_id = locked_job.job_id and ${IS_WAIT_STEP} and ended_at is not null
      and position >= locked_job.first_position and position < locked_job.until
  )
  select case when has_more then large.id end as next, finished.*
  from large left join (
    select id, kind, name, message_id, value, has_failed,
      locked_job.first_position + (select count(*) from earlier) + row_number() over (order by at, id) - 1 as position
    from over
    union all select null, kind, name, null, value, null, position from earlier
  ) as finished on true`;

const END_WAITS = statementByShape(
  (readsJournal: boolean) => (readsJournal ? "end_waits_by_journal" : "end_waits"),
  (readsJournal) => `
  with ${batchItemCte({ first_position: "int", until: "int", after: "bigint" }, JOBS_PER_WAIT_CHECK_SQL)}, ${LOCK_JOBS_CTES},
  wait_result as materialized (select nth, ends.* from locked_job cross join lateral (${finishedWaitsSql(readsJournal)}) as ends),
  -- "is true" forces a hashed subplan. A join would rescan the subquery for each job.
  ${resetAttemptsCte("(nth in (select nth from wait_result where id is not null)) is true")},
  ended as (
    update {steps} as step
    set ended_at = statement_timestamp(), position = wait_result.position, value = wait_result.value, message_id = wait_result.message_id,
      has_failed = wait_result.has_failed
    from wait_result where step.id = wait_result.id and step.id = any(array(select id from wait_result))
  )
  select nth::int, null as rejection, next::text, kind, name, position::int, ${STEP_VALUE_TEXT_SQL} as value from wait_result
  union all select nth::int, rejection, null, null, null, null, null from lock_result where rejection is not null`,
  "end_waits",
);

/** A request to check which of a job's waits are over. */
export interface WaitCheckRequest extends StepRequest {
  /**
   * Each finished wait gets a sequence number that records the completion order. This is the first
   * number to assign.
   */
  readonly position: number;
  /** The finished waits found so far, if checking all of a job's waits takes several statements. */
  readonly partial?: WaitCheckResult;
}

export interface WaitCheckResult {
  /** The finished waits, in completion order. */
  readonly ended: readonly FinishedStep[];
  /** The step id after which the next statement must continue. Null if the check is complete. */
  readonly next: number | null;
}

/**
 * Finds the sleeps, message waits and child job waits that have finished, and stores their results.
 * Handles several jobs at once. Idempotent, so it can be resent after a lost response.
 *
 * Commit a wait before calling this, to avoid a lost wake-up. A message or child result that
 * arrived before the commit is found here. One that arrives afterwards sees the wait and wakes the
 * job.
 *
 * @param readsJournal Whether to look up deleted children in the log of finished jobs.
 * @returns One result per check, or undefined where the attempt has lost its lease.
 */
export async function finishReadyWaits(
  executor: Executor,
  tables: TableNames,
  checks: readonly WaitCheckRequest[],
  readsJournal: boolean,
): Promise<BatchResults<WaitCheckResult | undefined>> {
  const positions = checks.map(({ position, partial }) => position + (partial?.ended.length ?? 0));
  const values = {
    ...attemptParams(checks),
    first_position: pgIntArray(positions),
    until: pgIntArray(checks.map(({ position }) => position + MAX_WAITS_PER_CHECK)),
    after: pgIntArray(checks.map(({ partial }) => partial?.next ?? 0)),
  };
  const rows = await executor.run(END_WAITS(tables, readsJournal, values));
  return readBatchResults(checks.length, rows, (itemRows) => ({
    ended: readFinishedSteps(itemRows),
    next: itemRows[0]["next"] === null ? null : Number(itemRows[0]["next"]),
  }));
}
