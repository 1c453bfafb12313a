/** The statement behind `enqueueInBatch`, which the app sends through its driver's `batch()`. */

import { WAIT_FOR_STANDBY_SQL } from "../db/connections/standby.js";
import type { Statement } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import { CANNOT_WAIT_MESSAGE } from "../features/keep-key/sql.js";
import type { NewJob, UsedOptions } from "../row/insert.js";
import { enqueueBatchCtes, enqueueBatchStatement, NOTIFY_WRITTEN_JOBS_SQL } from "./insert-many.js";
import {
  canUseSingleInsert,
  idempotentInsertCtes,
  insertKeylessSql,
  knownInputDiffersSql,
  singleInsertStatement,
} from "./insert-one.js";

/**
 * Raises an error, which rolls back the whole batch. Plain SQL has no `raise`, so this casts the
 * message to an integer. Referencing a column stops the planner from constant-folding the cast.
 * Unlike the reasons of `db/statements/sql-assert.ts`, this text reaches the app, which may match on it.
 */
const raiseErrorSql = (text: string, column: string): string =>
  `('drizzle-queue: ${text}' || left(${column}::text, 0))::integer::text`;

const RETRY_MESSAGE =
  "KEY_CONTENDED, another transaction has just taken the key: send the batch again";
const raiseContendedSql = (column: string): string => raiseErrorSql(RETRY_MESSAGE, column);

const raiseConflictSql = (column: string): string =>
  raiseErrorSql("IDEMPOTENCY_CONFLICT, the idempotency key was used with different input", column);

/** Raises `KEY_CONTENDED` if a concurrent transaction has just taken one of the job's keys. */
const insertedIdSql = (column: string): string =>
  `coalesce((select split_part(id, ' ', 1) from inserted), ${raiseContendedSql(column)})`;

/**
 * Inserts one job with the multi-row statement, which `debounce` and `keepKey` require. The WHERE
 * clause is always true, and is there for its side effects.
 */
const multiRowInsertSql = (shape: UsedOptions): string => `
with ${enqueueBatchCtes(shape)}
select case
    when is_conflict then ${raiseErrorSql(`IDEMPOTENCY_CONFLICT, ${CANNOT_WAIT_MESSAGE}`, "place")}
    else coalesce(known_id::text, (select id::text from written), ${raiseContendedSql("place")})
  end as id, known_id is null as created
from item where ${NOTIFY_WRITTEN_JOBS_SQL} >= 0 and case when known_status is null then true else ${WAIT_FOR_STANDBY_SQL} end`;

const MULTI_ROW_INSERT = enqueueBatchStatement(multiRowInsertSql, "job_of_driver_batch");

const INSERT_SINGLE_JOB = singleInsertStatement(
  (shape, wakeMode) =>
    shape.includes("keyed")
      ? `with ${idempotentInsertCtes(shape, wakeMode)}
        select case when first is null then ${insertedIdSql("hash")}
          when ${knownInputDiffersSql(shape)} then ${raiseConflictSql("hash")}
          when ${WAIT_FOR_STANDBY_SQL} then first[1] end as id, first is null as created from known`
      : `with inserted as (${insertKeylessSql(shape, wakeMode)})
        select ${insertedIdSql("clock")} as id, true as created from (select statement_timestamp() as clock) as now`,
  "job_of_driver_batch",
);

/**
 * Builds the statement that inserts one job within a driver's batch and notifies idle workers.
 *
 * The client cannot retry between the statements of a batch. So if the job cannot be inserted, the
 * statement raises an error and aborts the batch.
 *
 * The statement returns one row with `id` and `created`. `created` is false if the idempotency key
 * already exists or a debounced job was replaced.
 */
export const insertInDriverBatch = (tables: TableNames, job: NewJob): Statement =>
  canUseSingleInsert(job) ? INSERT_SINGLE_JOB(tables, job, "now") : MULTI_ROW_INSERT(tables, [job]);
