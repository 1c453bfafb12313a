/** The statement that writes a requeue. */
import type { Executor, Value } from "../../db/executor.js";
import { integerList, statementByShape, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { wakeFor } from "../../enqueue/wake.js";
import { outdatedParts } from "../../features/debounce/sql.js";
import {
  hasRestarted,
  messagesSince,
  startValue,
  withTaken,
} from "../../features/steps/messages-sql.js";
import { firstOf, keepsOutNewHeads } from "../../row/heads.js";
import { hasEnded, hasEndedBadly, isDue, isOpen } from "../../row/states.js";
import { block, dueAt, TO_CANCELLED, TO_REQUEUED } from "../../row/transitions.js";
import { noParent } from "../../row/true-times.js";
import { lockedItems, tellOfCancelled } from "../sql/change-jobs.js";

/**
 * The answer to a requeue. Only with the first one the job is changed:
 *
 * - `requeued`: the job is queued again.
 * - `open`: the job is queued or running anyway.
 * - `done`: the job was done, and is not repeated.
 * - `handled`: its parent went on without it, is done, cancelled, compensated or deleted. A run could be a
 *   second effect, such as a charge after the invoice that took its place.
 * - `gave_up`: its function took further steps after a failure and then gave up, as a saga does. Or
 *   it has had its `whenCancelled` job, or a `whenFailed` job with `compensates`. It would continue
 *   as if nothing had been undone. Or it never started, and its `startWithin` has passed.
 * - `replaced`: its parent has started over, and enqueues another job instead.
 * - `keys_taken`: it cannot start over, since it may have undone children that are done under an
 *   idempotency key. These would not run again.
 * - `no_such_step`: the job has no step of the name in `from`.
 * - `outdated`: the job is debounced, and there is or was a later job of its ordering key. Its data
 *   may be old. Or it has `keepKey`, and a later job has taken its idempotency key.
 * - `unknown`: the job is debounced, and no table tells whether there was a later job of its key,
 *   such as with `retention: { done: 0 }`. `force` overrides this.
 * - `busy`: another transaction has locked a row that the requeue needs, or the parent that waits
 *   for the job is running. Or its steps are to be forgotten, and its `whenCancelled` job is not
 *   enqueued yet.
 * - `missing`: there is no such job.
 */
export type RequeueAnswer =
  | "requeued"
  | "open"
  | "done"
  | "handled"
  | "gave_up"
  | "replaced"
  | "keys_taken"
  | "no_such_step"
  | "outdated"
  | "unknown"
  | "busy"
  | "missing";

/**
 * What a requeue does to a job:
 *
 * - `resume`: queues it again, with its steps.
 * - `anew`: queues it again, without its steps. The new ones get other keys. They hear no earlier message, unless the
 *   function has restarted: then they hear all that earlier rounds have not taken.
 * - `rewind`: queues it again, with the steps that the change set does not forget. The new ones get other keys.
 * - `replace`: cancels it for good, and takes its idempotency key. A new step would find it by that, and fail again.
 * - `keep`: takes it from its parent, whose new step finds it by its idempotency key.
 * - `repeat`: nothing. It is done, and a new step enqueues it again.
 * - `wake`: makes it due.
 * - `check`: nothing, but the change set holds only if the job has not changed.
 */
export type JobAction =
  | "resume"
  | "anew"
  | "rewind"
  | "replace"
  | "keep"
  | "repeat"
  | "wake"
  | "check";

/**
 * What a requeue does to a wait:
 *
 * - `begin`: it begins again, with the same length of time.
 * - `reopen`: it waits again for a child that is requeued without its parent, so pruning keeps the child.
 * - `forget`: it is deleted, so the step runs again.
 */
export type WaitAction = "begin" | "reopen" | "forget";

/** A job that a change set concerns. */
export interface JobInSet {
  readonly id: number;
  /** The version of its row that was read. */
  readonly version: string;
  readonly action: JobAction;
  /** The step that its end is to wake from now on. */
  readonly parentStepId: number | null;
}

/** All that the requeue of one job changes. It is written whole, or not at all. */
export interface ChangeSet {
  readonly id: number;
  readonly jobs: readonly JobInSet[];
  readonly waits: ReadonlyMap<number, WaitAction>;
  /** Jobs above it. If one of them is debounced and outdated, the job is outdated too. */
  readonly dataFrom: readonly number[];
}

/** The actions that queue a job again. */
const RUN_AGAIN = "'resume', 'anew', 'rewind'";

/** The jobs of the change sets, and those of them that are locked and `unchanged`. */
const wanted = `
  planned as materialized (
    select * from jsonb_to_recordset($jobs::text::jsonb)
      as planned(root bigint, id bigint, version text, action text, parent_id bigint)
    where (root in (select job_id from item where job_id is not null)) is true
  ),
  unchanged as materialized (
    select job.* from (select distinct id, version from planned) as wanted cross join lateral (
      select id, queue, ordering_key, sequence_number, holds_key from {jobs}
      where id = wanted.id and xmin::text = wanted.version
      for no key update skip locked
    ) as job
  )`;

/**
 * A requeued job takes its old position among the jobs of its ordering key. So a later job that has become the head
 * meanwhile is blocked again, unless it has started.
 *
 * `out_of_place` has the jobs for which that is not possible now. A locked head that is due is about to start anyway.
 */
const orderKept = `
  ordered as materialized (
    select * from unchanged
    where ordering_key is not null and (id in (select id from planned where action in (${RUN_AGAIN}))) is true
  ),
  overtaking as materialized (
    select ordered.id, head.id as head_id, head.is_due, (
      select id from {jobs} where id = head.id and ${isOpen()} and started_at is null limit 1
      for no key update skip locked
    ) is not null as is_locked
    from ordered cross join lateral (
      ${firstOf("ordered.queue", "ordered.ordering_key", 0, `id, sequence_number, started_at, ${isDue()} as is_due`)}
    ) as head
    where head.started_at is null and coalesce(
      (ordered.sequence_number, ordered.id) < (head.sequence_number, head.id), ordered.id < head.id
    )
  ),
  out_of_place as materialized (
    select id from overtaking where not is_locked and not is_due
    union all
    select id from ordered where case when holds_key then not ${keepsOutNewHeads("queue", "ordering_key")} end
  )`;

/** The change sets that are `possible`, and what they want of each job. */
const chosen = `
  possible as materialized (
    select root from planned
    except select root from planned where id not in (select id from unchanged)
      or id in (select id from out_of_place)
    except select root from sources where id in (select id from refused)
      or id in (select id from debounced where not is_held)
  ),
  chosen as materialized (
    select id, action, parent_id from planned where (root in (select root from possible)) is true
  ),
  parent_of as materialized (
    select jsonb_object_agg(id, parent_id) as by_id from chosen where action in (${RUN_AGAIN}, 'keep')
  )`;

const idsOf = (actions: string): string => `select id from chosen where action in (${actions})`;

const newParent = "((select by_id from parent_of) ->> job.id::text)::bigint";

const jobChanges = `
  requeued as (
    update {jobs} as job
    set ${TO_REQUEUED}, parent_id = ${newParent}
    where id = any(array(${idsOf(RUN_AGAIN)}))
    returning queue, name
  ),
  replaced as (
    update {jobs} as job set ${TO_CANCELLED}, replaced_at = statement_timestamp(), idempotency_key = null
    where id = any(array(${idsOf("'replace'")}))
    returning queue, name, ordering_key, status, locked_by
  ),
  overtaken as materialized (
    select head_id as id from overtaking where is_locked and (id in (${idsOf(RUN_AGAIN)})) is true
  ),
  -- One update for all that stay open, since a statement changes a row only once.
  moved as (
    update {jobs} as job
    set ${block("id in (select id from overtaken)")},
      ${dueAt("statement_timestamp()", "null", `id in (${idsOf("'wake'")})`)},
      parent_id = case when id in (${idsOf("'keep'")}) then coalesce(${newParent}, ${noParent()}) else parent_id end
    where ${isOpen()} and id = any(array(
      select id from overtaken union ${idsOf("'wake', 'keep'")} except ${idsOf("'replace'")}
    ))
    returning queue, name
  )`;

const stepChanges = `
  wait as materialized (
    select id, action from jsonb_to_recordset($waits::text::jsonb) as wait(root bigint, id bigint, action text)
    where (root in (select root from possible)) is true
  ),
  forgetting as materialized (
    select distinct id, action = 'rewind' as is_rewound, ${hasRestarted("chosen.id")} as has_restarted
    from chosen where action in ('anew', 'rewind')
  ),
  forgotten as materialized (
    select id from wait where action = 'forget'
    union
    select step.id from forgetting cross join lateral (
      select id from {steps} where job_id = forgetting.id and (kind = 'start' or not is_rewound) offset 0
    ) as step
  ),
  deleted as (
    delete from {steps} where id = any(array(select id from forgotten))
  ),
  begun as (
    -- The value stays: it tells what succeeded, should the row of such a job be pruned.
    update {steps} set ended_at = null, position = null, has_failed = false,
      started_at = statement_timestamp(), due_at = statement_timestamp() + (due_at - started_at)
    where id = any(array(select id from wait where action = 'begin' except select id from forgotten))
  ),
  reopened as (
    -- Its start and its failure stay: they tell which other failures the job has handled.
    update {steps} set ended_at = null, position = null
    where id = any(array(
      select id from wait where action = 'reopen'
      except select id from wait where action = 'begin' except select id from forgotten
    ))
  ),
  started as (
    insert into {steps} (job_id, job_created_at, kind, name, started_at, ended_at, value)
    -- The name differs from that of an earlier start, whose row may not be deleted yet.
    select id, (select created_at from {jobs} where id = forgetting.id limit 1), 'start', statement_timestamp()::text,
      -- A job that goes back to a step hears the messages that it would have heard, except those that it has taken.
      -- A function that has restarted may have unread messages. So it keeps what its earlier rounds have noted.
      case when is_rewound or has_restarted then ${messagesSince("forgetting.id")} else statement_timestamp() end, statement_timestamp(),
      case when is_rewound then ${withTaken("forgetting.id", "select id from forgotten")}
        when has_restarted then ${startValue("forgetting.id")} end
    from forgetting
  )`;

const changedByName = `
  select queue, name, count(*) as jobs from (
    select * from requeued union all select * from moved
    union all select queue, name from replaced where ordering_key is not null
  ) as changed group by queue, name`;

const REQUEUE_JOBS = statementByShape<boolean>(
  (readsJournal) => (readsJournal ? "requeue_jobs_by_journal" : "requeue_jobs"),
  (readsJournal) => `
  with ${lockedItems(`${hasEnded()} and ${hasEndedBadly()}`)},
  ${outdatedParts(readsJournal)},
  sources as materialized (
    select * from jsonb_to_recordset($sources::text::jsonb) as source(root bigint, id bigint)
  ),
  ${wanted}, ${orderKept}, ${chosen}, ${jobChanges}, ${stepChanges}
  select id::text as id, case
    when id in (select root from possible) then 'requeued'
    when id in (select root from sources where id in (select id from refused where answer = 'outdated')) then 'outdated'
    when id in (select root from sources where id in (select id from refused)) then 'unknown'
    else 'busy'
  end as answer, ${wakeFor(changedByName)} as woken, ${tellOfCancelled("replaced")} as told
  from item`,
);

interface WriteRequest {
  /** The names of debounced jobs, as far as they are known. */
  readonly debounced: readonly string[];
  readonly transaction: string | null;
  readonly readsJournal: boolean;
  /** Whether to requeue the jobs that would be `unknown`. */
  readonly force: boolean;
}

/**
 * Writes the change sets of a requeue, and wakes idle workers. Waits for no lock: a change set is left out if one of its jobs is
 * locked, or has changed since it was read.
 *
 * It does not raise the lease version. A worker that got no answer writes its outcome again, and
 * with another version it would think that it had lost the job.
 *
 * @returns The answers by the ids of the change sets. There are none if the caller's transaction is over.
 */
export async function writeChanges(
  executor: Executor,
  tables: TableNames,
  changeSets: readonly ChangeSet[],
  { readsJournal, debounced, ...request }: WriteRequest,
): Promise<ReadonlyMap<number, RequeueAnswer>> {
  if (changeSets.length === 0) return new Map();
  const values = { ...valuesOf(changeSets), ...request, debounced: textList(debounced) };
  const rows = await executor.run(REQUEUE_JOBS(tables, readsJournal, values));
  return new Map(rows.map((row) => [Number(row["id"]), row["answer"] as RequeueAnswer]));
}

function valuesOf(changeSets: readonly ChangeSet[]): Record<string, Value> {
  const sources = changeSets.flatMap(({ id: root, dataFrom }) =>
    [root, ...dataFrom].map((id) => ({ root, id })),
  );
  const jobs = changeSets.flatMap(({ id: root, jobs: ofSet }) =>
    ofSet.map(({ parentStepId, ...job }) => ({ root, ...job, parent_id: parentStepId })),
  );
  const waits = changeSets.flatMap(({ id: root, waits: ofSet }) =>
    [...ofSet].map(([id, action]) => ({ root, id, action })),
  );
  return {
    ids: integerList([...new Set(sources.map(({ id }) => id))]),
    sources: JSON.stringify(sources),
    jobs: JSON.stringify(jobs),
    waits: JSON.stringify(waits),
  };
}
