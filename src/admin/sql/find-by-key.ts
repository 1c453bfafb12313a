import type { Executor } from "../../db/executor.js";
import { readIntegers, type Template, template, textList } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { type StoredJob } from "../../row/read.js";
import { hasEnded, hasOutcome, isBlocked, isHolder, isReady } from "../../row/states.js";
import type { JobState } from "../../row/types.js";
import { ownTransaction } from "./change-jobs.js";
import { readStoredJob, storedJobColumns, withChildrenCounted } from "./stored-job.js";

/** A state of jobs, or "holding" for the failed ones that hold their ordering key. */
export type KeyState = JobState | "holding";

/** Selects jobs by a key. */
export interface KeyRequest {
  readonly kind: "idempotency" | "ordering";
  readonly key: string;
  /** What the key belongs to: the job names of an idempotency key, or the queue of an ordering key. */
  readonly within: readonly string[];
  readonly states: readonly KeyState[];
}

/** Finds jobs by a key, as of one moment, the oldest first. Locks nothing. */
export interface KeyFinder {
  /** With `isInTransaction` it also gives the transaction's number, for a change that follows. */
  ids(
    executor: Executor,
    request: KeyRequest,
    isInTransaction: boolean,
  ): Promise<{ readonly ids: readonly number[]; readonly transaction: string | null }>;
  jobs(
    executor: Executor,
    request: KeyRequest,
    page: { readonly afterId: number; readonly limit: number },
  ): Promise<readonly StoredJob[]>;
}

const STATES = "any($states::text::text[])";
const WITHIN = "any($within::text::text[])";

const ofOrderingKey = (condition: string): string => `
  select id from {jobs}
  where ${condition} and queue = ${WITHIN} and ordering_key = $key::text and status = ${STATES}`;

const HOLDERS = `
  select id from {jobs}
  where ${isHolder()} and queue = ${WITHIN} and ordering_key = $key::text and 'holding' = ${STATES}`;

const FOUND: Readonly<Record<KeyRequest["kind"], string>> = {
  idempotency: `
    select id from {jobs} where name = ${WITHIN} and idempotency_key = $key::text and status = ${STATES}`,
  // One part for each index. None has the keys of jobs that have ended, so all of their state are read.
  ordering: [
    isReady(),
    isBlocked(),
    `${hasEnded()} and ${hasOutcome("failed")} and 'failed' = ${STATES}`,
    `${hasEnded()} and ${hasOutcome("cancelled")} and 'cancelled' = ${STATES}`,
    `${hasEnded()} and ${hasOutcome("done")} and 'done' = ${STATES}`,
  ]
    .map(ofOrderingKey)
    .concat(HOLDERS)
    .join(" union all "),
};

const idsText = (found: string): string => `
  select string_agg(id::text, ',' order by id) as ids, ${ownTransaction} from (${found}) as found`;

const jobsText = (found: string): string => `
  -- Materialized, or the order by id might lead through the whole table.
  with found as materialized (${found})
  select to_json(row)::text as job
  from (
    select ${storedJobColumns} from {jobs}
    where id = any(array(select id from found where id > $afterId::bigint order by id limit $limit::int))
  ) as row
  order by row.id`;

/** Prepares the statements for a set of tables. */
export function findByKey(tables: TableNames): KeyFinder {
  const prepare = (what: string, textOf: typeof idsText): Record<KeyRequest["kind"], Template> => ({
    idempotency: template(`find_${what}_by_idempotency_key`, textOf(FOUND.idempotency), tables),
    ordering: template(`find_${what}_by_ordering_key`, textOf(FOUND.ordering), tables),
  });
  const ids = prepare("ids", idsText);
  const jobs = prepare("jobs", jobsText);
  return {
    async ids(executor, request, isInTransaction) {
      const values = { ...valuesOf(request), in_transaction: isInTransaction };
      const [row] = await executor.run(ids[request.kind].bind(values));
      return {
        ids: readIntegers(row?.["ids"]),
        transaction: row?.["transaction"] as string | null,
      };
    },
    async jobs(executor, request, page) {
      const rows = await executor.run(jobs[request.kind].bind({ ...valuesOf(request), ...page }));
      return (await withChildrenCounted(executor, tables, rows)).map(readStoredJob);
    },
  };
}

const valuesOf = ({ key, within, states }: KeyRequest): Readonly<Record<string, string>> => ({
  key,
  within: textList(within),
  states: textList(states),
});
