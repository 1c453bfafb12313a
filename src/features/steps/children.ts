/** Enqueues the children of a step, and refuses those for which it could never wait. */

import { drizzleExecutor, type Executor, type Row } from "../../db/executor.js";
import { integerList, statement } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import type { WorkerContext } from "../../engine/context.js";
import type { HeldJob } from "../../engine/hold/held-job.js";
import { insertEnqueueBatch } from "../../enqueue/enqueue.js";
import { type Admission, prepareJob } from "../../enqueue/prepare-job.js";
import type { Enqueued } from "../../enqueue/types.js";
import { wakeFor } from "../../enqueue/wake.js";
import { firstOf } from "../../row/heads.js";
import type { NewJob } from "../../row/insert.js";
import { isOpen, isUnblocked } from "../../row/states.js";
import { childIds, isOwnStep, type StepChildren } from "../../row/steps.js";
import { noParent } from "../../row/true-times.js";
import type { ChildOptions } from "./define.js";
import type { WrittenStep } from "./sql.js";
import { misused, resend } from "./step-rules.js";

/** The jobs that a step is to enqueue. */
export interface NewChildren {
  readonly name: string;
  readonly payloads: readonly unknown[];
  readonly options: Omit<ChildOptions, "as">;
}

/** A step that waits for the jobs that it has enqueued. */
export interface StepOfChildren {
  readonly step: WrittenStep;
  /** Whether one of them was there before, and may have ended. */
  readonly hadSome: boolean;
  /** Looks for a deadlock once more. Two jobs that begin to wait for each other at once see that only after their commits. */
  readonly checkAgain?: (() => Promise<void>) | undefined;
}

/**
 * Enqueues the jobs of a step in the transaction that writes the step.
 *
 * @param write Writes the step, first.
 */
export type EnqueueChildren = (
  parent: HeldJob,
  children: NewChildren,
  write: (executor: Executor) => Promise<WrittenStep>,
) => Promise<StepOfChildren>;

/** So many jobs one step may enqueue. */
const MOST_CHILDREN = 10_000;

/**
 * Checks the jobs that a step is to enqueue, before anything is sent.
 *
 * @throws {QueueError} as `enqueue` does; `STEP_MISUSED` when no step could wait for one of them, or they are too many.
 */
export function prepareChildren(
  parts: Admission,
  parent: HeldJob,
  { name, payloads, options }: NewChildren,
): readonly NewJob[] {
  if (payloads.length > MOST_CHILDREN)
    throw misused(
      `step.jobs("${name}") has ${payloads.length} payloads; ${MOST_CHILDREN} are the most. Take several steps.`,
    );
  const jobs = payloads.map((payload) => prepareJob(parts, name, payload, options));
  for (const job of jobs) refuseDeadlock(parent, job);
  return jobs;
}

/**
 * Creates the way in which the steps of a worker enqueue jobs.
 *
 * The step also becomes the parent of an earlier job that has the idempotency key of one of them, unless another step
 * waits for that: whoever ends a job wakes one parent. The second one is woken by `wakeWatched`.
 */
export function createEnqueueChildren(context: WorkerContext): EnqueueChildren {
  const { tables, transact, connections } = context;
  const parts = { ...context, maxPayloadBytes: context.maxResultBytes };
  /** Gives the same check for after the commit. */
  const refuseCircle = async (
    executor: Executor,
    parent: HeldJob,
    children: readonly Enqueued[],
  ): Promise<() => Promise<void>> => {
    const find = FIND_DEADLOCK(tables, {
      id: parent.job.id,
      children: integerList(children.map(({ id }) => id)),
    });
    const refuseIfFound = (found: readonly Row[]): void => {
      if (found.length > 0)
        throw misused(
          `Job "${children[0]?.name}" waits for a job that would wait for it, so neither could ever go on. Give it another idempotency key or ordering key.`,
        );
    };
    refuseIfFound(await executor.run(find));
    return () => resend(parent, () => connections.main.run(find)).then(refuseIfFound);
  };

  return async (parent, children, write) => {
    const jobs = prepareChildren(parts, parent, children);
    const end = await transact(parent, {
      async effect(tx) {
        const executor = drizzleExecutor(tx);
        const step = await write(executor);
        const ofStep = jobs.map((job) => ({ ...job, parentId: step.id }));
        const inserted = await insertEnqueueBatch(parts, tx, ofStep);
        const created = inserted.filter((job) => job.created).length;
        // The id of a job that is done may be known by its processed key alone, and be another job's by now.
        const awaited = inserted.filter(({ status }) => status !== "done");
        const earlier = awaited.filter((job) => !job.created).map(({ id }) => id);
        const mayWait = earlier.length > 0 || jobs.some(({ orderingKey }) => orderingKey !== null);
        const checkAgain = mayWait ? await refuseCircle(executor, parent, awaited) : undefined;
        const record = recordOf(children.name, jobs, inserted);
        await executor.run(
          ADOPT_CHILDREN(tables, {
            id: step.id,
            children: JSON.stringify(record),
            name: record.name,
            queue: jobs[0]?.queue ?? "",
            created,
            earlier: integerList(earlier),
          }),
        );
        return { step, hadSome: created < jobs.length, checkAgain };
      },
    });
    if (end.fate !== "committed") throw end.error;
    return end.result;
  };
}

