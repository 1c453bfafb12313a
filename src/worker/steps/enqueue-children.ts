import { drizzleExecutor, type Executor } from "../../drizzle/executor.js";
import type { Enqueued } from "../../enqueue/enqueue.js";
import { type BatchParts, insertBatch } from "../../enqueue/insert-batch.js";
import { type Admission, prepareJob } from "../../enqueue/prepare-job.js";
import { batchStatement } from "../../queries/enqueue/insert-jobs.js";
import { withdrawJobsTemplate } from "../../queries/enqueue/withdraw-jobs.js";
import { integerList } from "../../queries/list-literals.js";
import { adoptChildren } from "../../queries/steps/adopt-children.js";
import { findDeadlock } from "../../queries/steps/find-deadlock.js";
import type { WrittenStep } from "../../queries/steps/write-step.js";
import type { JobMap } from "../../registry/job-definition.js";
import type { QueueLimits } from "../../registry/queue-limits.js";
import type { NewJob } from "../../row/insert.js";
import type { StepChildren } from "../../tables/step-kinds.js";
import type { TableNames } from "../../tables/table-names.js";
import type { GuardedTransaction } from "../attempt/guarded-transaction.js";
import type { HeldJob } from "../hold/held-job.js";
import { resend } from "./resend.js";
import type { ChildOptions } from "./step.js";
import { misused } from "./step-rules.js";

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
  const statements = { insertMany: batchStatement(tables), withdraw: withdrawJobsTemplate(tables) };
  const batchParts: BatchParts = { maxPayloadBytes, emit, follow, statements };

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
