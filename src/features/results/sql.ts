/** The query that polls jobs for `waitForJob` and `watch`. */
import { monotonicMs } from "../../base/time.js";
import type { Executor, Row } from "../../db/executor.js";
import {
  pgIntArray,
  readJson,
  statementByShape,
  type Values,
} from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import { OWNER_FIELDS_SQL, type OwnerEvidence } from "../../define/job-owner.js";
import { hasTenantPrefix } from "../../define/tenant.js";
import {
  deletedOutcomeSql,
  MAY_READ_DELETIONS_SQL,
  tombstoneOutcomeSql,
} from "../../row/deleted-key.js";
import { epochMicrosSql } from "../../row/fence.js";
import {
  type DeletedJobLookup,
  deletedJobOutcomeSql,
  type ErrorChain,
  errorChainSql,
  processedKeyMatchesSql,
} from "../../row/outcome-sql.js";
import { hasFinalStatus, hasStatus } from "../../row/states.js";
import type { JobState, Progress } from "../../row/types.js";
import {
  CURRENT_PROGRESS_SQL,
  countChildren,
  MAY_WAIT_FOR_CHILDREN,
  readProgress,
} from "../progress/sql.js";
import {
  buildPageParams,
  OUTPUT_PAGES_SQL,
  type OutputPage,
  type OutputReader,
  parseOutputPages,
} from "./output-pages.js";

/** A job to poll, and what to read about it. */
export interface JobPollRequest extends OutputReader {
  /**
   * The job's name, or null if unknown. Ids can be reused, so a deleted job's outcome is looked up
   * by its name and idempotency key as well.
   */
  readonly name: string | null;
  /** The job's idempotency key. Null if it has none, undefined if unknown. */
  readonly key: string | null | undefined;
  /** Whether to return the job even if it has not finished. */
  readonly includeUnfinished: boolean;
  /** Whether to also read the columns that identify the job's tenant. */
  readonly includeTenant?: boolean;
}

/** Takes the place of a job's {@link OwnerEvidence} if the query did not read it. */
interface UnreadOwner {
  /** The quoted name of the database role, or null if it may read the tenant after all. */
  readonly deniedRole: string | null;
}

/** A job's state at the time of a poll. */
export interface JobSnapshot {
  readonly name: string;
  readonly key: string | null;
  /**
   * When the job was enqueued. Used to detect that its id has been reused. Null if only a processed
   * key is left of the job.
   */
  readonly createdUs: number | null;
  readonly status: JobState;
  readonly progress: Progress | null;
  /**
   * The stored result. Null unless the job is done. Undefined if the job exists only in the
   * journal, or `deleteJob` has deleted its result.
   */
  readonly result: unknown;
  /** The latest error in one line. */
  readonly error: string | null;
  /** The error that failed the job. Null if the job has not failed. */
  readonly thrown: ErrorChain | null;
  readonly owner?: OwnerEvidence | UnreadOwner;
}

export interface JobPollResult {
  /**
   * The polled jobs by id. A job that is in no table maps to `"missing"`. Unfinished jobs are
   * omitted unless the request set `includeUnfinished`.
   */
  readonly found: ReadonlyMap<number, JobSnapshot | "missing">;
  /**
   * Ids of the open transactions that have written to the jobs table. One of them may yet commit a
   * job that the poll did not find. Null if all jobs were found, or the server is a replica.
   */
  readonly writers: readonly string[] | null;
  /**
   * New job output, keyed by job id and start position. It is at least as recent as `found`, so a
   * finished job's last output is never missed.
   */
  readonly pages?: ReadonlyMap<string, OutputPage>;
}

/**
 * Placeholder id for prepared transactions, whose id in `pg_locks` changes when they are prepared.
 */
export const PREPARED_TX_ID = "prepared";

/**
 * An inserting transaction holds `RowExclusiveLock` on the table until its row is visible. So a
 * missing row is permanently gone if it is still missing after all transactions that held the lock
 * have ended.
 */
const WRITING_TRANSACTIONS_SQL = `
  select coalesce(json_agg(distinct case when pid is null then '${PREPARED_TX_ID}' else virtualtransaction end), '[]')
  from pg_locks
  where locktype = 'relation' and mode = 'RowExclusiveLock' and granted
    and relation = $table::text::regclass::oid
    and database = (select oid from pg_database where datname = current_database())`;

/**
 * SQL conditions that find a deleted job's outcome in the idempotency key table or the journal.
 * `known` is a JSON array with the job's name and, if the caller has it, its idempotency key.
 */
