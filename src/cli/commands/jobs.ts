/** The commands that list jobs: `jobs` and `journal`. */

import type {
  ByIdempotencyKey,
  ByOrderingKey,
  JournalEntry,
  JournalPage,
  StoredJob,
  StoredJobDetails,
  TaggedJob,
} from "../../admin/index.js";
import { checkInteger } from "../../base/options.js";
import type { TableNames } from "../../db/table-names.js";
import { formatDuration, formatUtc, isNeverDue } from "../../feature-admin/format.js";
import { parseTimestamp } from "../../operator/input/parse-timestamp.js";
import type { ScannedJobPage } from "../../operator/lists/fill-page.js";
import { addPreviews, readJobList } from "../../operator/lists/job-list.js";
import type { ListFilter } from "../../operator/lists/list-counts.js";
import { describeRemovedJob } from "../../operator/search/find-jobs.js";
import { parseSearch } from "../../operator/search/grammar.js";
import type { Mention } from "../../operator/search/mention-matcher.js";
import { findMentions } from "../../operator/search/mentions.js";
import { formatPreciseDuration, formatTags } from "../../operator/text/format.js";
import { hidePayloads } from "../../operator/text/hidden-data.js";
import { JOB_STATES, type JobState } from "../../row/types.js";
import {
  type CommandResult,
  type OptionValues,
  parseInteger,
  parseIntegerOption,
  type QueueConnection,
  stringOption,
  UsageError,
} from "../command.js";
import {
  errorGroupOption,
  filterOptions,
  keyOptions,
  parseFilterOptions,
  parseKeyOptions,
  parseStatusOption,
  parseTagOption,
  tagOption,
  tenantKeyHint,
  unfinishedJobOptions,
  withTenantKeyHint,
} from "../options/job-options.js";
import { defineFilterCommand, formatTimeOptions } from "../options/time-options.js";
import { joinParagraphs, type Terminal, toPrintable, widen } from "../terminal/output.js";
import { formatTable, type TableColumn } from "../terminal/table.js";

/** The number of jobs shown per state when `--status` is omitted. */
const PREVIEW_JOBS_PER_STATE = 5;
const PAGE_SCAN_BUDGET_MS = 2_000;

const FILTER_OPTIONS = {
  ...filterOptions(JOB_STATES),
  ...unfinishedJobOptions,
  ...errorGroupOption,
};
/** This lists the jobs of an incident that `doctor` or `status` reports. */
const INCIDENT_OPTIONS = {
  behind: stringOption("id", "Only the other jobs with this job's ordering key"),
};
const PAGE_OPTIONS = {
  limit: stringOption("n", "Maximum number of jobs, 1 to 1000 (default: 20)"),
  after: stringOption("cursor", "Continue from the cursor printed by the previous page"),
};

const PAYLOAD_OPTION = {
  payload: { type: "boolean", about: "Show the start of each payload, which may contain secrets" },
} as const;

type PageOptionValues = OptionValues<typeof PAGE_OPTIONS & typeof PAYLOAD_OPTION>;

/** Only `jobs` has it: a loose match must never select the jobs that a command changes. */
const MENTIONS_OPTION = {
  mentions: stringOption(
    "text",
    "Search payloads, names, states, keys, tags and errors for these words",
  ),
};
const MENTIONS_BUDGET_MS = 10_000;
const SELECTING_OPTIONS = { ...FILTER_OPTIONS, ...INCIDENT_OPTIONS, ...keyOptions, ...tagOption };

export const jobs = defineFilterCommand({
  usage: "",
  about: `List jobs. Queued and running jobs are listed in claim order, finished jobs newest first.
Without --status, shows the first ${PREVIEW_JOBS_PER_STATE} jobs in each state.
Jobs waiting for an earlier job with the same ordering key are listed last, as "blocked".
--ordering-key lists oldest first, and defaults to queued, running and failed jobs.
--tag lists newest first, and defaults to all states.
--mentions lists all states, newest first. With --payload, it shows the matching field.`,
  options: { ...SELECTING_OPTIONS, ...MENTIONS_OPTION, ...PAGE_OPTIONS, ...PAYLOAD_OPTION },
  examples: [
    "jobs --status failed --name report --payload",
    "jobs --tag tenant=acme",
    "jobs --mentions pat@example.com --payload",
    "jobs --where customer.id=42 --enqueued-since 40m",
    "jobs --status failed --json | jq '.jobs[].lastError'",
  ],
  async run({ options, open, target: { tables } }) {
    if (options.mentions !== undefined)
      return listMentions(open, tables, options.mentions, options);
    const behind = parseIntegerOption("--behind", options.behind);
    const filters = { ...parseFilterOptions(options), behind };
    const status = parseStatusOption(options, JOB_STATES);
    const key = parseKeyOptions(options, status);
    if (key !== undefined) return listJobsByKey(await open(), tables, key, options);
    const filter = { ...filters, ...parseTagOption(options), status };
    return listPages(open, tables, filter, options);
  },
});

