/**
 * Jobs of one queue that share an ordering key run one after the other.
 *
 * Invariant: at most one open job of an ordering key may run, its *head*. The others are blocked. A unique
 * index ensures that. The transaction that makes a job the head holds the ordering key's advisory lock until
 * it ends. So no transaction has to wait in that index for another one.
 *
 * An insert makes a head by {@link blockersOf}. Each later head is made by a worker (`features/ordering`).
 */
import { BLOCKED, isBlocked, isHolder, isReady } from "./states.js";

/**
 * How many heads one transaction may make. Each holds an advisory lock, and the server has room for
 * some thousands in all.
 */
const MOST_HEADS = 100;

const HEADS = "'drizzle_queue.heads'";
/** The setting is an empty text after a transaction that has set it. */
const headsMade = `coalesce(nullif(current_setting(${HEADS}, true), ''), '0')::int`;

/** The payload of a notification for all workers: a newer job has outdated the head of an ordering key. */
export const HEAD_OUTDATED = "outdated";

/** Whether the transaction sees the data as it was when the transaction began. */
export const HAS_OLD_SNAPSHOT =
  "current_setting('transaction_isolation') in ('repeatable read', 'serializable')";

/**
 * SQL that tries to lock an ordering key. Two keys with the same hash only make each other wait.
 *
 * The functions are qualified, since the app may have functions of the same names.
 */
export const headLock = (queue: string, key: string): string =>
  `pg_catalog.pg_try_advisory_xact_lock(
    pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(${queue} || ' ' || ${key}))`;

/** SQL that tries to lock an ordering key for a head, and counts the lock. */
const countedHeadLock = (queue: string, key: string): string =>
  `${headLock(queue, key)} and set_config(${HEADS}, (${headsMade} + 1)::text, true) is not null`;

/**
 * SQL that keeps enqueues from making a head of an ordering key until the transaction ends. False if one is making a head now.
 * Beyond {@link MOST_HEADS} keys it locks nothing, and is true.
 */
export const keepsOutNewHeads = (queue: string, key: string): string =>
  `case when ${headsMade} >= ${MOST_HEADS} then true else ${countedHeadLock(queue, key)} end`;

/**
 * SQL for the first open job of an ordering key: its head, or the first blocked job.
 *
 * - It asks for a range, in the order of the index. With `=`, any scan has that order, and the query plan
 *   may read the whole table until a row fits.
 * - It is no `exists`, which may be planned as a hash of the whole table.
 * - `queue` and `key` must name their table. A bare column would mean a column of the jobs that are
 *   searched.
 *
 * The search begins at the start of the key and steps over the dead entries there. If it began
 * behind the last job that has ended, it would miss jobs that were committed late or requeued.
 */
export const firstOf = (
  queue: string,
  key: string,
  blockers: 0 | typeof BLOCKED,
  columns = "id",
): string => `
  select ${columns} from ${openOf(queue, key, blockers)}
  order by queue, ordering_key${blockers === BLOCKED ? ", id" : ""} limit 1`;

/**
 * SQL for the last blocked job of an ordering key, found in the same way. Its range compares no rows: with these, PostgreSQL 14
 * reads the blocked jobs of all keys when it scans backwards.
 *
 * @param conditions Further conditions on the job. Each begins with `and`.
 */
export const lastWaitingOf = (queue: string, key: string, conditions = ""): string => `
  select id from {jobs}
  where ${isBlocked()} and queue = ${queue} and ordering_key >= ${key} and ordering_key <= ${key}${conditions}
  order by ordering_key desc, id desc limit 1`;

/**
 * SQL for the head of an ordering key, looked for from behind. While an old snapshot is held, each earlier head has left a dead
 * entry, and the live one mostly lies behind those.
 */
export const headOf = (queue: string, key: string): string => `
  select id from {jobs}
  where ${isReady()} and queue = ${queue} and ordering_key >= ${key} and ordering_key <= ${key}
  order by ordering_key desc limit 1`;

/** SQL for all open jobs of an ordering key: its head, or the blocked jobs. Ask for them in the order of the index, as above. */
export const openOf = (queue: string, key: string, blockers: 0 | typeof BLOCKED): string => `{jobs}
  where ${blockers === BLOCKED ? isBlocked() : isReady()} and ordering_key is not null
    and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})`;

/** SQL for the id of the job that holds an ordering key, found in the same way. */
export const holderOf = (queue: string, key: string): string => `
    select id from {jobs}
    where ${isHolder()} and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})
    order by queue, ordering_key, id limit 1`;

/**
 * SQL for `blockers` of a new job.
 *
 * The job becomes the head if no other open job of its ordering key is visible, and no other transaction is
 * about to make a head. In doubt it is blocked, and a worker unblocks it later (ADR 0020): a job
 * that is blocked by mistake costs time, while a job that is free by mistake breaks the order. A
 * transaction that sees old data is always in doubt.
 *
 * It looks from behind, where the newest jobs are. From the front it would step over all jobs that the key has run behind an old snapshot.
 */
export const blockersOf = (queue: string, key: string): string => `
  case
    when (${lastWaitingOf(queue, key)}) is not null then ${BLOCKED}
    when (${headOf(queue, key)}) is not null then ${BLOCKED}
    when ${HAS_OLD_SNAPSHOT} then ${BLOCKED}
    when ${headsMade} >= ${MOST_HEADS} then ${BLOCKED}
    when ${countedHeadLock(queue, key)} then 0
    else ${BLOCKED}
  end`;

/** An ordering key of a queue. */
export interface OrderingKey {
  readonly queue: string;
  readonly key: string;
}

/** Up to `limit` ordering keys that have blocked jobs, after the key `after`. Null begins at the first key. */
export interface KeyRange {
  readonly after: OrderingKey | null;
  readonly limit: number;
}

const waitingAfter = (queue: string, key: string): string => `
  select queue, ordering_key as key from {jobs}
  where ${isBlocked()} and (queue, ordering_key) > (${queue}, ${key})
  order by queue, ordering_key limit 1`;

/**
 * SQL for the next `limit` ordering keys with blocked jobs, found by one index lookup for each. A scan would read every
 * blocked job.
 */
export const keysWithBlockedJobs = (limit: string, afterQueue = "''", afterKey = "''"): string => `
  with recursive found as (
    (${waitingAfter(afterQueue, afterKey)})
    union all
    select next.queue, next.key from found cross join lateral (${waitingAfter("found.queue", "found.key")}) as next
  ) select queue, key from found limit ${limit}`;