const deletedJobLookup = ({ deletions }: PollQueryOptions): DeletedJobLookup => ({
  id: "missing.id",
  processedKeyCondition: `(known is null or (name = known ->> 0 and (known -> 1 is null or ${processedKeyMatchesSql("known ->> 1")})))`,
  journalCondition: "(known ->> 1 is null or idempotency_key = known ->> 1)",
  deletedOutcome: deletions ? deletedOutcomeSql() : tombstoneOutcomeSql(),
});

/**
 * SQL condition: this row has the requested id, but is a different job. A deduplicated enqueue can
 * return the id of a long-deleted job, and that id may have been reused. This is detected by
 * comparing the row's idempotency key with the one recorded for the requested job.
 */
const IS_REUSED_ID_SQL = `case when (select $known::text::jsonb) -> id::text ->> 1 is not null then (
  select (name, idempotency_key) is distinct from (job.name, job.idempotency_key) from {processedKeys}
  where name = (select $known::text::jsonb) -> job.id::text ->> 0
    and idempotency_key = (select $known::text::jsonb) -> job.id::text ->> 1 and job_id = job.id
  limit 1
) end is true`;

/** Optional tables and columns for the query to read. Each requires an additional grant. */
interface PollQueryOptions {
  readonly journal: boolean;
  readonly deletions: boolean;
  readonly output: boolean;
  /** Whether to read each job's tenant, or only to check the grant. False if no caller needs it. */
  readonly owner: "read" | "check" | false;
}

const OWNER_SQL = {
  read: `json_build_object(${OWNER_FIELDS_SQL.watchedJobs})`,
  check: `(select json_build_object('deniedRole', case when not (
    has_column_privilege($table::text, 'tags', 'select') and has_column_privilege($table::text, 'context', 'select')
  ) then quote_ident(current_user) end))`,
};

const KEY_OWNER_SQL = `json_build_object(${OWNER_FIELDS_SQL.processedKeys})`;
const JOURNAL_OWNER_SQL = `json_build_object(${OWNER_FIELDS_SQL.journal})`;

/** A processed key has no tags, so its job's journal entry is the better evidence. */
const KEY_OR_JOURNAL_OWNER_SQL = `coalesce((
  select ${JOURNAL_OWNER_SQL} from {journal}
  where id = missing.id and name = by_id.name and pg_catalog.starts_with(by_id.idempotency_key, idempotency_key) limit 1
), ${KEY_OWNER_SQL})`;

const deletedJobOwnerSql = ({
  owner,
  journal,
}: PollQueryOptions): Parameters<typeof deletedJobOutcomeSql>[2] =>
  owner
    ? {
        fromProcessedKey: journal ? KEY_OR_JOURNAL_OWNER_SQL : KEY_OWNER_SQL,
        fromJournal: JOURNAL_OWNER_SQL,
      }
    : undefined;

/** Checks the journal's grant if no job is missing, but one was found only as a processed key. */
const CHECK_JOURNAL_FOR_TAGS_SQL = `
  union all
  select null, null, has_table_privilege($journal::text, 'select')
  where not exists (select from found where status is null)
    and exists (select from found where owner -> 'keys' is not null and owner -> 'tag' is null)`;

/** Whether the journal may know more: the job is missing, or its tenant may be in a lost tag. */
function needsJournal(job: JobSnapshot | "missing" | undefined): boolean {
  if (job === "missing") return true;
  const owner = job?.owner;
  if (owner === undefined || "deniedRole" in owner) return false;
  return (
    owner.tag === undefined && !owner.keys?.some((key) => key !== null && hasTenantPrefix(key))
  );
}

/**
 * Builds the query that reads the state of the awaited jobs.
 *
 * 1. `existing`: find the jobs' rows, ignoring a different job that has the same id.
 * 2. `missing`: collect the ids that have no row.
 * 3. `found`: read the jobs that are finished or listed in `$include_unfinished`. Look up missing
 *    jobs in the idempotency key table and the journal.
 * 4. If a job is still missing, add a row with the open transactions that may yet commit it.
 */