/** What a step keeps of the jobs that it has enqueued. */
function recordOf(
  name: string,
  jobs: readonly NewJob[],
  inserted: readonly Enqueued[],
): StepChildren {
  const ids = inserted.map(({ id }) => id);
  const keyed = jobs.find((job) => job.idempotencyKey !== null);
  // An earlier job may lie anywhere in the table, so only new ones have a range.
  const isInOrder =
    ids.length > 0 && inserted.every(({ id, created }, nth) => created && id > (ids[nth - 1] ?? 0));
  return {
    // The name under which their processed keys are found, also after a rename.
    name: keyed?.name ?? name,
    count: ids.length,
    ids: integerList(ids),
    ...(keyed !== undefined && { keys: jobs.map((job) => job.idempotencyKey) }),
    ...(isInOrder && { range: [Math.min(...ids), Math.max(...ids)] }),
  };
}

function refuseDeadlock({ job: parent }: HeldJob, child: NewJob): void {
  if (child.maxDelayMs !== null)
    throw misused(
      `Job "${child.name}" is debounced: a later enqueue may take its place, so no step can wait for it.`,
    );
  if (
    child.orderingKey !== null &&
    child.queue === parent.queue &&
    child.orderingKey === parent.orderingKey
  )
    throw misused(
      `Job "${child.name}" has the ordering key of the job that would wait for it, so neither could ever go on. Give it another key or queue.`,
    );
}

/**
 * Notes which jobs a step waits for, and wakes workers for the `$created` new ones. The `$earlier` ones were there before,
 * and are not done.
 *
 * There may be 10,000 new jobs. Their ids stand in a subquery, which is hashed: a list would be searched for each row.
 */
const ADOPT_CHILDREN = statement(
  "adopt_children",
  `
  with step as (
    update {steps} set children = $children::text::jsonb where id = $id::bigint
  ),
  -- The step is new. Any other job that names its id is the child of an earlier step of that id (ADR 0001).
  disowned as (
    update {jobs} set parent_id = ${noParent()} where id = any(array(
      select id from {jobs}
      where parent_id = $id::bigint and ${isOpen()}
        and id not in (select unnest(($children::text::jsonb ->> 'ids')::bigint[]))
      for no key update skip locked
    ))
  ),
  found as materialized (
    select job.id from unnest($earlier::text::bigint[]) as known(id) cross join lateral (
      select id from {jobs} where id = known.id and ${isOpen()}
        -- A step that has ended, or is forgotten, waits no more.
        and (select id from {steps} where id = parent_id and ended_at is null limit 1) is null
      limit 1
      for no key update skip locked
    ) as job
  ),
  adopted as (
    update {jobs} set parent_id = $id::bigint
    where id = any(array(select id from found))
  )
  select ${wakeFor(`
    select $queue::text as queue, $name::text as name, $created::bigint as jobs where $created::bigint > 0
  `)} as told`,
);

/** The children that the open steps of a job wait for, each with the name of its step. */
const awaitedChildren = (jobId: string): string => `
  select name, unnest(${childIds("step")}) as id from {steps} as step
  where job_id = ${jobId} and kind = 'jobs' and ended_at is null and ${isOwnStep("step")}`;

/**
 * The names of the steps by which the job `$id` waits for itself. An open job waits for the children of its open steps.
 * A blocked one waits for the head of its ordering key.
 *
 * @param children A query that gives the `name` of a step and the `id` of each of its children.
 */
const circles = (children: string): string => `
  with recursive awaited (name, id) as (
    ${children}
    union
    select awaited.name, next.id from awaited
    cross join lateral (
      select id, queue, ordering_key, blockers from {jobs} where id = awaited.id and ${isOpen()} limit 1
    ) as job
    cross join lateral (
      select id from (${awaitedChildren("job.id")}) as child
      union all
      select id from (${firstOf("job.queue", "job.ordering_key", 0)}) as head where not ${isUnblocked("job.")}
    ) as next
    where awaited.id <> $id::bigint
  )
  select name from awaited where id = $id::bigint`;

const FIND_DEADLOCK = statement(
  "find_deadlock",
  withoutJit(circles("select ''::text, unnest($children::text::bigint[])"), "name"),
);

const FIND_DEADLOCKED_STEPS = statement(
  "find_deadlocked_steps",
  withoutJit(circles(awaitedChildren("$id::bigint")), "name"),
);

/** Gives the names of the open steps by whose children a job waits for itself. Locks nothing. */
export async function findDeadlockedSteps(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<readonly string[]> {
  return (await executor.run(FIND_DEADLOCKED_STEPS(tables, { id }))).map(({ name }) =>
    String(name),
  );
}