async function listPages(
  open: () => Promise<QueueConnection>,
  tables: TableNames,
  filter: ListFilter,
  options: PageOptionValues,
): Promise<CommandResult> {
  const isPreview = (filter.status ?? filter.tags) === undefined;
  if (isPreview && options.after !== undefined)
    throw new UsageError("--after requires the same --status and filters as the previous page.");
  const limit =
    parseIntegerOption("--limit", options.limit) ?? (isPreview ? PREVIEW_JOBS_PER_STATE : 20);
  const cursors = filter.tags ? ID_CURSORS : BASE64_CURSORS;
  const request = {
    limit,
    after: options.after && cursors.decode(options.after),
    fillMs: PAGE_SCAN_BUDGET_MS,
  };
  const { admin, jobs, readTransaction } = await open();
  return readTransaction(async (db, { now }) => {
    const scope = { admin, db, tables, appQueue: { jobs } };
    const pages: JobStatePage[] = [];
    for (const status of isPreview ? JOB_STATES : [filter.status]) {
      const page = await readJobList(scope, { ...filter, status }, request);
      pages.push({ ...page, status, next: page.next && cursors.encode(page.next) });
    }
    const listed = pages.flatMap((page) => page.jobs);
    const found = await addPreviews(scope, listed, options.payload === true);
    // A preview searches each state separately, so each search that stopped early has a cursor.
    const unfinished = pages.filter(({ searched }) => !isPreview || searched > 0);
    const further = isPreview ? unfinished.map(({ status, next }) => ({ status, next })) : [];
    const next = isPreview ? null : (pages[0]?.next ?? null);
    return toListResult({ jobs: found, next, ...(further.length > 0 && { further }) }, now, [
      ...unfinished.map((page) => getPaginationHint(page, formatTimeOptions(options))),
      ...(isPreview ? pages.map(getMoreJobsHint) : []),
    ]);
  });
}

async function listJobsByKey(
  { admin, jobs, readTransaction }: QueueConnection,
  tables: TableNames,
  key: ByIdempotencyKey | ByOrderingKey,
  page: PageOptionValues & OptionValues<typeof keyOptions>,
): Promise<CommandResult> {
  const limit = parseIntegerOption("--limit", page.limit) ?? 20;
  const afterId = parseIntegerOption("--after", page.after);
  return readTransaction(async (db, { now }) => {
    const isOneJob = "idempotencyKey" in key;
    const matches = isOneJob
      ? omitJobDetails(await admin.findJob(db, key))
      : await admin.findJobs(db, key, { limit, afterId });
    const found = await addPreviews({ admin, db, tables }, matches, page.payload === true);
    const removed =
      isOneJob && found.length === 0 && (await describeRemovedJob(db, { tables, jobs }, key));
    if (removed) return { data: { jobs: [], next: null }, text: () => removed };
    const next = isOneJob ? null : (found[limit - 1]?.id.toString() ?? null);
    const hint = getPaginationHint({ next, searched: 0 }, "");
    const result = toListResult({ jobs: found, next }, now, [hint]);
    return found.length === 0 ? withTenantKeyHint(result, page) : result;
  });
}

