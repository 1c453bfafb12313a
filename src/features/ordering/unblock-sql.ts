import type { Executor, Row, Value } from "../../db/executor.js";
import { template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type ClaimPair, pairValues, requestedPairs } from "../../engine/claim/request.js";
import type { DuePiece } from "../../engine/next-due.js";
import { wakeFor } from "../../enqueue/new-job.js";
import { firstOf, headLock } from "../../row/heads.js";
import { BLOCKED, hasNoLease, isBlocked, isDue, isReady } from "../../row/states.js";
import { unblock } from "../../row/transitions.js";
import { nextByRules } from "./sql.js";

/** An ordering key of a queue. */
export interface OrderingKey {
  readonly queue: string;
  readonly key: string;
}

/**
 * The claims of the worker that unblocks jobs. The jobs are placed where these claims find them.
 */
export interface Claims {
  /** The scan position of the worker's next claim, for each queue and priority. */
  readonly pairs: readonly ClaimPair[];
  /** The names of the jobs that it serves. */
  readonly names: readonly string[];
  /** How many jobs its claims may take before a claim sees the unblocked job. */
  readonly inFront: number;
}

/** The result of a search through the ordering keys. */
export interface KeySearch {
  /** How many keys with blocked jobs were found. */
  readonly seen: number;
  readonly freed: number;
  /**
   * Keys that another transaction holds, such as an enqueue that may still be rolled back. Nothing
   * was unblocked there.
   */
  readonly held: number;
  /** The key after which to go on, or null at the end. */
  readonly next: OrderingKey | null;
}

/**
 * Decides where an unblocked job gets its place among the due jobs: `in_front` jobs after the scan
 * position of this worker, counting only jobs that no worker holds.
 *
 * - Further in front, a claim that is under way may move the scan position past the job. Then only
 *   a full scan would find it.
 * - At the end, the job would wait for the whole backlog, and so would every later job of its key.
 *
 * If this worker does not serve the job, it knows no scan position, and counts from the beginning.
 */
const places = `
  places as materialized (
    select place.queue, place.priority, place.is_served, (
      select available_at from {jobs} as job
      where job.queue = place.queue and job.priority = place.priority and ${isReady()}
        and (available_at, id) > (place.position_at, place.position_id) and ${isDue()}
        and ${hasNoLease()}
      order by available_at, id offset $in_front::int limit 1
    ) as due_at
    from (
      select distinct locked.queue, locked.priority, locked.is_served,
        coalesce(position_at, '-infinity') as position_at, coalesce(position_id, 0) as position_id
      from locked left join request
        on is_served and request.queue = locked.queue and request.priority = locked.priority
      where locked.id is not null
    ) as place
  )`;

/** The time that gives `job` its place. With fewer than `in_front` due jobs, it goes behind them. */
const PLACE_OF_JOB = `coalesce((
  select due_at from places
  where places.queue = job.queue and places.priority = job.priority and is_served = (job.name = any($names::text::text[]))
), statement_timestamp())`;

/**
 * SQL for the job that is to become the head of each key that has none, with the columns `queue`, `key` and `id`.
 *
 * @param keys A relation with the columns `queue` and `key`.
 */
export const nextHeads = (keys: string, hasRules: boolean): string => `
    select given.queue, given.key, waiting.id
    from ${keys} as given cross join lateral (
      ${hasRules ? nextByRules("given.queue", "given.key") : firstOf("given.queue", "given.key", BLOCKED)}
    ) as waiting
    where (${firstOf("given.queue", "given.key", 0)}) is null`;

/**
 * SQL that wakes idle workers after an operator has ended or skipped jobs, so that they unblock the next job of each key. That
 * job may have another name, and only its own workers may be there.
 *
 * @param jobs A query with the columns `queue`, `name` and `ordering_key`.
 */
export const wakeForKeysOf = (jobs: string): string =>
  wakeFor(`
    select job.queue, served.name, count(*) as jobs from (${jobs}) as job cross join lateral (
      select job.name union (${firstOf("job.queue", "job.ordering_key", BLOCKED, "name")})
    ) as served
    where job.ordering_key is not null group by job.queue, served.name`);

/**
 * Unblocks the first blocked job of each key that has no head. Skips locked keys and rows.
 *
 * The CTE `given` has the columns `queue` and `key`.
 */
const unblockParts = (hasRules: boolean): string => `
  ${requestedPairs},
  next as materialized (${nextHeads("given", hasRules)}),
  -- Only the first blocked job may be unblocked. If its row is locked, no later job may overtake
  -- it.
  locked as materialized (
    select next.queue, next.key, job.id, job.priority, job.name = any($names::text::text[]) as is_served
    from next left join lateral (
      -- The conditions on the key matter too: with stale statistics, the plan would search the
      -- whole index of blocked jobs for their ids.
      select id, priority, name from {jobs}
      where queue = next.queue and ordering_key = next.key and ${isBlocked()} and id = next.id
        and ${headLock("next.queue", "next.key")}
      for no key update skip locked
    ) as job on true
  ),
  ${places},
  freed as (
    update {jobs} as job
    set ${unblock(PLACE_OF_JOB)}
    where id = any(array(select id from locked where id is not null))
    returning queue, name
  ),
  woken as materialized (
    select ${wakeFor("select queue, name, count(*) as jobs from freed group by queue, name")} as workers
  )`;

