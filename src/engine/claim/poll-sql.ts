/**
 * The poll: one cheap statement that reports which of a worker's idle queues have a job to claim.
 */
import type { Executor } from "../../db/executor.js";
import { pgTextArray, readJson, statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { epochMicrosSql } from "../../row/fence.js";
import { hasLiveLease, isReady } from "../../row/states.js";
import { PAUSED_QUEUES_SQL, type PollRequest } from "./request.js";
import { type ClaimResult, DUE_AT_MICROS_SQL, EMPTY_CLAIM_RESULT } from "./result.js";
import { isReadyInQueueSql } from "./sql.js";

const LOOKAHEAD_END_SQL = "statement_timestamp() + $horizon_ms::float8 * interval '1 millisecond'";

/**
 * Finds out when jobs are due, without claiming them.
 *
 * 1. `pair` skip-scans the index of ready jobs to the first job of each unpaused (queue, priority)
 *    pair. An empty queue costs one index probe.
 * 2. `next_job` finds each pair's first job that this worker has a handler for and that has no live
 *    lease.
 *
 * The query reads each queue from its start and ignores queue limits. It may therefore report an
 * unclaimable job, but never misses a claimable one. It also reports a job whose name is paused:
 * skipping those would read all of them, whereas the claim that follows starts past them.
 */
const POLL = statement(
  "poll",
  `
  with recursive paused as (select queue from (${PAUSED_QUEUES_SQL}) as pause where (queue = any($queues::text::text[])) is true),
  pair (queue, priority, first_at) as (
    select queue, -1::smallint, null::timestamptz from unnest($queues::text::text[]) as queue
    where queue <> all(array(table paused))
    union all
    select pair.queue, first.* from pair cross join lateral (
      select priority, available_at from {jobs}
      where queue = pair.queue and priority > pair.priority and ${isReady()}
      order by priority, available_at limit 1
    ) as first
  ),
  next_job as (
    select pair.queue, job.due_us from pair cross join lateral (
      select ${DUE_AT_MICROS_SQL} as due_us from {jobs}
      where ${isReadyInQueueSql("pair")} and available_at between first_at and ${LOOKAHEAD_END_SQL}
        and (name in (select unnest($names::text::text[]))) is true and (${hasLiveLease()}) is not true
      order by available_at, id limit 1
    ) as job
    where first_at <= ${LOOKAHEAD_END_SQL}
  )
  select json_build_object(
    'nextJobs', coalesce(json_agg(json_build_array(queue, due_us)), '[]'),
    'paused', array(table paused),
    'nowUs', ${epochMicrosSql("statement_timestamp()")},
    'tookMs', date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000::float8
  )::text as result
  from next_job
  -- Locks nothing, but fails on a read-only server as a claim does. That is how an idle worker notices a failover.
  where not exists (select from {jobs} where false for no key update)`,
);

export async function pollQueues(
  executor: Executor,
  tables: TableNames,
  { queues, lookaheadMs }: PollRequest,
  names: readonly string[],
): Promise<() => ClaimResult> {
  const values = {
    queues: pgTextArray(queues),
    names: pgTextArray(names),
    horizon_ms: lookaheadMs,
  };
  const [row] = await executor.run({ ...POLL(tables, values), isProbe: true });
  return () => ({ ...EMPTY_CLAIM_RESULT, ...readJson<Partial<ClaimResult>>(row?.["result"]) });
}
