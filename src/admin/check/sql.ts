/** Reads the payloads of unfinished jobs for `checkJobs` to validate. */
import type { Executor } from "../../db/executor.js";
import { statement, statementByShape } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { LARGE_PAYLOAD_COLUMN, payloadCutoffSql } from "../../row/payload-budget.js";
import {
  BLOCKED_JOBS_SCAN,
  epochMicrosTextSql,
  type PageCursor,
  type PageQueryVariant,
  restrictToQueue,
  toCursorParams,
  UNBLOCKED_JOBS_SCAN,
} from "../jobs/list-jobs-sql.js";

/** An unfinished job's payload and context, with its pagination cursor. */
interface UnfinishedJobPayload extends PageCursor {
  readonly name: string;
  readonly payload: unknown;
  readonly context: unknown;
}

interface PayloadsRequest {
  /** The queue whose jobs to read, or null for all queues. */
  readonly queue: string | null;
  readonly limit: number;
}

const GET_MAX_JOB_ID = statement(
  "get_max_job_id",
  "select coalesce(max(id), 0)::text as id from {jobs}",
);

const READ_PAYLOADS = statementByShape<PageQueryVariant>(
  ({ name, isFirst }) => `read_${isFirst ? "" : "further_"}${name}_payloads`,
  ({ where, orderBy, afterCursorSql, at, isFirst }) => `
  with candidates as materialized (
    select *, ${LARGE_PAYLOAD_COLUMN} from {jobs}
    -- "is true" prevents a primary key scan, which would also visit all finished jobs.
    where ${where} and (id <= $last_id::bigint) is true ${isFirst ? "" : `and ${afterCursorSql}`}
    order by ${orderBy} limit $limit::int
  )
  select json_build_object('id', id, 'name', name, 'queue', queue, 'priority', priority,
    'key', ordering_key, 'at', ${epochMicrosTextSql(at)}, 'payload', payload, 'context', context)::text as job
  from (select * from candidates limit (${payloadCutoffSql("candidates")})) as page
  order by ${orderBy}`,
  "read_payloads",
);

/**
 * Yields the payloads of all queued and running jobs in pages. Takes no locks and needs no
 * transaction.
 *
 * Jobs enqueued after the scan starts are excluded, so it terminates at any enqueue rate. A job
 * whose due time changes during the scan may be read twice or missed.
 */
export async function* readUnfinishedPayloads(
  executor: Executor,
  tables: TableNames,
  request: PayloadsRequest,
): AsyncGenerator<readonly UnfinishedJobPayload[]> {
  const [last] = await executor.run(GET_MAX_JOB_ID(tables));
  const values = { ...request, last_id: String(last?.["id"]) };
  // Read the jobs that an ordering key blocks before all other jobs. In the opposite order, a job
  // that is unblocked between the two reads would be missed.
  for (const allQueuesScan of [BLOCKED_JOBS_SCAN, { ...UNBLOCKED_JOBS_SCAN, name: "free" }]) {
    const scan = request.queue === null ? allQueuesScan : restrictToQueue(allQueuesScan);
    let after: PageCursor | undefined;
    do {
      const shape = { ...scan, isFirst: after === undefined };
      const pageParams = { ...values, ...(after && toCursorParams(after)) };
      const rows = await executor.run(READ_PAYLOADS(tables, shape, pageParams));
      const page = rows.map((row): UnfinishedJobPayload => JSON.parse(String(row["job"])));
      yield page;
      // A short page need not be the last, since large payloads end a page early.
      after = page.at(-1);
    } while (after !== undefined);
  }
}
