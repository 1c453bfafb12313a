/** `admin.readOutput`: reads a job's stored output and log. */

import { assertKnownOptions, checkInteger, MAX_INT32 } from "../../base/options.js";
import type { PgExecutor } from "../../db/executor.js";
import { statement } from "../../db/statements/statement.js";
import { withoutJit } from "../../db/transactions/transaction-settings.js";
import type { LogLine } from "../../define/output.js";
import { type AdminQueueConfig, toExecutor } from "../../feature-admin/arguments.js";
import { type ById, scopeIdToTenant, scopePrunedId } from "../../feature-admin/job-tenants.js";
import { jobCreatedAtSql } from "../results/output-pages.js";
import { hasOutputPrivileges } from "./sql.js";

/** A stored line of a job's log. */
export interface StoredLogLine extends Omit<LogLine, "at" | "step"> {
  /** When the line was logged, by the worker's clock. */
  readonly at: Date;
  /** The step that logged the line, or null if it was logged outside steps. */
  readonly step: string | null;
}

/** The output and the log of a job. */
export interface StoredOutput {
  /** The output chunks from the beginning, excluding any that a retry discarded. */
  readonly chunks: readonly unknown[];
  /** Number of later chunks omitted because of `maxBytes`. */
  readonly moreChunks: number;
  /** True if the output was truncated because the handler exceeded the output limit. */
  readonly isCut: boolean;
  /** The most recent log lines, oldest first, including those of failed attempts. */
  readonly log: readonly StoredLogLine[];
  /** Number of earlier log lines omitted because of `maxBytes`. */
  readonly earlierLines: number;
}

/** The `QueueAdmin` method for reading a job's output and log. */
export interface OutputAdmin<Ref = never> {
  /**
   * Reads what a job has written to `output` and `log` so far. Both are empty if the `queueOutput`
   * table does not exist, or the database role may not read it.
   *
   * @throws {QueueError} `INVALID_OPTION` if `id` is invalid, or an option is unknown or out of
   * range.
   * @example
   * const { chunks, log } = await admin.readOutput(db, jobId);
   */
  readOutput(
    db: PgExecutor,
    id: number | Ref,
    options?: {
      /**
       * Size limit in bytes of JSON, applied separately to the output and the log: 0 to
       * 2,147,483,647. The output is cut at its end, and the log at its start. @default no limit
       */
      readonly maxBytes?: number | undefined;
    },
  ): Promise<StoredOutput>;
}

const READ_OUTPUT_SQL = `
  with job_rows as materialized (
    select lease_version, number, chunks_from, chunk_count, is_cut, chunks, log,
      -- A later row replaces the chunks from its own index on.
      least(chunk_count, min(chunks_from) over later - chunks_from) as kept
    from {output} where job_id = $id::bigint and job_created_at = ${jobCreatedAtSql("$id::bigint")}
    window later as (order by lease_version desc, number desc rows between unbounded preceding and 1 preceding)
  ),
  live_rows as (
    select chunks_from, chunks, kept,
      -- Ignore partly replaced rows, since the size of their remaining chunks is unknown.
      sum(octet_length(chunks) - 1) filter (where kept = chunk_count) over earlier as bytes_before
    from job_rows where chunks_from is not null and kept > 0
    window earlier as (order by chunks_from rows between unbounded preceding and 1 preceding)
  )
  select json_build_object(
    'count', (select coalesce(sum(kept), 0) from live_rows),
    'isCut', (select is_cut from job_rows where chunks_from is not null order by lease_version desc, number desc limit 1) is true,
    'rows', array(
      select json_build_array(chunks, kept) from live_rows where coalesce(bytes_before, 0) < $bytes::int order by chunks_from
    ),
    'logs', array(select log from job_rows where log is not null order by lease_version, number)
  )::text as output`;

const READ_OUTPUT = statement("read_output", withoutJit(READ_OUTPUT_SQL, "output"));

/** The result of `READ_OUTPUT`. Chunks and log lines are JSON strings. */
interface OutputJson {
  readonly count: number;
  readonly isCut: boolean;
  readonly rows: readonly (readonly [chunks: string, kept: number])[];
  readonly logs: readonly string[];
}

export const outputAdmin = (queue: AdminQueueConfig): OutputAdmin<ById> => ({
  async readOutput(db, job, options = {}) {
    const scopedId = await scopeIdToTenant("readOutput", db, queue, job);
    assertKnownOptions("readOutput()", options, ["maxBytes"]);
    const { maxBytes = MAX_INT32 } = options;
    checkInteger("readOutput(): maxBytes", maxBytes, 0, MAX_INT32);
    const executor = toExecutor("readOutput", db);
    // Check first, because a permission error would abort the caller's transaction.
    if (!(await hasOutputPrivileges(executor, queue.tables, "select")))
      return { chunks: [], moreChunks: 0, isCut: false, log: [], earlierLines: 0 };
    const id = await scopePrunedId({ executor, hasOutput: true }, queue, job, scopedId);
    const [row] = await executor.run(READ_OUTPUT(queue.tables, { id, bytes: maxBytes }));
    return toStoredOutput(JSON.parse(String(row?.["output"])), maxBytes);
  },
});

function toStoredOutput({ count, isCut, rows, logs }: OutputJson, maxBytes: number): StoredOutput {
  const loadedChunks = rows.flatMap(([text, kept]): unknown[] => JSON.parse(text).slice(0, kept));
  const chunks = takeWithinBytes(maxBytes, loadedChunks);
  const lines = logs.flatMap((text): LogLine[] => JSON.parse(text));
  const log = takeWithinBytes(maxBytes, lines.toReversed())
    .toReversed()
    .map((line) => ({ ...line, at: new Date(line.at), step: line.step ?? null }));
  const earlierLines = lines.length - log.length;
  return { chunks, moreChunks: count - chunks.length, isCut, log, earlierLines };
}

/** Returns the longest prefix of `values` whose JSON, including commas, fits in `maxBytes`. */
function takeWithinBytes<T>(maxBytes: number, values: readonly T[]): readonly T[] {
  let remainingBytes = maxBytes;
  const end = values.findIndex((value) => {
    remainingBytes -= Buffer.byteLength(JSON.stringify(value)) + 1;
    return remainingBytes < 0;
  });
  return end === -1 ? values : values.slice(0, end);
}
