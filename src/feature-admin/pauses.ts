/** Reads which queues and job names are paused. */
import type { Executor } from "../db/executor.js";
import { statement } from "../db/statements/statement.js";
import type { TableNames } from "../db/table-names.js";

/** A paused queue. No worker claims jobs from it. */
export interface PausedQueue {
  readonly queue: string;
  /** When the queue was paused. */
  readonly pausedAt: Date;
}

/** A paused job name. No worker claims its jobs, in any queue. */
export interface PausedJobs {
  readonly name: string;
  /** When the name was paused. */
  readonly pausedAt: Date;
}

export interface Pauses {
  readonly pausedQueues: readonly PausedQueue[];
  readonly pausedJobs: readonly PausedJobs[];
}

const LIST_PAUSES = statement(
  "list_pauses",
  `
  select queue, paused_job as name, date_part('epoch', coalesce(paused_at, job_paused_at)) * 1000::float8 as at
  from {controls} where paused_at is not null or paused_job is not null order by paused_job, queue`,
);

export async function listPauses(executor: Executor, tables: TableNames): Promise<Pauses> {
  const pausedQueues: PausedQueue[] = [];
  const pausedJobs: PausedJobs[] = [];
  for (const { queue, name, at } of await executor.run(LIST_PAUSES(tables))) {
    const pausedAt = new Date(Number(at));
    if (typeof name === "string") pausedJobs.push({ name, pausedAt });
    else pausedQueues.push({ queue: String(queue), pausedAt });
  }
  return { pausedQueues, pausedJobs };
}

/** The pause that holds such jobs. That of their queue comes first. */
export const findPause = (
  { pausedQueues, pausedJobs }: Pauses,
  job: Readonly<{ queue: string; name: string }>,
): PausedQueue | PausedJobs | undefined =>
  pausedQueues.find(({ queue }) => queue === job.queue) ??
  pausedJobs.find(({ name }) => name === job.name);