async function listMentions(
  open: () => Promise<QueueConnection>,
  tables: TableNames,
  typed: string,
  options: OptionValues<typeof SELECTING_OPTIONS & typeof PAGE_OPTIONS & typeof PAYLOAD_OPTION>,
): Promise<CommandResult> {
  const other = Object.keys(SELECTING_OPTIONS).find((flag) => flag !== "name" && flag in options);
  if (other !== undefined)
    throw new UsageError(
      `--mentions cannot be combined with --${other}. Put filters in its text, as in --mentions "status:failed 8812".`,
    );
  const { text, filters: typedFilters } = parseSearch(typed);
  if (typed !== "" && text.trim() === "")
    throw new UsageError(
      "--mentions has only filters. Add a word, or write field=value for a payload's field.",
    );
  const filters = { name: options.name, ...typedFilters };
  const limit = parseIntegerOption("--limit", options.limit) ?? 20;
  checkInteger("--limit", limit, 1, 1_000);
  const before = parseIntegerOption("--after", options.after) ?? Number.MAX_SAFE_INTEGER;
  const request = { text, filters, hasPayloads: true, before, limit, budgetMs: MENTIONS_BUDGET_MS };
  const { admin, jobs: definitions, readTransaction } = await open();
  return readTransaction(async (tx, { now }) => {
    const { jobs, reached } = await findMentions({ admin, db: tx, tables }, definitions, request);
    const found = jobs.map((job) => hidePayloads(job, options.payload === true));
    const reach = reached
      ? `jobs enqueued ${formatUtc(reached.createdAt)}. To search further, add --after ${reached.id}`
      : "the oldest job.";
    return toListResult({ jobs: found, next: reached?.id.toString() ?? null }, now, [
      `Searched for "${toPrintable(text)}" back to ${reach}`,
      found.length > 0 && !options.payload && "To see the matching fields, add --payload.",
    ]);
  });
}

interface ListedJob extends TaggedJob {
  readonly mention?: Mention;
  readonly payloadPreview?: string | undefined;
}

const toListResult = (
  data: { readonly jobs: readonly ListedJob[]; readonly next: string | null },
  now: Date,
  hints: readonly (string | false)[],
): CommandResult => ({
  data,
  text: (output) => joinParagraphs([formatJobsTable(output, data.jobs, now), ...hints]),
});

/** Reduces a job to the fields that every list has. */
function omitJobDetails(job: StoredJobDetails | undefined): readonly StoredJob[] {
  if (job === undefined) return [];
  const {
    payload: _p,
    context: _c,
    result: _r,
    errors: _e,
    limitKey: _l,
    hasSteps: _h,
    ...listed
  } = job;
  return [listed];
}

/** A page of a list, with a shell-safe `next` cursor. */
interface JobStatePage extends ScannedJobPage {
  readonly status?: JobState | undefined;
}

/** Tells the user how many jobs were scanned and how to get the next page. */
function getPaginationHint(
  { status, next, searched }: Omit<JobStatePage, "jobs">,
  times: string,
): string | false {
  const count = searched.toLocaleString("en");
  if (next === null)
    return (
      searched > 0 &&
      `There may be more: only ${count} jobs per queue and priority were searched. Use --queue to search an entire queue.`
    );
  const reach = ` ${count} ${status} jobs were searched. To search fewer, use --tag, or --since and --until.`;
  return `There may be more.${searched > 0 ? reach : ""} For the next page, add ${times}${status ? `--status ${status} ` : ""}--after ${next}`;
}

/** Tells the user that a state may have more jobs than the preview shows. */
const getMoreJobsHint = ({ status, next, searched }: JobStatePage): string | false =>
  next !== null &&
  searched === 0 &&
  `There may be more ${status} jobs. List them with --status ${status}`;

type CursorFormat = Readonly<Record<"encode" | "decode", (cursor: string) => string>>;

/** A shell would interpret the quotes and braces of a state's cursor. */
const BASE64_CURSORS: CursorFormat = {
  encode: (next) => Buffer.from(next).toString("base64url"),
  decode: (after) => Buffer.from(after, "base64url").toString(),
};
const ID_CURSORS: CursorFormat = {
  encode: String,
  decode: (after) => String(parseInteger("--after", after)),
};

const formatRowTags = ({ tags = {} }: Pick<JournalEntry, "tags">): string =>
  formatTags(tags).join(" ");

/** Returns the column only if at least one row has a value for it. */
const optionalColumn = <R>(
  rows: readonly R[],
  header: string,
  value: (row: R) => string,
): readonly TableColumn<R>[] =>
  rows.some((row) => value(row) !== "") ? [{ header, value, mayShrink: true }] : [];

const WAIT_REASON_COLUMN: TableColumn<TaggedJob> = {
  header: "waits for",
  value: ({ waitsFor }) => waitsFor ?? "",
};

