/** Finds jobs by an id, a key or a tag, without knowing their name, queue, state or tenant. */

import { addChildProgress, readStoredJob } from "../../admin/jobs/stored-job-sql.js";
import {
  type ByTags,
  findTaggedJobs,
  hasRetryError,
  parseTagSelector,
  type TaggedJob,
} from "../../admin/jobs/tag-lookup.js";
import { checkString } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, pgTextArray, readJson } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { allJobNames } from "../../define/earlier-names.js";
import {
  addTenantPrefix,
  checkTenant,
  splitTenantPrefix,
  TENANT_PREFIX,
} from "../../define/tenant.js";
import { isQueueError } from "../../errors.js";
import {
  type AnyJobDefinitions,
  type KeyLookupRequest,
  toExecutor,
} from "../../feature-admin/arguments.js";
import { canReadTable } from "../../row/installed.js";
import type { JobOutcome } from "../../row/types.js";
import type { AdminScope } from "../scope.js";
import { unquote, unwrap } from "./copied-text.js";
import { checkFilters, type JobFilters, toJobSelection, type ValidFilters } from "./filters.js";
import { listTerms, type Search } from "./grammar.js";
import { type KeyForms, listKeyForms } from "./key-forms.js";
import {
  COUNT_KEYS_IN_USE,
  FILTER_JOBS,
  FIND_LATEST_RUNS,
  FIND_PROCESSED_KEY,
  FIND_RECORDS_BY_ID,
  GET_FOUND_JOBS,
  idempotencyIndex,
  type KeyIndex,
  MAX_RESULTS,
  ORDERING_INDEXES,
  SEARCH_KEYS,
} from "./sql.js";

export const MAX_SEARCH_BYTES = 2_000;

/** What a processed key or a journal entry records of a job whose row is gone. */
export interface PrunedJob {
  readonly id: number;
  readonly name: string;
  readonly key: string | null;
  readonly outcome: JobOutcome;
  /** True if `deleteJob` removed the job, false if retention did. */
  readonly isDeleted: boolean;
  readonly finishedMs: number;
  /** Whether the key still deduplicates enqueues. */
  readonly isKeyInUse: boolean;
}

export interface SearchQuery extends Search {
  /** The job to which the text links. */
  readonly linkedId: string | undefined;
}

export interface SearchResult {
  /** The job with the id, then the jobs with the key, then those with the tag, newest first. */
  readonly jobs: readonly TaggedJob[];
  readonly pruned: readonly PrunedJob[];
  /** Whether more jobs have the key or the tag. */
  readonly hasMore: boolean;
  /** The tag that matched, as name=value. A text that is not a tag is tried as a tenant. */
  readonly tag: string | undefined;
  /** Whether keys have tenant prefixes. Unless a tenant is given, some may have been missed. */
  readonly hasTenants: boolean;
  /** False if the role may not read processed keys, so that pruned jobs were not searched. */
  readonly hasSearchedPruned: boolean;
}

/** A row of any table that has the key. Only processed keys and journal entries have details. */
type KeyUse = Omit<PrunedJob, "id"> & { readonly used_by: number };

interface SearchContext {
  readonly executor: Executor;
  readonly tables: TableNames;
}

/** What pages print before a key. */
const KEY_LABEL = /^(?:idempotency |ordering )?key(?::\s*|\s+)/i;

/**
 * Looks up a text as an id, a key, a tag, a tenant and a schedule, both as it is and without the
 * quotes or the label with which it was copied. Uses only indexes, and reads no payload unless a
 * filter does.
 *
 * @throws {QueueError} `INVALID_OPTION` if a filter is invalid, or the text cannot be stored.
 */
