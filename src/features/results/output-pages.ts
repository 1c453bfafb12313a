/**
 * Reads job output in pages. The output is a list of chunks, and each table row describes a change
 * to that list. A reader only has to remember its position: the last row that it received.
 */
import type { Row } from "../../db/executor.js";
import { readJson, type Values } from "../../db/statements/statement.js";
import { epochMicrosSql } from "../../row/fence.js";

/** The position of a reader that has received no output yet. */
const START_POSITION = "start";

/**
 * A position identifies the last output row that a reader received. Its format is
 * `leaseVersion.rowNumber.writtenUs.chunkCount[.cut]`. The write time prevents a match with a row
 * of another job, or with a row written after a database restore.
 */
const OUTPUT_CURSOR_PATTERN = /^(\d{1,9})\.(\d{1,9})\.(\d{1,16})\.(\d{1,9})(\.cut)?$/;

/**
 * Validates the output position from which a client wants to resume. A malformed one becomes the
 * start of the output, so that it cannot fail the query that all readers share.
 */
export const sanitizePosition = (input: string | null | undefined): string =>
  typeof input === "string" && OUTPUT_CURSOR_PATTERN.test(input) ? input : START_POSITION;

/** A consumer of one job's output. */
export interface OutputReader {
  readonly id: number;
  /** Where in the job's output to resume reading. Undefined if no output is requested. */
  readonly position?: string | undefined;
  /** True if more rows remained after the reader's last page. */
  readonly hasUnreadRows?: boolean;
}

/**
 * Identifies a page of output by job id and start position, so that its readers share one fetch.
 */
export const pageKey = ({ id, position }: OutputReader): string => `${id} ${position}`;

/** A page of a job's output: the combined changes of several consecutive output rows. */
export interface OutputPage {
  /** The position at which the next page starts. */
  readonly position: string;
  /** The change to the job's output, as {@link OutputDiff} JSON. Undefined if there is none. */
  readonly splice: string | undefined;
  readonly hasMore: boolean;
  /** The tenant that the output belongs to. Null for none, undefined if that was not recorded. */
  readonly tenant?: string | null | undefined;
}

/**
 * Returns the JSON of an output update that changes nothing: it keeps all chunks up to this
 * position and appends none.
 */
export function unchangedOutputJson(position: string): string {
  const [, , , , length = 0, cut] = OUTPUT_CURSOR_PATTERN.exec(position) ?? [];
  return JSON.stringify({ from: Number(length), chunks: [], ...(cut && { isCut: true }) });
}

/**
 * SQL for a job's creation time, which distinguishes jobs that had the same id. If the job was
 * deleted, the time is read from its remaining output rows.
 */
export const jobCreatedAtSql = (id: string): string => `coalesce(
  (select created_at from {jobs} where id = ${id} limit 1),
  (select max(job_created_at) from {output} where job_id = ${id})
)`;

const BELONGS_TO_JOB_SQL = "job_id = reader.id and job_created_at = job.created_at";

/**
 * SQL that returns `job_id` and `page` for each reader with new output. It never reads the log. For
 * each reader:
 *
 * 1. Find the row at the reader's position. If there is none, start from the beginning.
 * 2. Read the following rows, up to the reader's row and byte limits, but at least one.
 * 3. Add the `notes` of the job's first row, which name the tenant.
 */
export const OUTPUT_PAGES_SQL = `
  select reader.id as job_id, json_build_array(
    reader.key, last_read is null, page.has_more, coalesce(page.page_rows, '[]'),
    (select notes from {output} where ${BELONGS_TO_JOB_SQL} order by lease_version, number limit 1)
  )::text as page
  from json_to_recordset($readers::text::json)
    as reader (key text, id bigint, version int, number int, written_us bigint, max_rows int, max_bytes int)
  cross join lateral (select ${jobCreatedAtSql("reader.id")} as created_at offset 0) as job
  left join lateral (
    select lease_version, number from {output}
    where ${BELONGS_TO_JOB_SQL} and lease_version = reader.version and number = reader.number
      and ${epochMicrosSql("written_at")} = reader.written_us
    limit 1
  ) as last_read on true
  cross join lateral (
    select bool_or(not fits) is true as has_more, json_agg(
      json_build_array(lease_version, number, ${epochMicrosSql("written_at")}, chunks_from, chunks, is_cut)
      order by lease_version, number
    ) filter (where fits) as page_rows
    from (
      select lease_version, number, written_at, chunks_from, chunks, is_cut,
        row_number() over so_far = 1 or row_number() over so_far <= reader.max_rows
          and coalesce(sum(octet_length(chunks)) over so_far, 0) <= reader.max_bytes as fits
      from {output}
      where ${BELONGS_TO_JOB_SQL} and (lease_version, number) > (coalesce(last_read.lease_version, -1), coalesce(last_read.number, -1))
      window so_far as (order by lease_version, number rows unbounded preceding)
      order by lease_version, number limit reader.max_rows + 1
    ) as next_rows
  ) as page
  where page.page_rows is not null or (last_read is null and reader.version is not null)`;

