/**
 * SQL for ordering keys: jobs in a queue that share an ordering key run one at a time.
 *
 * Invariant: at most one unfinished job per ordering key, its *head*, is runnable. The others are
 * blocked. A unique index enforces this. A transaction that makes a job the head holds the key's
 * advisory lock until it ends, so transactions never wait for each other on that index.
 *
 * An insert creates a head through {@link initialBlockedFlagSql}. Workers promote all later heads
 * (`features/ordering`).
 */
import { BLOCKED, isBlocked, isFailedAndBlocksKey, isReady } from "./states.js";

/** The `blockers` column: 0 if the job may run, 1 if it waits for another with its ordering key. */
type BlockedFlag = 0 | typeof BLOCKED;

/**
 * The maximum number of ordering keys that one transaction locks. Each takes an advisory lock, and
 * the server's lock table fits only a few thousand.
 */
export const MAX_KEY_LOCKS_PER_TX = 100;

const KEY_LOCK_COUNT_SETTING = "'drizzle_queue.heads'";
/** SQL for how many ordering keys this transaction has locked. An unset count is null or ''. */
const LOCKED_KEY_COUNT_SQL = `coalesce(nullif(current_setting(${KEY_LOCK_COUNT_SETTING}, true), ''), '0')::int`;

/**
 * The NOTIFY payload that asks workers to cancel running jobs that a newer job has replaced (the
 * debounce option `cancelsRunning`).
 */
export const JOB_REPLACED_NOTICE = "outdated";

/**
 * The ordering key that makes a `keepKey: "while open"` job wait for the cancelled job whose
 * idempotency key it took (ADR 0054). It begins with that key, which has the tenant's prefix.
 */
export const toRestartKey = (idempotencyKey: string, name: string): string =>
  `${idempotencyKey} (restart of ${name})`;

/** SQL for {@link toRestartKey}. `job` is a table's alias with its dot, or empty. */
export const restartKeySql = (job: string): string =>
  `(${job}idempotency_key || ${toRestartKey("'", `' || ${job}name || '`)}')`;

/** Whether the transaction uses a single snapshot, and so may not see recent commits. */
export const USES_TRANSACTION_SNAPSHOT =
  "current_setting('transaction_isolation') in ('repeatable read', 'serializable')";

/**
 * SQL that tries to lock an ordering key. Two keys with the same hash only make each other wait.
 */
export const tryLockOrderingKeySql = (queue: string, key: string): string =>
  `pg_catalog.pg_try_advisory_xact_lock(
    pg_catalog.hashtext('{channel}'), pg_catalog.hashtext(${queue} || ' ' || ${key}))`;

/**
 * SQL that tries to lock an ordering key, and on success increments the transaction's lock count.
 */
const tryLockAndCountKeySql = (queue: string, key: string): string =>
  `${tryLockOrderingKeySql(queue, key)} and set_config(${KEY_LOCK_COUNT_SETTING}, (${LOCKED_KEY_COUNT_SQL} + 1)::text, true) is not null`;

/**
 * SQL that locks an ordering key until this transaction ends, so that concurrent enqueues insert
 * their jobs as blocked. False if another transaction has the lock. Beyond
 * {@link MAX_KEY_LOCKS_PER_TX} keys, it returns true without locking.
 */
export const tryReserveKeySql = (queue: string, key: string): string =>
  `case when ${LOCKED_KEY_COUNT_SQL} >= ${MAX_KEY_LOCKS_PER_TX} then true else ${tryLockAndCountKeySql(queue, key)} end`;

/**
 * SQL that selects one unfinished job of an ordering key: the job that may run if `blockers` is 0,
 * otherwise the first blocked job.
 *
 * - It uses a range condition and sorts in index order. With `=`, any scan would satisfy the sort,
 *   and the planner might choose a sequential scan.
 * - It avoids `exists`, which may be planned as a hash of the whole table.
 * - `queue` and `key` must be table-qualified, or they would resolve to the inner jobs table.
 *
 * The scan starts at the key's first index entry and skips dead tuples. Starting after the last
 * finished job would miss jobs that committed late or were requeued.
 */