export async function searchJobs(
  { db, tables }: AdminScope,
  definitions: AnyJobDefinitions,
  { text, filters, linkedId }: SearchQuery,
): Promise<SearchResult> {
  const bare = unquote(unwrap(text).replace(KEY_LABEL, "")) || text;
  for (const each of [text, bare]) checkString("The search text", each, MAX_SEARCH_BYTES);
  const valid = checkFilters(filters, definitions);
  const context = { executor: toExecutor("search", db), tables };
  const recordTables = await listReadableTables(context);
  const forms = listKeyForms([text, text.trim(), bare, bare.normalize()], definitions);
  const tenant = /^tenant=(.+)/s.exec(filters.tag ?? "")?.[1];
  const byKey = await findKey(context, recordTables, forms, checkTenant("The tenant", tenant));
  const { id, hasId } = parseId(linkedId ?? bare);
  const byId = await findRecordsById(context, recordTables, id);
  const records = [
    ...byId.filter(({ used_by, name }) => hasId({ id: used_by, name })),
    ...byKey.records,
  ];
  const keyedIds = [...byKey.ids, ...(await findLatestRuns(context, forms, definitions))];
  const rows = await getJobs(context, [
    ...id,
    ...keyedIds,
    ...records.map(({ used_by }) => used_by),
  ]);
  // Ids are reused after a sequence reset, so a record belongs to a row only if the keys agree.
  const isRecordOf = (record: KeyUse, job: TaggedJob): boolean =>
    record.used_by === job.id && record.key === job.idempotencyKey;
  const keyed = rows.filter(
    (job) => keyedIds.includes(job.id) || records.some((r) => isRecordOf(r, job)),
  );
  const pruned = toPrunedJobs(
    records.filter((r) => !rows.some((job) => isRecordOf(r, job))),
  ).filter((job) => passesFilters(job, filters, definitions));
  const tag = bare.includes("=") ? bare : `tenant=${bare}`;
  const tagged = await findByTag(context, definitions, filters, tag);
  const all = [...(await filterJobs(context, [...rows.filter(hasId), ...keyed], valid)), ...tagged];
  const jobs = all.filter((job, index) => all.findIndex((each) => each.id === job.id) === index);
  return {
    jobs: jobs.slice(0, MAX_RESULTS),
    pruned: pruned.slice(0, MAX_RESULTS),
    hasMore: Math.max(jobs.length, pruned.length) > MAX_RESULTS,
    tag: tagged.length > 0 ? tag : undefined,
    hasTenants: byKey.hasTenants,
    hasSearchedPruned: recordTables.includes("processedKeys"),
  };
}

async function filterJobs(
  { executor, tables }: SearchContext,
  jobs: readonly TaggedJob[],
  filters: ValidFilters,
): Promise<readonly TaggedJob[]> {
  if (jobs.length === 0 || Object.values(filters).every((value) => value === null)) return jobs;
  const values = { ...filters, ids: pgIntArray(jobs.map(({ id }) => id)) };
  const rows = await executor.run(FILTER_JOBS(tables, hasRetryError(filters), values));
  return jobs.filter(({ id }) => rows.some(({ found }) => Number(found) === id));
}

/** Only its name, its outcome and its key's tenant are known, so any other filter excludes it. */
function passesFilters(job: PrunedJob, filters: JobFilters, jobs: AnyJobDefinitions): boolean {
  const known = { status: job.outcome, tag: `tenant=${splitTenantPrefix(job.key ?? "")[1] ?? ""}` };
  return listTerms(filters).every(([field, value]) =>
    field === "name"
      ? allJobNames(jobs, value).includes(job.name)
      : value === (known as JobFilters)[field],
  );
}

/** Describes the job that left a processed key behind. Undefined if the role finds no such key. */
export async function describeProcessedKey(
  executor: Executor,
  tables: TableNames,
  { key, scope }: KeyLookupRequest,
): Promise<string | undefined> {
  if (!(await canReadTable(executor, tables, "processedKeys"))) return undefined;
  const [row] = await executor.run(FIND_PROCESSED_KEY(tables, { key, scope: pgTextArray(scope) }));
  const use = readJson<KeyUse>(row?.["found"]);
  return use === null ? undefined : describePrunedJob({ ...use, id: use.used_by });
}