/**
 * Unblocks jobs of the given keys. A key must be tried again if its next job is locked, or if there
 * is no job yet: it may be about to be committed.
 */
const ofKeys = (hasRules: boolean): string => `
  with given as materialized (
    select queue, key, place
    from unnest($key_queues::text::text[], $keys::text::text[]) with ordinality as given (queue, key, place)
  ), ${unblockParts(hasRules)}
  select count(freed.*) as freed, (
    select string_agg(place::text, ',') from given
    where (queue, key) in (select queue, key from locked where id is null)
      or ((queue, key) not in (select queue, key from next) and (${firstOf("given.queue", "given.key", 0)}) is null)
  ) as again, (select workers from woken) as woken
  from freed`;

const waitingAfter = (queue: string, key: string): string => `
  select queue, ordering_key as key from {jobs}
  where ${isBlocked()} and (queue, ordering_key) > (${queue}, ${key})
  order by queue, ordering_key limit 1`;

/**
 * SQL for the next `limit` keys with blocked jobs, found by one index lookup for each key. A scan would read every
 * blocked job.
 */
export const keysWithBlockedJobs = (limit: string, afterQueue = "''", afterKey = "''"): string => `
  with recursive found as (
    (${waitingAfter(afterQueue, afterKey)})
    union all
    select next.queue, next.key from found cross join lateral (${waitingAfter("found.queue", "found.key")}) as next
  ) select queue, key from found limit ${limit}`;

const ofSearch = (hasRules: boolean): string => `
  with given as materialized (${keysWithBlockedJobs("$limit::int", "$after_queue::text", "$after_key::text")}),
  ${unblockParts(hasRules)}
  select count(freed.*) as freed, (select count(*) from given) as seen,
    (select count(*) from locked where id is null) as held, (
    select json_build_array(queue, key) from given offset $limit::int - 1
  )::text as last, (select workers from woken) as woken
  from freed`;

/** Unblocks the next jobs of ordering keys. */
export interface UnblockHeads {
  /** For the given keys. @returns How many jobs were unblocked, and which keys to try again. */
  ofKeys(
    executor: Executor,
    keys: readonly OrderingKey[],
    claims: Claims,
  ): Promise<{ readonly freed: number; readonly again: readonly OrderingKey[] }>;
  /** For up to `limit` keys after the key `after`. Null begins at the first key. */
  search(
    executor: Executor,
    range: { readonly after: OrderingKey | null; readonly limit: number },
    claims: Claims,
  ): Promise<KeySearch>;
}

/**
 * Prepares the statements for a set of tables.
 *
 * @param hasRules Whether a job of the app has an order rule.
 */
export function unblockHeads(tables: TableNames, hasRules = false): UnblockHeads {
  const kind = hasRules ? "_by_rules" : "";
  const byKeys = template(`unblock_heads${kind}`, ofKeys(hasRules), tables);
  const bySearch = template(`search_heads${kind}`, ofSearch(hasRules), tables);
  return {
    async ofKeys(executor, keys, claims) {
      const [row] = await executor.run(
        byKeys.bind({
          ...valuesOf(claims),
          key_queues: textList(keys.map(({ queue }) => queue)),
          keys: textList(keys.map(({ key }) => key)),
        }),
      );
      return {
        freed: Number(row?.["freed"]),
        again: placesOf(row).flatMap((at) => keys[at] ?? []),
      };
    },
    async search(executor, { after, limit }, claims) {
      const { queue, key } = after ?? { queue: "", key: "" };
      const [row] = await executor.run(
        bySearch.bind({ ...valuesOf(claims), after_queue: queue, after_key: key, limit }),
      );
      return {
        seen: Number(row?.["seen"]),
        freed: Number(row?.["freed"]),
        held: Number(row?.["held"]),
        next: keyOf(row?.["last"]),
      };
    },
  };
}

const valuesOf = ({ pairs, names, inFront }: Claims): Record<string, Value> => ({
  ...pairValues(pairs),
  names: textList(names),
  in_front: inFront,
});

/** Places are counted from 1. */
function placesOf(row: Row | undefined): readonly number[] {
  const again = row?.["again"];
  return typeof again === "string" ? again.split(",").map((place) => Number(place) - 1) : [];
}

function keyOf(last: unknown): OrderingKey | null {
  if (typeof last !== "string") return null;
  const [queue = "", key = ""] = JSON.parse(last) as readonly string[];
  return { queue, key };
}

/** An ordering key that has blocked jobs and no head is work for any worker, whatever its queues and names. */
export const orderingDue = (hasRules: boolean): DuePiece => ({
  ctes: `ordering_key as materialized (${keysWithBlockedJobs("$most::int")})`,
  duty: {
    name: "unblock",
    hasWork: `exists (${nextHeads("ordering_key", hasRules)})`,
    isPartial: "(select count(*) from ordering_key) = $most::int",
    waitingJobs: `select id from (${nextHeads("ordering_key", hasRules)}) as head`,
  },
});