const pollJobsSql = (reads: PollQueryOptions): string => `
  -- Parse each list parameter once. An inline cast from text would be repeated for every row.
  with requested as materialized (select unnest($ids::text::bigint[]) as id),
  existing as materialized (
    select id, status from {jobs} as job where id = any(array(select id from requested)) and not (${IS_REUSED_ID_SQL})
  ),
  missing as materialized (
    select id, (select $known::text::jsonb) -> id::text as known from requested
    -- Skips the search in the common case that every job exists.
    where (select count(*) from existing) < $count::int and id not in (select id from existing)
  ),
  found as materialized (
    -- "limit 1" forces an index lookup per job, regardless of table statistics.
    select job.* from (
      select id from existing where ${hasFinalStatus()} or id in (select unnest($include_unfinished::text::bigint[]))
    ) as reported
    cross join lateral (
      select id, status, name, idempotency_key as key, ${CURRENT_PROGRESS_SQL} as progress,
        case when ${hasStatus("done")} then result end as result, true as has_result, last_error as error,
        ${epochMicrosSql("created_at")} as created_us, ${errorChainSql()} as thrown, false as needs_deletions,
        ${MAY_WAIT_FOR_CHILDREN} as may_wait_for_children${reads.owner ? `, ${OWNER_SQL[reads.owner]} as owner` : ""}
      from {jobs} where id = reported.id limit 1
    ) as job
    union all
    select missing.id, deleted.status, deleted.name, null, null, deleted.result, deleted.has_result, null,
      ${epochMicrosSql("deleted.created_at")}, null,
      ${reads.deletions ? "false" : `deleted.has_result and deleted.result is null and ${MAY_READ_DELETIONS_SQL}`}, false${reads.owner ? ", deleted.extra" : ""}
    from missing left join lateral (${deletedJobOutcomeSql(deletedJobLookup(reads), reads.journal, deletedJobOwnerSql(reads))}) as deleted on true
  )
  select to_json(found)::text as job, null as writers, null as may_read_journal from found
  union all
  select null, case when not pg_is_in_recovery() then (${WRITING_TRANSACTIONS_SQL})::text end,
    has_table_privilege($journal::text, 'select')
  where exists (select from found where status is null)${reads.owner ? CHECK_JOURNAL_FOR_TAGS_SQL : ""}`;

const POLL_OUTPUT_SQL = `
  select page from (${OUTPUT_PAGES_SQL}) as pages
  where (select ${IS_REUSED_ID_SQL} from {jobs} as job where id = pages.job_id limit 1) is not true`;

/**
 * Adds output pages to the poll query. Output is stored no later than the outcome, so a snapshot
 * that shows a finished job also has all its output.
 */
const addOutputToPollSql = (pollSql: string): string => `
  select polled.*, null as page from (${pollSql}) as polled
  union all
  select null, null, null, page from (${withoutJit(POLL_OUTPUT_SQL, "page")}) as pages`;

const LOOK_AT_JOBS = statementByShape<PollQueryOptions>(
  ({ journal, deletions, output, owner }) =>
    `look_at_jobs${owner ? `_${owner}` : ""}${output ? "_and_output" : ""}${journal ? "_and_journal" : ""}${deletions ? "_deletions" : ""}`,
  (reads) => (reads.output ? addOutputToPollSql(pollJobsSql(reads)) : pollJobsSql(reads)),
  "look_at_jobs",
);

/** One job in the poll query's result. */
interface PolledJobJson extends Omit<JobSnapshot, "status" | "progress" | "createdUs"> {
  readonly id: number;
  /** Null if the job was not found, in which case its other columns are null too. */
  readonly status: JobState | null;
  readonly progress: unknown;
  readonly has_result: boolean;
  readonly created_us: number | null;
  readonly needs_deletions: boolean | null;
  readonly may_wait_for_children: boolean;
}

const isOutputRequested = (jobs: readonly JobPollRequest[]): boolean =>
  jobs.some(({ position }) => position !== undefined);

/**
 * A parent job's progress is found by counting its child jobs. Polls that read output are frequent,
 * so they repeat that count only at this interval.
 */
const CHILD_COUNT_INTERVAL_MS = 400;

type PollQuery<Result> = (executor: Executor, jobs: readonly JobPollRequest[]) => Promise<Result>;

/**
 * Creates a function that reads jobs by id. Takes no locks.
 *
 * The database role may lack grants on the journal table, the tenant or `deleted_outcome`. So the
 * query first only checks those grants. Subsequent queries read what is permitted and needed.
 */