/** Returns what the processed keys record of an id that has no row, if the role may read them. */
export async function findPrunedJobs(
  executor: Executor,
  tables: TableNames,
  id: number,
): Promise<readonly PrunedJob[]> {
  if (!(await canReadTable(executor, tables, "processedKeys"))) return [];
  return toPrunedJobs(await findRecordsById({ executor, tables }, ["processedKeys"], [id]));
}

/** Finds each job, or else what a processed key or the journal records of it. */
export async function findJobsOrRecords(
  context: SearchContext,
  ids: readonly number[],
): Promise<ReadonlyMap<number, TaggedJob | PrunedJob>> {
  const jobs = await getJobs(context, ids);
  const gone = ids.filter((id) => !jobs.some((job) => job.id === id));
  const recordTables = gone.length === 0 ? [] : await listReadableTables(context);
  const pruned = toPrunedJobs(await findRecordsById(context, recordTables, gone));
  return new Map([...jobs, ...pruned.toReversed()].map((job) => [job.id, job]));
}

async function listReadableTables({ executor, tables }: SearchContext): Promise<RecordTable[]> {
  const readable: RecordTable[] = [];
  for (const table of RECORD_TABLES)
    if (await canReadTable(executor, tables, table)) readable.push(table);
  return readable;
}

/** Counts the idempotency keys that these deleted jobs still hold. */
export async function countKeysInUse(
  executor: Executor,
  tables: TableNames,
  ids: readonly number[],
): Promise<number> {
  const [row] = await executor.run(COUNT_KEYS_IN_USE(tables, { ids: pgIntArray(ids) }));
  return Number(row?.["keys"]);
}

export const describePrunedJob = (job: PrunedJob): string =>
  `Job ${job.id}: ${job.outcome}. ${describeRemoval(job)}`;

export const describeRemoval = (job: Pick<PrunedJob, "isDeleted" | "isKeyInUse">): string =>
  `${job.isDeleted ? "Deleted" : "Pruned"}.${job.isKeyInUse ? " Its key is still in use." : ""}`;

/** The tables that outlive a job. Their grants are optional. */
const RECORD_TABLES = ["processedKeys", "journal"] as const;
type RecordTable = (typeof RECORD_TABLES)[number];

/** A regular expression for PostgreSQL. It is a parameter, because it contains backslashes. */
const ANY_TENANT = String.raw`^${TENANT_PREFIX}(?:[^"\\]|\\.)*":`;

interface KeyMatches {
  readonly ids: number[];
  readonly records: KeyUse[];
  hasTenants: boolean;
}

async function findKey(
  { executor, tables }: SearchContext,
  recordTables: readonly RecordTable[],
  forms: KeyForms,
  tenant: string | null,
): Promise<KeyMatches> {
  const prefix = tenant === null ? null : addTenantPrefix(tenant, "");
  const matches: KeyMatches = { ids: [], records: [], hasTenants: false };
  const indexes: readonly KeyIndex[] = [
    ...(["jobs", ...recordTables] as const).map(idempotencyIndex),
    ...ORDERING_INDEXES,
  ];
  for (const index of indexes) {
    const keys = index.key === "ordering_key" ? [...forms.keys, ...forms.debounceKeys] : forms.keys;
    const prefixed = prefix === null ? [] : keys.map((key) => prefix + key);
    const values = {
      keys: pgTextArray(keys),
      stored_keys: pgTextArray([...keys, ...prefixed]),
      prefix,
      tenant_pattern: ANY_TENANT,
    };
    const [row] = await executor.run(SEARCH_KEYS(tables, index, values));
    const found: { hasTenants: boolean; rows: KeyUse[] } = JSON.parse(String(row?.["found"]));
    if (index.table === "jobs") matches.ids.push(...found.rows.map(({ used_by }) => used_by));
    else matches.records.push(...found.rows);
    matches.hasTenants ||= found.hasTenants;
  }
  return matches;
}

