/** Shows operators the ordering keys that are held up, and lets them skip a failed job that holds one. */
import {
  type AdminQueue,
  type ByIdempotencyKey,
  type ByOrderingKey,
  executorOf,
} from "../../admin/arguments.js";
import { changesOf, type JobAnswer } from "../../admin/change-jobs.js";
import type { NamedFilter } from "../../admin/job-pages.js";
import { isChanged, jobChange, lockedItems, ownTransaction } from "../../admin/sql/change-jobs.js";
import { checkInteger, refuseUnknownOptions } from "../../base/options.js";
import type { PgExecutor, Row } from "../../db/executor.js";
import { statement } from "../../db/statement.js";
import { withoutJit } from "../../db/transaction-settings.js";
import { firstOf, holderOf, openOf } from "../../row/heads.js";
import { instant, instantOrNull } from "../../row/read.js";
import {
  BLOCKED,
  hasNoLease,
  hasStatus,
  isBlocked,
  isHolder,
  shownDueAt,
} from "../../row/states.js";
import { block } from "../../row/transitions.js";
import type { JobState } from "../../row/types.js";
import { wakeForKeysOf } from "./sql.js";

/** An ordering key whose first job holds up the others. */
export interface HeldUpKey {
  readonly queue: string;
  readonly orderingKey: string;
  /** How many jobs wait behind the first one: 1,000 means that many or more. */
  readonly waiting: number;
  /** The job that holds them up. If it is `failed`, it holds the key until somebody decides. */
  readonly head: {
    readonly id: number;
    readonly name: string;
    readonly status: JobState;
    readonly attempts: number;
    /** When it is due, or was. If it waits without a time-out, this is the latest time that a `Date` can hold. */
    readonly availableAt: Date;
    /** When its latest attempt began. */
    readonly startedAt: Date | null;
    readonly lastError: string | null;
  };
}

/** So many ordering keys with blocked jobs are looked at, the first by queue and ordering key. */
const MOST_KEYS = 2_000;
const MOST_WAITING = 1_000;
/** Jobs that wait for less are not held up: the job before them may just run. */
const PATIENCE = "interval '1 minute'";

const headColumns = `id, name, status, attempts, started_at, ${shownDueAt()} as due_at, last_error, lease_until, created_at`;

const ORDER = `${hasStatus("failed")} desc, created_at, id`;

