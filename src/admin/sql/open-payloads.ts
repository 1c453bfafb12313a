/** Reads the payloads that `checkJobs` checks. */
import type { Executor } from "../../db/executor.js";
import { statement, statementByShape } from "../../db/statement.js";
import type { TableNames } from "../../db/table-names.js";
import {
  blocked,
  type Cursor,
  cursorValues,
  free,
  micros,
  ofQueue,
  type PageShape,
} from "./list-jobs.js";

/** A job that has not ended, with its cursor in the index that was read. */
interface OpenPayload extends Cursor {
  readonly name: string;
  readonly payload: unknown;
  readonly context: unknown;
}

/** Which jobs to read, and how many with one statement. */
interface PayloadsRequest {
  /** Null for all queues. */
  readonly queue: string | null;
  readonly limit: number;
}

const LAST_JOB_ID = statement("last_job_id", "select coalesce(max(id), 0)::text as id from {jobs}");

const READ_PAYLOADS = statementByShape<PageShape>(
  ({ name, isFirst }) => `read_${isFirst ? "" : "further_"}${name}_payloads`,
  ({ where, orderBy, behind, at, isFirst }) => `
  select json_build_object('id', id, 'name', name, 'queue', queue, 'priority', priority,
    'key', ordering_key, 'at', ${micros(at)}, 'payload', payload, 'context', context)::text as job
  from (
    select * from {jobs}
    -- With "is true" the primary key is not used, which leads through all jobs that have ended.
    where ${where} and (id <= $last_id::bigint) is true ${isFirst ? "" : `and ${behind}`}
    order by ${orderBy} limit $limit::int
  ) as page
  order by ${orderBy}`,
);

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
  const [last] = await executor.run(LAST_JOB_ID(tables));
  const values = { ...request, last_id: String(last?.["id"]) };
  // Blocked jobs first: one that is freed meanwhile is then found among the others.
  for (const ofAny of [blocked, { ...free, name: "free" }]) {
    const order = request.queue === null ? ofAny : ofQueue(ofAny);
    let after: Cursor | undefined;
    do {
      const shape = { ...order, isFirst: after === undefined };
      const ofPage = { ...values, ...(after && cursorValues(after)) };
      const rows = await executor.run(READ_PAYLOADS(tables, shape, ofPage));
      const page = rows.map((row): OpenPayload => JSON.parse(String(row["job"])));
      yield page;
      after = page[request.limit - 1];
    } while (after !== undefined);
  }
}