function formatJobsTable(output: Terminal, found: readonly ListedJob[], now: Date): string {
  if (found.length === 0) return "No jobs found.";
  const hasPayloads = found.some((job) => (job.payloadPreview ?? job.mention) !== undefined);
  return formatTable(hasPayloads ? widen(output, 180) : output, found, [
    { header: "id", value: ({ id }) => String(id) },
    { header: "state", value: (job) => formatJobState(job, now) },
    { header: "queue", value: ({ queue }) => queue, mayShrink: true },
    { header: "name", value: ({ name }) => name, mayShrink: true },
    ...optionalColumn(found, "key", ({ idempotencyKey }) => idempotencyKey ?? ""),
    ...optionalColumn(found, "payload", ({ payloadPreview }) => payloadPreview ?? ""),
    ...optionalColumn(found, "field", ({ mention }) => mention?.path ?? ""),
    ...optionalColumn(found, "value", ({ mention }) => mention?.value ?? ""),
    ...optionalColumn(found, "tags", formatRowTags),
    { header: "attempts", value: ({ attempts, maxAttempts }) => `${attempts} of ${maxAttempts}` },
    { header: "time", value: (job) => formatJobTime(job, now) },
    ...(found.some(({ waitsFor }) => waitsFor !== null) ? [WAIT_REASON_COLUMN] : []),
    { header: "last error", value: ({ lastError }) => lastError ?? "", mayShrink: true },
  ]);
}

/**
 * Shows a `running` job with an expired lease as "lost", and a `queued` job that is waiting for its
 * ordering key as "blocked".
 */
function formatJobState({ status, leaseUntil, isBlocked }: TaggedJob, now: Date): string {
  if (leaseUntil !== null && leaseUntil <= now) return "lost";
  return isBlocked ? "blocked" : status;
}

/** Formats the job's finish, start or due time, depending on its state. */
function formatJobTime(job: TaggedJob, now: Date): string {
  const { status, availableAt, startedAt, finishedAt } = job;
  const at = finishedAt ?? (status === "running" ? startedAt : null) ?? availableAt;
  const ms = Number(now) - Number(at);
  if (isNeverDue(at)) return "no timeout";
  if (ms < 0) return `due in ${formatDuration(-ms)}`;
  if (status === "queued") return `due for ${formatDuration(ms)}`;
  return status === "running" ? `for ${formatDuration(ms)}` : `${formatDuration(ms)} ago`;
}

export const journal = defineFilterCommand({
  usage: "",
  about: `List finished jobs, most recent first. Includes jobs still in the jobs table and jobs moved to
the journal by workers with retention: { done: "journal" }.`,
  options: {
    id: stringOption("id", "Filter by job id"),
    name: stringOption("name", "Filter by job name"),
    key: stringOption("key", "Filter by idempotency key (requires --name)"),
    ...tagOption,
    before: stringOption(
      "time",
      "Show only jobs that finished before this time (UTC, or with an offset)",
    ),
    ...PAGE_OPTIONS,
  },
  examples: ["journal --name charge --key INV-7", "journal --before 2026-11-01T03:00 --json"],
  async run({ options, open }) {
    const { id, name, key, before, limit = "20", after } = options;
    const filter = {
      ...(id !== undefined && { id: parseInteger("--id", id) }),
      name,
      ...(key !== undefined && { idempotencyKey: key }),
      ...parseTagOption(options),
      before: before === undefined ? undefined : parseTimestamp("--before", before),
      limit: parseIntegerOption("--limit", limit),
      after,
    };
    const { admin, readTransaction } = await open();
    const page = await readTransaction((tx) => admin.listJournal(tx, filter));
    const hint = page.entries.length === 0 ? tenantKeyHint(key) : "";
    return { data: page, text: (output) => formatJournalPage(output, page) + hint };
  },
});

function formatJournalPage(output: Terminal, { entries, next }: JournalPage): string {
  if (entries.length === 0) return "No jobs found in the journal.";
  const rows = formatTable(output, entries, [
    { header: "id", value: ({ id }) => String(id) },
    { header: "finished", value: ({ finishedAt }) => formatUtc(finishedAt) },
    { header: "outcome", value: ({ outcome }) => outcome },
    { header: "name", value: ({ name }) => name, mayShrink: true },
    { header: "key", value: ({ idempotencyKey }) => idempotencyKey ?? "", mayShrink: true },
    ...optionalColumn(entries, "tags", formatRowTags),
    { header: "attempts", value: ({ attempts }) => String(attempts) },
    { header: "took", value: formatRunDuration },
    { header: "worker", value: ({ worker }) => worker ?? "", mayShrink: true },
  ]);
  return next === null ? rows : `${rows}\n\nThere are more. For the next page, add --after ${next}`;
}

/**
 * Formats the time from a job's last start to its end. Empty for a cancelled job, because that time
 * may include days of waiting in the queue.
 */
const formatRunDuration = ({ outcome, startedAt, finishedAt }: JournalEntry): string =>
  startedAt === null || outcome === "cancelled"
    ? ""
    : formatPreciseDuration(Number(finishedAt) - Number(startedAt));