const LIST_HELD_UP_KEYS = statement(
  "list_held_up_keys",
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
  held as (
    select queue, ordering_key, ${headColumns} from {jobs}
    where ${isHolder()} order by queue, ordering_key, id limit ${MOST_KEYS}
  ),
  late as (
    select key.*, head.*
    from (select * from key limit ${MOST_KEYS}) as key
    cross join lateral (${firstOf("key.queue", "key.ordering_key", 0, headColumns)}) as head
    cross join lateral (${firstOf("key.queue", "key.ordering_key", BLOCKED, `${shownDueAt()} as next_due_at`)}) as next
    where next_due_at < statement_timestamp() - ${PATIENCE}
      -- It waits for its time, or has run for long. One that is due waits for a worker, like all others.
      and case when ${hasNoLease()} then due_at > statement_timestamp() else started_at < statement_timestamp() - ${PATIENCE} end
      and (${holderOf("key.queue", "key.ordering_key")}) is null
  ),
  held_up as (
    select * from (select * from held union all select * from late) as key order by ${ORDER} limit $limit::int
  )
  select json_build_object(
    'queue', queue, 'orderingKey', ordering_key,
    'waiting', least(${MOST_WAITING}, (select count(*) from (
      select id from ${openOf("key.queue", "key.ordering_key", BLOCKED)} order by queue, ordering_key, id limit ${MOST_WAITING}
    ) as waiting)
      -- A job that was enqueued for a held key may be its head, until a worker puts it back.
      + (${hasStatus("failed")} and (${firstOf("key.queue", "key.ordering_key", 0)}) is not null)::int),
    'head', json_build_object('id', id, 'name', name, 'status', status, 'attempts', attempts, 'lastError', last_error,
      'availableAt', date_part('epoch', due_at) * 1000, 'startedAt', date_part('epoch', started_at) * 1000)
  )::text as found
  from held_up as key order by ${ORDER}`,
    "found",
  ),
);

type HeadJson = Omit<HeldUpKey["head"], "availableAt" | "startedAt"> & {
  readonly availableAt: number | string;
  readonly startedAt: number | null;
};

function readHeldUpKey({ found }: Row): HeldUpKey {
  const key: Omit<HeldUpKey, "head"> & { readonly head: HeadJson } = JSON.parse(String(found));
  const { availableAt, startedAt } = key.head;
  const times = { availableAt: instant(availableAt), startedAt: instantOrNull(startedAt) };
  return { ...key, head: { ...key.head, ...times } };
}

/**
 * The answer to a skip:
 *
 * - `skipped`: the job stays failed, and no longer holds its ordering key.
 * - `not_holding`: the job is not a failed job that holds its key.
 * - `busy`: another transaction has the job's row locked.
 * - `missing`: there is no such job.
 */
export type SkipAnswer = "skipped" | "not_holding" | "busy" | "missing";

/** Releases the ordering keys that failed jobs hold, and wakes idle workers. Waits for no lock. */
const SKIP_JOBS = `
  with ${lockedItems(isHolder())},
  changed as (
    -- holds_key stays: if the job is requeued and fails again, it holds its key again.
    update {jobs} set ${block()}
    where id = any(array(select job_id from item where job_id is not null))
    returning id, queue, name, ordering_key
  )
  select item.id::text as id, coalesce(
    case when ${isChanged()} then 'skipped' end,
    (select case when ${isHolder()} then 'busy' else 'not_holding' end from {jobs} where id = item.id limit 1),
    'missing'
  ) as answer, ${wakeForKeysOf("select * from changed")} as woken,
    ${ownTransaction}
  from item`;

/** The part of `Admin` for ordering keys. */
export interface OrderingAdmin<N extends string> {
  /**
   * Finds ordering keys that are held up: their first job waits for its time or its next attempt,
   * or has run for more than a minute, while another one has been due for as long. The oldest comes
   * first. Before them come the keys that a failed job holds by `holdKeyWhenFailed`. Looks at up to
   * 2,000 keys of each kind.
   *
   * @throws {QueueError} `INVALID_OPTION` when an option is unknown or out of its range.
   */
  readonly listHeldUpKeys: (
    db: PgExecutor,
    options?: {
      /** How many keys are given: 1 to 1,000. @default 20 */
      readonly limit?: number | undefined;
    },
  ) => Promise<readonly HeldUpKey[]>;

  /**
   * Releases the ordering key that a failed job holds by `holdKeyWhenFailed`. The job stays failed.
   * If it is requeued later and fails again, it holds the key again.
   *
   * @throws {QueueError} `INVALID_OPTION` when `job` is neither an id nor a key.
   * @example
   * await admin.skip(db, jobId);
   */
  readonly skip: (
    db: PgExecutor,
    job: number | (ByIdempotencyKey & NamedFilter<N>),
  ) => Promise<SkipAnswer>;

  /** Skips any number of jobs, or the failed job that holds an ordering key. */
  readonly skipMany: (
    db: PgExecutor,
    jobs: readonly number[] | ByOrderingKey,
  ) => Promise<readonly JobAnswer<SkipAnswer>[]>;
}

export function orderingAdmin(queue: AdminQueue): OrderingAdmin<string> {
  const skip = changesOf(queue, "skip", jobChange<SkipAnswer>("skip_jobs", SKIP_JOBS));
  return {
    async listHeldUpKeys(db, options = {}) {
      refuseUnknownOptions("listHeldUpKeys()", options, ["limit"]);
      const { limit = 20 } = options;
      checkInteger("listHeldUpKeys(): limit", limit, 1, 1_000);
      const listing = LIST_HELD_UP_KEYS(queue.tables, { limit });
      return (await executorOf("listHeldUpKeys", db).run(listing)).map(readHeldUpKey);
    },
    skip: skip.one,
    skipMany: skip.many,
  };
}