export const firstJobOfKeySql = (
  queue: string,
  key: string,
  blockers: BlockedFlag,
  columns = "id",
): string => `
  select ${columns} from ${unfinishedJobsOfKeySql(queue, key, blockers)}
  order by queue, ordering_key${blockers === BLOCKED ? ", id" : ""} limit 1`;

/**
 * SQL for the id of the last job that waits for an ordering key. The key is matched with `>=` and
 * `<=` to force an index scan. A row comparison would make PostgreSQL 14 scan all keys.
 *
 * @param conditions Extra conditions on the job, each beginning with `and`.
 */
export const lastBlockedJobSql = (queue: string, key: string, conditions = ""): string => `
  select id from {jobs}
  where ${isBlocked()} and queue = ${queue} and ordering_key >= ${key} and ordering_key <= ${key}${conditions}
  order by ordering_key desc, id desc limit 1`;

/**
 * SQL for the id of the one job with this ordering key that may run. It scans the index backward,
 * since the live entry usually comes after the dead entries of finished jobs.
 */
export const runnableJobOfKeySql = (queue: string, key: string): string => `
  select id from {jobs}
  where ${isReady()} and queue = ${queue} and ordering_key >= ${key} and ordering_key <= ${key}
  order by ordering_key desc limit 1`;

/**
 * FROM and WHERE clauses for an ordering key's runnable job (`blockers` 0) or the jobs waiting
 * behind it. Callers must sort in index order: see {@link firstJobOfKeySql}.
 */
export const unfinishedJobsOfKeySql = (
  queue: string,
  key: string,
  blockers: BlockedFlag,
): string => `{jobs}
  where ${blockers === BLOCKED ? isBlocked() : isReady()} and ordering_key is not null
    and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})`;

/** SQL for the id of the failed job that blocks an ordering key (`holdKeyWhenFailed`). */
export const blockingFailedJobSql = (queue: string, key: string): string => `
    select id from {jobs}
    where ${isFailedAndBlocksKey()} and (queue, ordering_key) >= (${queue}, ${key}) and (queue, ordering_key) <= (${queue}, ${key})
    order by queue, ordering_key, id limit 1`;

/**
 * SQL for a new job's `blockers` column: 0 if it may run, 1 if it must wait for its ordering key.
 *
 * The job may run if no other unfinished job with the key is visible and no other transaction has
 * locked the key. When in doubt, the job is blocked and a worker unblocks it later (ADR 0020):
 * blocking it needlessly only costs time, whereas the opposite breaks the order. Above READ
 * COMMITTED the snapshot may be stale, so the job is always blocked.
 *
 * The lookups scan backward from the newest jobs, to avoid dead tuples retained by an old snapshot.
 */
export const initialBlockedFlagSql = (queue: string, key: string): string => `
  case
    when (${lastBlockedJobSql(queue, key)}) is not null then ${BLOCKED}
    when (${runnableJobOfKeySql(queue, key)}) is not null then ${BLOCKED}
    when ${USES_TRANSACTION_SNAPSHOT} then ${BLOCKED}
    when ${LOCKED_KEY_COUNT_SQL} >= ${MAX_KEY_LOCKS_PER_TX} then ${BLOCKED}
    when ${tryLockAndCountKeySql(queue, key)} then 0
    else ${BLOCKED}
  end`;

export interface OrderingKey {
  readonly queue: string;
  readonly key: string;
}

/** A page of ordering keys that have blocked jobs. `after` is null for the first page. */
export interface KeyRange {
  readonly after: OrderingKey | null;
  readonly limit: number;
}

const nextBlockedKeySql = (queue: string, key: string): string => `
  select queue, ordering_key as key from {jobs}
  where ${isBlocked()} and (queue, ordering_key) > (${queue}, ${key})
  order by queue, ordering_key limit 1`;

/**
 * SQL for the next `max` ordering keys that have blocked jobs. A loose index scan does one lookup
 * per key, instead of reading every blocked job.
 */
export const keysWithBlockedJobsSql = (max: string, afterQueue = "''", afterKey = "''"): string => `
  with recursive found as (
    (${nextBlockedKeySql(afterQueue, afterKey)})
    union all
    select next.queue, next.key from found cross join lateral (${nextBlockedKeySql("found.queue", "found.key")}) as next
  ) select queue, key from found limit ${max}`;