/**
 * Maximum size of a page of job output, unless its first row alone is larger. Clients pass a page's
 * chunks as arguments to `splice()`, and too many would overflow the stack.
 */
const OUTPUT_PAGE_LIMITS = { rows: 1_000, bytes: 100_000 };
/**
 * Limits the output that one poll fetches, in full pages, so that no reader slows the shared query.
 * The limit applies separately to the readers that are behind and to those that are up to date.
 */
const MAX_PAGES_PER_POLL = 10;

/** Builds the parameters of {@link OUTPUT_PAGES_SQL}. */
export function buildPageParams(readers: readonly OutputReader[]): Values {
  const distinct = [...new Map(readers.map((reader) => [pageKey(reader), reader]))];
  const laggingCount = distinct.filter(([, { hasUnreadRows }]) => hasUnreadRows).length;
  const requests = distinct.map(([key, { id, position = START_POSITION, hasUnreadRows }]) => {
    const [, version, number, writtenUs] = OUTPUT_CURSOR_PATTERN.exec(position) ?? [];
    const readerCount = hasUnreadRows ? laggingCount : distinct.length - laggingCount;
    const share = Math.min(1, MAX_PAGES_PER_POLL / readerCount);
    const rows = Math.ceil(OUTPUT_PAGE_LIMITS.rows * share);
    const bytes = Math.ceil(OUTPUT_PAGE_LIMITS.bytes * share);
    return { key, id, version, number, written_us: writtenUs, max_rows: rows, max_bytes: bytes };
  });
  return { readers: JSON.stringify(requests) };
}

type OutputRowJson = [
  version: number,
  number: number,
  writtenUs: number,
  from: number | null,
  chunks: string | null,
  isCut: boolean,
];
type OutputPageJson = [
  key: string,
  isFromStart: boolean,
  hasMore: boolean,
  rows: OutputRowJson[],
  header: string | null,
];

/** Extracts the output pages from a query result, keyed by {@link pageKey}. */
export function parseOutputPages(rows: readonly Row[]): ReadonlyMap<string, OutputPage> {
  const pages = new Map<string, OutputPage>();
  for (const { page } of rows) {
    const json = readJson<OutputPageJson>(page);
    if (json !== null) pages.set(json[0], toOutputPage(json));
  }
  return pages;
}

function toOutputPage([key, isFromStart, hasMore, rows, header]: OutputPageJson): OutputPage {
  const splice = mergeOutputRows(rows, isFromStart);
  const last = rows.at(-1)?.slice(0, 3);
  // Rows with only log lines do not change the chunk count.
  const count =
    splice === undefined
      ? key.split(".").slice(3)
      : [splice.from + splice.chunks.length, ...(splice.isCut ? ["cut"] : [])];
  const position = last === undefined ? START_POSITION : [...last, ...count].join(".");
  const tenant = readJson<Pick<OutputPage, "tenant">>(header)?.tenant;
  return { position, splice: splice && JSON.stringify(splice), hasMore, tenant };
}

interface OutputDiff {
  readonly from: number;
  readonly chunks: unknown[];
  isCut?: true | undefined;
}

function mergeOutputRows(rows: OutputRowJson[], isFromStart: boolean): OutputDiff | undefined {
  let splice: OutputDiff | undefined = isFromStart ? { from: 0, chunks: [] } : undefined;
  for (const [, , , from, chunks, isCut] of rows) {
    if (from === null) continue;
    if (splice === undefined || from < splice.from) splice = { from, chunks: [] };
    splice.chunks.splice(from - splice.from);
    for (const chunk of JSON.parse(chunks ?? "[]")) splice.chunks.push(chunk);
    splice.isCut = isCut || undefined;
  }
  return splice;
}