async function findLatestRuns(
  { executor, tables }: SearchContext,
  { keys }: KeyForms,
  definitions: AnyJobDefinitions,
): Promise<readonly number[]> {
  const values = { keys: pgTextArray(keys), names: pgTextArray(Object.keys(definitions)) };
  const ids: number[] = [];
  for (const table of ["schedules", "userSchedules"] as const)
    if (await canReadTable(executor, tables, table))
      for (const { id } of await executor.run(FIND_LATEST_RUNS(tables, table, values)))
        ids.push(Number(id));
  return ids;
}

/**
 * Reads an id as pages and commands print it: `7`, `#7`, `Job 7` or `report #7`. Among other words
 * it may be an order's number, so then it counts only if they include that job's name. A list of ids
 * has spaces between them.
 */
function parseId(text: string): {
  readonly id: readonly number[];
  readonly hasId: (job: Pick<TaggedJob, "id" | "name">) => boolean;
} {
  if (/^#?\d{1,15}(?:,?\s+#?\d{1,15})+(?:,\s*…)?$/.test(text)) {
    const ids = Array.from(text.match(/\d+/g) ?? [], Number);
    return { id: ids, hasId: (job) => ids.includes(job.id) };
  }
  const [match, digits] = /(?:^|\b(?:job|id)[:\s]+#?|(?<![=:"])#)(\d+)\b/i.exec(text) ?? [];
  const id = Number(digits);
  return {
    id: Number.isSafeInteger(id) && id > 0 ? [id] : [],
    hasId: (job) => job.id === id && (match === text || text.includes(job.name)),
  };
}

async function findRecordsById(
  { executor, tables }: SearchContext,
  recordTables: readonly RecordTable[],
  ids: readonly number[],
): Promise<readonly KeyUse[]> {
  if (ids.length === 0) return [];
  const records: KeyUse[] = [];
  const values = { ids: pgIntArray(ids) };
  for (const table of recordTables)
    for (const { found } of await executor.run(FIND_RECORDS_BY_ID(tables, table, values)))
      records.push(JSON.parse(String(found)));
  return records;
}

export async function getJobs(
  { executor, tables }: SearchContext,
  ids: readonly number[],
): Promise<readonly TaggedJob[]> {
  if (ids.length === 0) return [];
  const rows = await executor.run(GET_FOUND_JOBS(tables, { ids: pgIntArray(ids) }));
  return (await addChildProgress(executor, tables, rows)).map(readStoredJob);
}

/** Keeps one record per job. Its processed key comes first, and says more than its journal entry. */
const toPrunedJobs = (records: readonly KeyUse[]): readonly PrunedJob[] =>
  records
    .filter(
      ({ used_by, key }, index) =>
        records.findIndex((each) => each.used_by === used_by && each.key === key) === index,
    )
    .map(({ used_by, ...record }) => ({ ...record, id: used_by }))
    .toSorted((a, b) => b.finishedMs - a.finishedMs);

/** The index serves one tag. Beside another, or a limit key, only the scan for mentions finds it. */
async function findByTag(
  { executor, tables }: SearchContext,
  jobs: AnyJobDefinitions,
  filters: JobFilters,
  tag: string,
): Promise<readonly TaggedJob[]> {
  if ((filters.tag ?? filters.limitKey) !== undefined) return [];
  try {
    const selector = toJobSelection({ ...filters, tag }) as ByTags;
    const request = parseTagSelector("search", selector, { jobs });
    return await findTaggedJobs(executor, tables, request, { limit: MAX_RESULTS + 1, afterId: 0 });
  } catch (error) {
    // A text that is not a valid tag may still be a key.
    if (isQueueError(error, "INVALID_OPTION")) return [];
    throw error;
  }
}
