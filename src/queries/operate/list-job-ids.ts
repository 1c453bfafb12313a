import type { Executor } from "../../drizzle/executor.js";
import { hasEnded, isBlocked, isReady } from "../../row/states.js";
import type { JobState } from "../../tables/job-states.js";
import type { TableNames } from "../../tables/table-names.js";
import { readIntegers } from "../list-literals.js";
import { template } from "../template.js";
import { ERROR_KIND } from "./error-kind.js";

/** Selects jobs. */
export interface JobIdsRequest {
  readonly status: JobState;
  /** Null for all queues. */
  readonly queue: string | null;
  readonly name: string | null;
  /** The kind of the error of failed jobs, as a signed integer in decimal. Null for any. */
  readonly kind: string | null;
}

/**
 * The two indexes of open jobs: jobs that may run, and jobs that wait for an earlier job of their
 * key.
 */
const OPEN = [isReady(), isBlocked()];
const ENDED = [`${hasEnded()} and outcome = $status::text`];

const text = (places: readonly string[], ofQueue = ""): string => `
  select string_agg(id::text, ',' order by id) as ids
  from (${places
    .map(
      (place) => `
    select id from {jobs}
    where ${place} ${ofQueue} and status = $status::text and ($name::text is null or name = $name::text)
      and ($kind::bigint is null or ${ERROR_KIND} = $kind::bigint)`,
    )
    .join(" union all ")}) as job`;

/** A separate text for one queue, so that the plan always uses the index. */
const OF_QUEUE = "and queue = $queue::text";

/**
 * Finds all jobs of a state, queue and name as of one moment, in the order in which they were
 * enqueued. Locks nothing.
 *
 * It reads every job of that state. If a queue is named, it reads only the open jobs of that queue.
 */
export function listJobIds(
  tables: TableNames,
): (executor: Executor, selection: JobIdsRequest) => Promise<readonly number[]> {
  const prepare = (name: string, places: readonly string[]) => ({
    ofAny: template(`list_${name}_job_ids`, text(places), tables),
    ofQueue: template(`list_${name}_job_ids_of_queue`, text(places, OF_QUEUE), tables),
  });
  const open = prepare("open", OPEN);
  const ended = prepare("ended", ENDED);
  return async (executor, selection) => {
    const { status, queue } = selection;
    const texts = status === "queued" || status === "running" ? open : ended;
    const prepared = queue === null ? texts.ofAny : texts.ofQueue;
    const [row] = await executor.run(prepared.bind({ ...selection }));
    return readIntegers(row?.["ids"]);
  };
}
