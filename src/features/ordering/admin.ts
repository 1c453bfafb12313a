/** The admin API that lists blocked ordering keys. */

import { assertKnownOptions, checkInteger } from "../../base/options.js";
import type { Executor, PgExecutor, Row } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { blockingFailedJobSql, firstJobOfKeySql, unfinishedJobsOfKeySql } from "../../row/heads.js";
import { epochMsToDate, epochMsToDateOrNull } from "../../row/read.js";
import {
  BLOCKED,
  displayDueAtSql,
  hasExpiredLease,
  hasNoLease,
  hasStatus,
  isBlocked,
  isFailedAndBlocksKey,
} from "../../row/states.js";
import type { JobState } from "../../row/types.js";

/** An ordering key whose first job is blocking the jobs behind it. */
export interface HeldUpKey {
  readonly queue: string;
  readonly orderingKey: string;
  /** The number of blocked jobs, capped at 1,000. */
  readonly waiting: number;
  /** The blocking job. If it is `failed`, it blocks the key until an operator intervenes. */
  readonly head: {
    readonly id: number;
    readonly name: string;
    readonly status: JobState;
    readonly attempts: number;
    /** The job's due time. If it is waiting without a timeout, this is the maximum `Date`. */
    readonly availableAt: Date;
    /** When the job's latest attempt started. */
    readonly startedAt: Date | null;
    readonly lastError: string | null;
    /** When the lease of a `running` job expired, because its worker is gone. Otherwise omitted. */
    readonly lostAt?: Date;
  };
}

/** The query examines at most this many ordering keys, sorted by queue and key. */
const MAX_SCANNED_KEYS = 2_000;
export const MAX_COUNTED_JOBS = 1_000;
/**
 * An ordering key is reported as blocked if its next job has been due for this long behind a
 * delayed job, or one that has run this long. Shorter waits are normal.
 */
const MIN_REPORTED_WAIT = "interval '1 minute'";

const BLOCKING_JOB_COLUMNS = `id, name, status, attempts, started_at, ${displayDueAtSql()} as due_at, last_error, lease_until, created_at`;

const FAILED_THEN_OLDEST = `${hasStatus("failed")} desc, created_at, id`;

const LIST_BLOCKED_KEYS = statement(
  "list_blocked_keys",
  withoutJit(
    `
  with recursive key as (
    (select queue, ordering_key from {jobs} where ${isBlocked()}
      order by queue, ordering_key, id limit 1)
    union all
    select next.queue, next.ordering_key
    from key cross join lateral (
      select queue, ordering_key from {jobs}
      where ${isBlocked()} and (queue, ordering_key) > (key.queue, key.ordering_key)
      order by queue, ordering_key, id limit 1
    ) as next
  ),
  failed_heads as (
    select queue, ordering_key, ${BLOCKING_JOB_COLUMNS} from {jobs}
    where ${isFailedAndBlocksKey()} order by queue, ordering_key, id limit ${MAX_SCANNED_KEYS}
  ),
  slow_heads as (
    select key.*, head.*
    from (select * from key limit ${MAX_SCANNED_KEYS}) as key
    cross join lateral (${firstJobOfKeySql("key.queue", "key.ordering_key", 0, BLOCKING_JOB_COLUMNS)}) as head
    cross join lateral (${firstJobOfKeySql("key.queue", "key.ordering_key", BLOCKED, `${displayDueAtSql()} as next_due_at`)}) as next
    where next_due_at < statement_timestamp() - ${MIN_REPORTED_WAIT}
      -- The first job is delayed or long-running. A due job only needs a worker, so it is not reported.
      and case when ${hasNoLease()} then due_at > statement_timestamp() else started_at < statement_timestamp() - ${MIN_REPORTED_WAIT} end
      and (${blockingFailedJobSql("key.queue", "key.ordering_key")}) is null
  ),
  blocked_keys as (
    select * from (select * from failed_heads union all select * from slow_heads) as key order by ${FAILED_THEN_OLDEST} limit $limit::int
  )
  select json_build_object(
    'queue', queue, 'orderingKey', ordering_key,
    'waiting', least(${MAX_COUNTED_JOBS}, (select count(*) from (
      select id from ${unfinishedJobsOfKeySql("key.queue", "key.ordering_key", BLOCKED)} order by queue, ordering_key, id limit ${MAX_COUNTED_JOBS}
    ) as waiting)
      -- A job enqueued behind a failed job may be unblocked until a worker checks the order, so count it too.
      + (${hasStatus("failed")} and (${firstJobOfKeySql("key.queue", "key.ordering_key", 0)}) is not null)::int),
    'head', json_build_object('id', id, 'name', name, 'status', status, 'attempts', attempts, 'lastError', last_error,
      'availableAt', date_part('epoch', due_at) * 1000::float8, 'startedAt', date_part('epoch', started_at) * 1000::float8,
      'lostAt', case when ${hasExpiredLease()} then date_part('epoch', lease_until) * 1000::float8 end)
  )::text as found
  from blocked_keys as key order by ${FAILED_THEN_OLDEST}`,
    "found",
  ),
);

type BlockingJobJson = Omit<HeldUpKey["head"], "availableAt" | "startedAt" | "lostAt"> & {
  readonly lostAt: number | null;
  readonly availableAt: number | string;
  readonly startedAt: number | null;
};

function parseBlockedKey({ found }: Row): HeldUpKey {
  const key: Omit<HeldUpKey, "head"> & { head: BlockingJobJson } = JSON.parse(String(found));
  const availableAt = epochMsToDate(key.head.availableAt);
  const startedAt = epochMsToDateOrNull(key.head.startedAt);
  const { lostAt, ...head } = key.head;
  const lost = lostAt !== null && { lostAt: epochMsToDate(lostAt) };
  return { ...key, head: { ...head, availableAt, startedAt, ...lost } };
}

/** The `QueueAdmin` methods for ordering keys. */
export interface OrderingAdmin {
  /**
   * Lists blocked ordering keys. Keys blocked by a failed job with `holdKeyWhenFailed` come first.
   * They are followed, oldest first, by keys whose next job has been due for over a minute while
   * the first job is delayed, is waiting for a retry, or has been running for over a minute.
   * Examines up to 2,000 keys of each kind.
   *
   * @throws {QueueError} `INVALID_OPTION` if an option is unknown or out of range.
   */
  readonly listBlockedKeys: (
    db: PgExecutor,
    options?: {
      /** The maximum number of keys, from 1 to 1,000. @default 20 */
      readonly limit?: number | undefined;
    },
  ) => Promise<readonly HeldUpKey[]>;
}

const DEFAULT_KEYS = 20;

export const listBlockedKeys = async (
  executor: Executor,
  tables: TableNames,
  limit = DEFAULT_KEYS,
): Promise<readonly HeldUpKey[]> =>
  (await executor.run(LIST_BLOCKED_KEYS(tables, { limit }))).map(parseBlockedKey);

export const orderingAdmin = ({ tables }: AdminQueueConfig): OrderingAdmin => ({
  async listBlockedKeys(db, options = {}) {
    assertKnownOptions("listBlockedKeys()", options, ["limit"]);
    const { limit = DEFAULT_KEYS } = options;
    checkInteger("listBlockedKeys(): limit", limit, 1, 1_000);
    return listBlockedKeys(toExecutor("listBlockedKeys", db), tables, limit);
  },
});
