import type { Executor } from "../../db/executor.js";
import { readIntegers, template } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { ERROR_KIND } from "../../row/how-it-ended.js";
import { hasEnded, isBlocked, isReady } from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import {
  blocked,
  free,
  type JobPlace,
  micros,
  type Order,
  ofQueue,
  placeValues,
} from "./list-jobs.js";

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

/** A job that has not ended, with its place in the index that was read. */
export interface OpenPayload extends JobPlace {
  readonly name: string;
  readonly payload: unknown;
}

/** Which jobs to read, and how many with one statement. */
export interface PayloadsRequest {
  /** Null for all queues. */
  readonly queue: string | null;
  readonly limit: number;
}

const LAST_ID = "select coalesce(max(id), 0)::text as id from {jobs}";

const textOf = ({ where, orderBy, behind, at }: Order, isFirst: boolean): string => `
  select json_build_object('id', id, 'name', name, 'queue', queue, 'priority', priority,
    'key', ordering_key, 'at', ${micros(at)}, 'payload', payload)::text as job
  from (
    select * from {jobs}
    -- With "is true" the primary key is not used, which leads through all jobs that have ended.
    where ${where} and (id <= $last_id::bigint) is true ${isFirst ? "" : `and ${behind}`}
    order by ${orderBy} limit $limit::int
  ) as page
  order by ${orderBy}`;

/**
 * Reads the payloads of all jobs that wait or run, page by page. Locks no row, and needs no
 * transaction.
 *
 * Jobs that are enqueued meanwhile are left out, so it ends however fast they come. A job whose time
 * changes meanwhile may be read twice, or not at all.
 */
export async function* readOpenPayloads(
  executor: Executor,
  tables: TableNames,
  request: PayloadsRequest,
): AsyncGenerator<readonly OpenPayload[]> {
  const [last] = await executor.run(template("last_job_id", LAST_ID, tables).bind({}));
  const values = { ...request, last_id: String(last?.["id"]) };
  // Blocked jobs first: one that is freed meanwhile is then found among the others.
  for (const [kind, ofAny] of Object.entries({ blocked, free })) {
    const [name, order] =
      request.queue === null ? [kind, ofAny] : [`${kind}_queue`, ofQueue(ofAny)];
    const first = template(`read_${name}_payloads`, textOf(order, true), tables);
    const further = template(`read_further_${name}_payloads`, textOf(order, false), tables);
    let place: JobPlace | undefined;
    do {
      const rows = await executor.run(
        place === undefined
          ? first.bind(values)
          : further.bind({ ...values, ...placeValues(place) }),
      );
      const page = rows.map((row): OpenPayload => JSON.parse(String(row["job"])));
      yield page;
      place = page[request.limit - 1];
    } while (place !== undefined);
  }
}
