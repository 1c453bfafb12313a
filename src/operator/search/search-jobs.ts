/** Finds jobs by an id, a key or a tag, without knowing their name, queue, state or tenant. */

import { parseErrorHash } from "../../admin/jobs/job-pages.js";
import { addChildProgress, readStoredJob } from "../../admin/jobs/stored-job-sql.js";
import {
  findTaggedJobs,
  parseTagSelector,
  type TaggedJob,
  type TagLookupRequest,
} from "../../admin/jobs/tag-lookup.js";
import { checkString } from "../../base/options.js";
import type { Executor } from "../../db/executor.js";
import { pgIntArray, pgTextArray, readJson } from "../../db/statements/statement.js";
import type { TableNames } from "../../db/table-names.js";
import { addTenantPrefix, checkTenant, TENANT_PREFIX } from "../../define/tenant.js";
import { isQueueError } from "../../errors.js";
import {
  type AnyJobDefinitions,
  type KeyLookupRequest,
  toExecutor,
} from "../../feature-admin/arguments.js";
import { canReadTable } from "../../row/installed.js";
import type { JobOutcome } from "../../row/types.js";
import { parseTagPairs } from "../input/tag-pairs.js";
import type { AdminScope } from "../scope.js";
import { findNearWord, unwrap } from "./copied-text.js";
import { type KeyForms, listKeyForms } from "./key-forms.js";
import { escapePattern } from "./mention-matcher.js";
import {
  COUNT_KEYS_IN_USE,
  FIND_LATEST_RUNS,
  FIND_PROCESSED_KEY,
  FIND_RECORDS_BY_ID,
  GET_FOUND_JOBS,
  idempotencyIndex,
  type KeyIndex,
  LIST_LIKELY_TAGS,
  MAX_RESULTS,
  ORDERING_INDEXES,
  SCAN_FOR_KEY,
  SCAN_FOR_VALUE,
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

export interface SearchQuery {
  readonly text: string;
  /** The only tenant whose prefix is tried on the key. */
  readonly tenant: string | undefined;
  /** The job to which the text links. */
  readonly linkedId: string | undefined;
  /** The second or the minute that the text names, as ISO 8601 timestamps. */
  readonly period: readonly [since: string, until: string] | undefined;
}

export interface SearchResult {
  /** The job with the id, then the jobs with the key, then those with the tag, newest first. */
  readonly jobs: readonly TaggedJob[];
  readonly pruned: readonly PrunedJob[];
  /** False if nothing was found, or only jobs with the text as their error, time, name or worker. */
  readonly isExact: boolean;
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

/** What pages print before a value. */
const LABEL = /^(?:(?:idempotency |ordering |limit )?key(?::\s*|\s+)|(?:tenant|tags|worker)\s+)/i;

/**
 * Searches for a text as an id, as a key of any kind, a tag and a tenant, both as it is and without
 * the quotes or the label with which it was copied. Never reads payloads or results.
 *
 * @throws {QueueError} `INVALID_OPTION` if the text or the tenant cannot be stored.
 */
export async function searchJobs(
  { db, tables }: AdminScope,
  definitions: AnyJobDefinitions,
  query: SearchQuery,
): Promise<SearchResult> {
  const { text, tenant, linkedId } = query;
  checkString("The search text", text, MAX_SEARCH_BYTES);
  const context = { executor: toExecutor("search", db), tables };
  const recordTables = await listReadableTables(context);
  const bare = unwrap(unwrap(text).replace(LABEL, "")) || text;
  const readings = [...new Set([text.trim(), bare, bare.normalize()])];
  const forms = listKeyForms([text, ...readings], definitions);
  const byKey = await findKey(context, recordTables, forms, checkTenant("The tenant", tenant));
  const { id, hasId } = parseId(linkedId ?? bare);
  const byId = await findRecordsById(context, recordTables, id);
  const records = [
    ...byId.filter(({ used_by, name }) => hasId({ id: used_by, name })),
    ...byKey.records,
  ];
  const ids = [...id, ...byKey.ids, ...records.map(({ used_by }) => used_by)];
  const rows = await getJobs(context, ids);
  // Ids are reused after a sequence reset, so a record belongs to a row only if the keys agree.
  const isRecordOf = (record: KeyUse, job: TaggedJob): boolean =>
    record.used_by === job.id && record.key === job.idempotencyKey;
  const keyed = rows.filter(
    (job) => byKey.ids.includes(job.id) || records.some((r) => isRecordOf(r, job)),
  );
  const pruned = toPrunedJobs(records.filter((r) => !rows.some((job) => isRecordOf(r, job))));
  const { tag, tagged } = await findFirstTag(context, readings);
  const all = [...rows.filter(hasId), ...keyed, ...tagged];
  const unique = all.filter((job, index) => all.findIndex((each) => each.id === job.id) === index);
  const { jobs, isExact } =
    unique.length + pruned.length > 0
      ? { jobs: unique, isExact: true }
      : await scanForValue(context, query, bare, await findLatestRuns(context, forms, definitions));
  return {
    jobs: jobs.slice(0, MAX_RESULTS),
    pruned: pruned.slice(0, MAX_RESULTS),
    isExact,
    hasMore: Math.max(jobs.length, pruned.length) > MAX_RESULTS,
    tag,
    hasTenants: byKey.hasTenants,
    hasSearchedPruned: recordTables.includes("processedKeys"),
  };
}

/** Whether any job has this tag, written as name=value. */
export async function isTagInUse({ db, tables }: AdminScope, tag: string): Promise<boolean> {
  return (await findByTags({ executor: toExecutor("search", db), tables }, [tag], 1)).length > 0;
}

/** Returns this tag if a job has it, or else one that it may be a misspelling of. */
export async function findNearTag(
  { db, tables }: AdminScope,
  typed: string,
): Promise<string | undefined> {
  const executor = toExecutor("search", db);
  const { tag } = await findFirstTag({ executor, tables }, [typed, typed.toLowerCase()]);
  if (tag !== undefined || parseTags([typed]) === undefined) return tag;
  const name = typed.slice(0, typed.indexOf("="));
  const rows = await executor.run(LIST_LIKELY_TAGS(tables, { name }));
  const tags = rows.map(({ tag: each }) => String(each));
  return findNearWord(tags, typed);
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

/** Regular expressions for PostgreSQL. They are parameters, because they contain backslashes. */
const JSON_STRING_END = String.raw`(?:[^"\\]|\\.)*"`;
const ANY_TENANT = `${TENANT_PREFIX}${JSON_STRING_END}:`;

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
  const scanned = await scanForKey({ executor, tables }, forms, prefix);
  const matches: KeyMatches = { ids: scanned.map(({ id }) => id), records: [], hasTenants: false };
  const indexes: readonly KeyIndex[] = [
    ...(["jobs", ...recordTables] as const).map(idempotencyIndex),
    ...ORDERING_INDEXES,
  ];
  for (const index of indexes) {
    const keys = index.key === "ordering_key" ? [...forms.keys, ...forms.debounceKeys] : forms.keys;
    const prefixed = prefix === null ? [] : keys.map((key) => prefix + key);
    const values = {
      keys: pgTextArray(keys),
      stored_keys: pgTextArray([
        ...new Set([...keys, ...prefixed, ...scanned.map(({ key }) => key)]),
      ]),
      prefix,
      tenant_pattern: `^${ANY_TENANT}`,
    };
    const [row] = await executor.run(SEARCH_KEYS(tables, index, values));
    const found: { hasTenants: boolean; rows: KeyUse[] } = JSON.parse(String(row?.["found"]));
    if (index.table === "jobs") matches.ids.push(...found.rows.map(({ used_by }) => used_by));
    else matches.records.push(...found.rows);
    matches.hasTenants ||= found.hasTenants;
  }
  return matches;
}

async function scanForKey(
  { executor, tables }: SearchContext,
  { keys, debounceEnds }: KeyForms,
  prefix: string | null,
): Promise<readonly { readonly id: number; readonly key: string }[]> {
  const start = `^(?:${prefix === null ? ANY_TENANT : escapePattern(prefix)})?`;
  const values = {
    keys: pgTextArray(keys),
    key_start: `${start}$`,
    debounce_ends: pgTextArray(debounceEnds),
    debounce_start: String.raw`${start}\["${JSON_STRING_END},$`,
  };
  const rows = await executor.run(SCAN_FOR_KEY(tables, values));
  return rows.map(({ found }) => JSON.parse(String(found)));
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

/** @param latestRuns The jobs of the schedules that the text names. They are loose matches. */
async function scanForValue(
  context: SearchContext,
  { text: typed, period }: SearchQuery,
  text: string,
  latestRuns: readonly number[],
): Promise<Pick<SearchResult, "jobs" | "isExact">> {
  // A page collapses an error's white space, and may cut it off.
  const words = escapePattern(text.replace(/(?<=.)…$/, "")).replaceAll(/\s+/g, String.raw`\s+`);
  const values = {
    typed: typed.trim(),
    text,
    error_pattern: String.raw`(?:^|\W)${words}${text.endsWith("…") ? "" : String.raw`(?:\W|$)`}`,
    errorHash: /^[\da-f]{12,16}$/.test(text) ? parseErrorHash("The search text", text) : null,
    times: period ? `[${period.join(",")})` : null,
  };
  const rows = await context.executor.run(SCAN_FOR_VALUE(context.tables, values));
  const matches = rows.map(({ found }): { id: number; isExact: boolean } =>
    JSON.parse(String(found)),
  );
  const isExact = matches[0]?.isExact === true;
  const ids = matches.flatMap((each) => (each.isExact === isExact ? each.id : []));
  return { jobs: await getJobs(context, [...ids, ...latestRuns]), isExact };
}

/**
 * Reads an id as pages and commands print it: `7`, `#7`, `Job 7` or `report #7`. Among other words
 * it may be an order's number, so then it counts only if they include that job's name. A list of ids
 * has a comma and a space between them.
 */
function parseId(text: string): {
  readonly id: readonly number[];
  readonly hasId: (job: Pick<TaggedJob, "id" | "name">) => boolean;
} {
  if (/^#?\d{1,15}(?:,\s+#?\d{1,15})+(?:,\s*…)?$/.test(text)) {
    const ids = Array.from(text.match(/\d+/g) ?? [], Number);
    return { id: ids, hasId: (job) => ids.includes(job.id) };
  }
  const [match, digits] = /(?:^|\bjob\s+#?|(?<![=:"])#)(\d+)\b/i.exec(text) ?? [];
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

/** A text without "=" is tried as a tenant. One with several pairs is tried whole, and then split. */
async function findFirstTag(
  context: SearchContext,
  texts: readonly string[],
): Promise<{ readonly tag?: string | undefined; readonly tagged: readonly TaggedJob[] }> {
  const candidates = [...new Set(texts)].flatMap((text) => {
    const pairs = text.split(/(?<==.*),?\s+(?=[^\s=]+=)/);
    return [[text.includes("=") ? text : `tenant=${text}`], ...(pairs.length > 1 ? [pairs] : [])];
  });
  for (const tags of candidates) {
    const tagged = await findByTags(context, tags, MAX_RESULTS + 1);
    if (tagged.length > 0) return { tag: tags.length === 1 ? tags[0] : undefined, tagged };
  }
  return { tagged: [] };
}

async function findByTags(
  { executor, tables }: SearchContext,
  tags: readonly string[],
  limit: number,
): Promise<readonly TaggedJob[]> {
  const request = parseTags(tags);
  return request ? findTaggedJobs(executor, tables, request, { limit, afterId: 0 }) : [];
}

/** Undefined if a text is not a valid tag. It may still be a key. */
function parseTags(texts: readonly string[]): TagLookupRequest | undefined {
  try {
    return parseTagSelector("search", { tags: parseTagPairs(texts) }, { jobs: {} });
  } catch (error) {
    if (isQueueError(error, "INVALID_OPTION")) return undefined;
    throw error;
  }
}
