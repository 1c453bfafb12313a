import { drizzleExecutor, type Executor } from "../../db/executor.js";
import { integerList, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transaction-settings.js";
import type { JobMap } from "../../define/job-definition.js";
import type { QueueLimits } from "../../define/queue-limits.js";
import type { GuardedTransaction } from "../../engine/attempt/guarded-transaction.js";
import type { HeldJob } from "../../engine/hold/held-job.js";
import { type BatchParts, insertBatch } from "../../enqueue/enqueue.js";
import { type Admission, prepareJob } from "../../enqueue/prepare-job.js";
import type { Enqueued } from "../../enqueue/types.js";
import { wakeFor } from "../../enqueue/wake.js";
import { firstOf } from "../../row/heads.js";
import type { NewJob } from "../../row/insert.js";
import { isOpen, isUnblocked } from "../../row/states.js";
import type { ChildOptions } from "./define.js";
import { childIds, isOwnStep, type StepChildren } from "./kinds.js";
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

export interface ChildrenParts extends Pick<BatchParts, "emit" | "follow" | "maxPayloadBytes"> {
  readonly jobs: JobMap;
  readonly limits: QueueLimits;
  readonly tables: TableNames;
  /** The worker's own connection. */
  readonly connection: Executor;
  readonly transact: GuardedTransaction;
}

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

/** Creates the way in which steps enqueue jobs. */
export function createEnqueueChildren(parts: ChildrenParts): EnqueueChildren {
  const { tables, emit, follow, maxPayloadBytes, transact } = parts;
  const adopt = adoptChildren(tables);
  const deadlock = findDeadlock(tables);
  /** Gives the same check for after the commit. */
  const refuseCircle = async (
    executor: Executor,
    parent: HeldJob,
    children: readonly Enqueued[],
  ): Promise<() => Promise<void>> => {
    const ids = children.map(({ id }) => id);
    const refuseIf = (isCircle: boolean): void => {
      if (isCircle)
        throw misused(
          `Job "${children[0]?.name}" waits for a job that would wait for it, so neither could ever go on. Give it another idempotency key or ordering key.`,
        );
    };
    refuseIf(await deadlock(executor, parent.job.id, ids));
    return () =>
      resend(parent, () => deadlock(parts.connection, parent.job.id, ids)).then(refuseIf);
  };
  const batchParts: BatchParts = { maxPayloadBytes, emit, follow, tables };

  return async (parent, children, write) => {
    const jobs = prepareChildren(parts, parent, children);
    const end = await transact(parent, {
      async effect(tx) {
        const executor = drizzleExecutor(tx);
        const step = await write(executor);
        const ofStep = jobs.map((job) => ({ ...job, parentId: step.id }));
        const inserted = await insertBatch(batchParts, tx, ofStep);
        const created = inserted.filter((job) => job.created).length;
        // The id of a job that is done may be known by its processed key alone, and be another job's by now.
        const awaited = inserted.filter(({ status }) => status !== "done");
        const earlier = awaited.filter((job) => !job.created).map(({ id }) => id);
        const mayWait = earlier.length > 0 || jobs.some(({ orderingKey }) => orderingKey !== null);
        const checkAgain = mayWait ? await refuseCircle(executor, parent, awaited) : undefined;
        await adopt(executor, step.id, {
          children: recordOf(children.name, jobs, inserted),
          queue: jobs[0]?.queue ?? "",
          created,
          earlier,
        });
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
    ids.length > 0 &&
    inserted.every(({ id, created }, place) => created && id > (ids[place - 1] ?? 0));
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

/** The jobs that a step has enqueued, in one queue. */
export interface EnqueuedChildren {
  readonly children: StepChildren;
  readonly queue: string;
  /** How many of them are new. */
  readonly created: number;
  /** Those that were there before, since they have the idempotency keys of the others, and are not done. */
  readonly earlier: readonly number[];
}

// There may be 10,000 new jobs. Their ids stand in a subquery, which is hashed: a list would be searched for each row.
const adoptChildrenText = `
  with step as (
    update {steps} set children = $children::text::jsonb where id = $id::bigint
  ),
  -- The step is new. Any other job that names its id is the child of an earlier step of that id (ADR 0042).
  disowned as (
    update {jobs} set parent_id = null where id = any(array(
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
  `)} as told`;

/**
 * Notes which jobs a step waits for, and wakes workers for the new ones.
 *
 * The step also becomes the parent of an earlier job that has the idempotency key of one of them, unless another step
 * waits for that: whoever ends a job wakes one parent. The second one is woken by `wakeWatched`.
 */
function adoptChildren(
  tables: TableNames,
): (executor: Executor, stepId: number, enqueued: EnqueuedChildren) => Promise<void> {
  const prepared = template("adopt_children", adoptChildrenText, tables);
  return async (executor, id, { children, queue, created, earlier }) => {
    const values = { id, children: JSON.stringify(children), earlier: integerList(earlier) };
    await executor.run(prepared.bind({ ...values, queue, name: children.name, created }));
  };
}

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
const findDeadlockText = (children: string): string => `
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

/**
 * Looks whether a job would wait for itself, by way of these children. Locks nothing.
 *
 * @returns A function that answers whether neither could ever go on.
 */
function findDeadlock(
  tables: TableNames,
): (executor: Executor, id: number, children: readonly number[]) => Promise<boolean> {
  const given = "select ''::text, unnest($children::text::bigint[])";
  const prepared = template("find_deadlock", withoutJit(findDeadlockText(given), "name"), tables);
  return async (executor, id, children) =>
    (await executor.run(prepared.bind({ id, children: integerList(children) }))).length > 0;
}

/**
 * Looks whether a job waits for itself, by way of the children of its open steps. Locks nothing.
 *
 * @returns A function that answers the names of these steps.
 */
export function findDeadlockedSteps(
  tables: TableNames,
): (executor: Executor, id: number) => Promise<readonly string[]> {
  const query = findDeadlockText(awaitedChildren("$id::bigint"));
  const prepared = template("find_deadlocked_steps", withoutJit(query, "name"), tables);
  return async (executor, id) =>
    (await executor.run(prepared.bind({ id }))).map(({ name }) => String(name));
}