export function createPollQuery(tables: TableNames): PollQuery<JobPollResult> {
  const role = { mayCount: false };
  let deletions = false;
  let ownerAccess: "read" | "check" = "check";
  let childProgress: ReadonlyMap<number, Progress> = new Map();
  let nextCountMs = 0;
  const poll = async (
    executor: Executor,
    jobs: readonly JobPollRequest[],
    journal: boolean,
  ): Promise<PollResultWithGrants> => {
    const output = isOutputRequested(jobs);
    const owner = jobs.some(({ includeTenant }) => includeTenant) && ownerAccess;
    const reads = { journal, deletions, output, owner };
    const values = { ...buildPollParams(jobs, tables), ...(output && buildPageParams(jobs)) };
    const result = parsePollResult(await executor.run(LOOK_AT_JOBS(tables, reads, values)));
    deletions ||= result.needsDeletions;
    if (result.mayReadOwner) ownerAccess = "read";
    const isIncomplete = result.mayReadOwner || result.needsDeletions;
    return isIncomplete ? poll(executor, jobs, journal) : result;
  };
  const pollAndCountChildren: PollQuery<PollResultWithGrants> = async (executor, jobs) => {
    const result = await poll(executor, jobs, false);
    if (monotonicMs() >= nextCountMs) {
      childProgress = await countChildren(executor, tables, result.parents, role);
      if (isOutputRequested(jobs) && result.parents.length > 0)
        nextCountMs = monotonicMs() + CHILD_COUNT_INTERVAL_MS;
    }
    const found = new Map(result.found);
    for (const { id, ...job } of result.parents)
      found.set(id, { ...job, progress: childProgress.get(id) ?? job.progress });
    return { ...result, found };
  };
  return async (executor, jobs) => {
    const first = await pollAndCountChildren(executor, jobs);
    const unclear = first.mayReadJournal
      ? jobs.filter(({ id }) => needsJournal(first.found.get(id)))
      : [];
    if (unclear.length === 0) return first;
    const second = await poll(executor, unclear, true);
    // Drop the first query's "missing" entries: those jobs may have been committed since.
    const others = [...first.found].filter(([, snapshot]) => snapshot !== "missing");
    const found = new Map([...others, ...second.found]);
    const pages = new Map([...first.pages, ...second.pages]);
    return { found, writers: second.writers, pages };
  };
}

function buildPollParams(jobs: readonly JobPollRequest[], tables: TableNames): Values {
  // Several subscribers may request the same job.
  const ids = new Set(jobs.map(({ id }) => id));
  const known: Record<number, readonly (string | null)[]> = {};
  for (const { id, name, key } of jobs) {
    if (key !== undefined) known[id] = [name, key];
    else if (name !== null) known[id] ??= [name];
  }
  return {
    ids: pgIntArray([...ids]),
    count: ids.size,
    include_unfinished: pgIntArray(jobs.flatMap((job) => (job.includeUnfinished ? [job.id] : []))),
    known: JSON.stringify(known),
    table: tables.jobs,
    journal: tables.journal,
  };
}

/** A poll result, plus the grants that the query discovered. */
interface PollResultWithGrants extends Required<JobPollResult> {
  /** Whether the role may read the journal table. Always false if no polled job needs it. */
  readonly mayReadJournal: boolean;
  /** Whether a processed key has no result, and this role may read if its job was deleted. */
  readonly needsDeletions: boolean;
  /** Whether the poll only checked the grant for reading tenants, and the role has it. */
  readonly mayReadOwner: boolean;
  /** The polled jobs that may be waiting for child jobs. Their progress counts those children. */
  readonly parents: readonly (JobSnapshot & { readonly id: number })[];
}

function parsePollResult(rows: readonly Row[]): PollResultWithGrants {
  const jobs = rows.flatMap(({ job }) => readJson<PolledJobJson>(job) ?? []);
  const { writers = null, may_read_journal: mayRead } =
    rows.find(({ job, page }) => job === null && !page) ?? {};
  return {
    found: new Map(jobs.map((job) => [job.id, toJobSnapshot(job)])),
    writers: JSON.parse(String(writers)),
    pages: parseOutputPages(rows),
    mayReadJournal: mayRead === true,
    needsDeletions: jobs.some((job) => job.needs_deletions),
    mayReadOwner: jobs.some(({ owner }) => owner && "deniedRole" in owner && !owner.deniedRole),
    parents: jobs
      .filter((job) => job.may_wait_for_children)
      .map((job) => ({ ...(toJobSnapshot(job) as JobSnapshot), id: job.id })),
  };
}

function toJobSnapshot(job: PolledJobJson): JobSnapshot | "missing" {
  const { status, name, key, created_us: createdUs, error, thrown, owner } = job;
  if (status === null) return "missing";
  const result = job.has_result ? job.result : undefined;
  const progress = readProgress(job.progress);
  return { status, name, key, createdUs, progress, result, error, thrown, ...(owner && { owner }) };
}
