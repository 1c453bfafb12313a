/** Builds a command that changes jobs: selects them by id or filter, and reports each result. */

import { assembleAdmin } from "../../admin/create-admin.js";
import {
  type ByTags,
  type JobResult,
  type JobSelection,
  type QueueAdmin,
} from "../../admin/index.js";
import {
  type ActionPreview,
  getPreviewColumns,
  previewAction,
  tryPreviewAction,
} from "../../admin/report/action-preview.js";
import { formatJobs } from "../../admin/report/describe-selection.js";
import { type ResultMessages } from "../../admin/report/result-messages.js";
import type { JobOperation } from "../../admin/sql/change-jobs.js";
import { previewChange } from "../../admin/sql/preview-change.js";
import { type ByIdempotencyKey, type StateFilter } from "../../admin-shared/arguments.js";
import type { UnknownRecord } from "../../base/options.js";
import { drizzleExecutor, type PgDatabase } from "../../db/executor.js";
import type { TableNames } from "../../db/table-names.js";
import type { JobState } from "../../row/types.js";
import { withAuditLog } from "../audit-log.js";
import {
  type Command,
  type CommandContext,
  type CommandOptions,
  type CommandResult,
  UsageError,
} from "../command.js";
import { type CorrectedPayload, loadCorrectedPayload } from "../options/corrected-payload.js";
import {
  errorGroupOption,
  filterOptions,
  findJobIds,
  type JobSelector,
  keyOptions,
  parseFilterOptions,
  parseJobId,
  parseKeyOptions,
  parseStatusOption,
  parseTagOption,
  tagOption,
  unfinishedJobOptions,
  withTenantKeyHint,
} from "../options/job-options.js";
import { chooseRelatives, type RelativesChoice } from "../options/job-relatives.js";
import {
  chooseScheduledJobs,
  SCHEDULED_JOB_OPTIONS,
  type ScheduledJobsChoice,
} from "../options/scheduled-jobs.js";
import { defineFilterCommand } from "../options/time-options.js";
import {
  formatTable,
  joinParagraphs,
  type Terminal,
  toPrintable,
  widen,
} from "../terminal/output.js";

export interface JobCommandRequest {
  readonly admin: QueueAdmin;
  readonly db: PgDatabase;
  readonly tables: TableNames;
  readonly ids: readonly number[];
  /** True if the jobs were selected individually by id or idempotency key, not by a filter. */
  readonly isExplicitSelection: boolean;
  /** The job, if exactly one was selected by id or key. `ids` may also have its relatives. */
  readonly singleId?: number | undefined;
  /** Whether to leave a job alone that has begun to sleep since it was selected. */
  readonly skipScheduled?: boolean;
  /** The command-specific options that were passed, with their values. */
  readonly flags: ReadonlyMap<string, string | undefined>;
  readonly correction: CorrectedPayload | undefined;
}

/** A command-specific option, in addition to the common job filters. */
interface CommandFlag {
  readonly name: string;
  readonly about: string;
  /** The placeholder for the option's value in the help. Omitted for boolean options. */
  readonly value?: string;
  /** Whether the option requires explicit job ids and is rejected with a filter. */
  readonly requiresIds?: boolean;
  /** The option is valid only together with at least one of these options. */
  readonly requiresOneOf?: readonly string[];
  /** An option that cannot be combined with this one. */
  readonly conflictsWith?: string;
}

/** A command that modifies jobs selected by id or by a filter. */
export interface JobChangeCommand<A extends string> extends Pick<Command, "about" | "examples"> {
  readonly name: string;
  /** The allowed values of `--status`. The first is the default. */
  readonly states: readonly [JobState, ...JobState[]];
  /**
   * The default for `--status` when jobs are selected with `--ordering-key` or `--tag`.
   * @default the first of `states`
   */
  readonly defaultStatusFilter?: readonly StateFilter[];
  /** Whether the command affects when, or whether, a job that is due later runs. */
  readonly changesSchedule?: boolean;
  /** Whether the command affects the parents and children of the selected jobs. */
  readonly affectsRelatives?: boolean;
  readonly flags?: readonly CommandFlag[];
  /** Finds the job of `--name` and `--key`. @default only a job that is still stored */
  readonly findByKey?: (
    request: Omit<JobCommandRequest, "ids">,
    key: ByIdempotencyKey,
  ) => Promise<readonly number[]>;
  /** Validates the options, and returns the operation that a dry run tries and `change` applies. */
  readonly prepare: (request: JobCommandRequest) => JobOperation<A>;
  readonly change: (
    request: JobCommandRequest,
    operation: JobOperation<A>,
  ) => Promise<readonly JobResult<A>[]>;
  readonly messages: ResultMessages<A>;
  /**
   * Overrides whether a job's result causes exit code 1. For example, an already finished job is no
   * failure if the user is also cancelling its children.
   */
  readonly isFailure?: (answer: A, request: JobCommandRequest) => boolean | undefined;
  /** Returns a warning for the dry run. */
  readonly warn?: (request: JobCommandRequest) => Promise<string | undefined>;
  /** Returns notes about what the command did not affect, such as keys. */
  readonly describeRelatedJobs?: (
    request: JobCommandRequest,
    results: readonly JobResult<A>[],
  ) => Promise<readonly string[]>;
  /**
   * Returns notes about jobs that the filter missed, and how to include them.
   *
   * @param status The state that the filter selected, unless it has only tags.
   * @param countRemaining Counts the unprocessed jobs in a state that match the other filters.
   * @param isStateSettled Whether the operator passed `--status`, and it matched some jobs.
   */
  readonly describeUnmatched?: (
    status: ByTags["status"],
    countRemaining: (status: JobState) => Promise<number>,
    isStateSettled: boolean,
  ) => Promise<readonly string[]>;
}

/** Defines a command that modifies jobs and reports the result for each. */
export const defineJobChangeCommand = <A extends string>(command: JobChangeCommand<A>): Command =>
  defineFilterCommand({
    usage: "<id> … | --name … | --queue … | --status … | --tag …",
    about: `${command.about}

Pass job ids or a filter. A filter selects all jobs that "drizzle-queue jobs" would list with the
same options when the command starts. --status defaults to ${command.states[0]}.
--name with --key selects a single job, like an id.`,
    options: {
      ...filterOptions(command.states),
      ...keyOptions,
      ...tagOption,
      ...errorGroupOption,
      ...(command.states.includes("queued") && (unfinishedJobOptions as CommandOptions)),
      ...(command.changesSchedule && SCHEDULED_JOB_OPTIONS),
      "dry-run": { type: "boolean", about: "Check and count the jobs, and change nothing" },
      ...toCommandOptions(command.flags),
    },
    examples: command.examples,
    async run(context) {
      const { args, options } = context;
      const ids = args.map(parseJobId);
      const filters = parseFilterOptions(options);
      const state = parseStatusOption(options, command.states);
      const tags = parseTagOption(options);
      const key =
        parseKeyOptions(options, state) ?? (tags && { ...tags, status: state, ...filters });
      const isFiltered = [state, tags, ...Object.values(filters)].some(
        (part) => part !== undefined,
      );
      const passedFlags = getPassedFlags(options, command.flags);
      const flags = new Map(passedFlags.map((flag) => [flag.name, getFlagValue(options, flag)]));
      const isSingleJob = options.key !== undefined;
      const isExplicitSelection = isSingleJob || !isFiltered;
      assertIdsOrFilter(command, ids.length > 0, isFiltered);
      checkFlags(passedFlags, isExplicitSelection);
      const connection = await connect(context as CommandContext);
      const request = { ...connection, isExplicitSelection, flags };
      const getSingleId = (jobIds: readonly number[]): number | undefined =>
        isExplicitSelection && jobIds.length === 1 ? jobIds[0] : undefined;
      const change = (
        jobIds: readonly number[],
        filter?: JobSelection | ByTags,
      ): Promise<CommandResult> =>
        executeJobChange(
          command,
          { ...request, ids: jobIds, singleId: getSingleId(jobIds) },
          filter,
          options,
        );
      if (!isFiltered) return change(ids);
      if (key !== undefined) {
        const found = await findSelectedIds(command, request, key);
        if ("tags" in key) return change(found, key);
        if (found.length > 0) return change(found);
        return withTenantKeyHint(isSingleJob ? NOT_FOUND_RESULT : await change(found), options);
      }
      const filter = { status: state ?? command.states[0], ...filters };
      return change(await request.admin.listJobIds(request.db, filter), filter);
    },
  });

/** If the app is imported for `--payload`, its queue says where the tables are. */
async function connect(
  context: CommandContext,
): Promise<Pick<JobCommandRequest, "admin" | "db" | "tables" | "correction">> {
  const correction = await loadCorrectedPayload(context);
  const { db } = await context.open();
  const { tables } = context.target;
  return { admin: assembleAdmin(withAuditLog({ jobs: {}, tables })), db, tables, correction };
}

const findSelectedIds = <A extends string>(
  { findByKey, defaultStatusFilter, states }: JobChangeCommand<A>,
  request: Omit<JobCommandRequest, "ids">,
  key: JobSelector,
): Promise<readonly number[]> =>
  findByKey && "idempotencyKey" in key
    ? findByKey(request, key)
    : findJobIds(request, key, defaultStatusFilter ?? [states[0]]);

const getPassedFlags = (
  options: object,
  flags: readonly CommandFlag[] = [],
): readonly CommandFlag[] => flags.filter((flag) => Object.hasOwn(options, flag.name));

/**
 * Applies a command such as `cancel` to the selected jobs, and builds its output.
 *
 * @param filter The filter that selected the jobs, if any.
 */
async function executeJobChange<A extends string>(
  command: JobChangeCommand<A>,
  selected: JobCommandRequest,
  filter: JobSelection | ByTags | undefined,
  options: UnknownRecord,
): Promise<CommandResult> {
  const operation = command.prepare(selected);
  const { note, ...choice }: Partial<ScheduledJobsChoice> = command.changesSchedule
    ? await chooseScheduledJobs(command.name, selected, options)
    : {};
  const chosen = { ...selected, ...choice };
  const { ids, added, notes }: RelativesChoice = command.affectsRelatives
    ? await chooseRelatives(chosen, options)
    : { ids: chosen.ids, notes: [] };
  const request = { ...chosen, ids };
  const preview = await (options["dry-run"] ? previewAction : tryPreviewAction)(
    { executor: drizzleExecutor(request.db), tables: request.tables, app: { jobs: {} } },
    { action: command.name, operation, matched: selected.ids, ids, added },
  );
  const seenIds = new Set([...selected.ids, ...ids, ...preview.changed]);
  const describeMissed = async (): Promise<readonly string[]> =>
    filter ? describeUnmatched(command, request, { filter, options }, seenIds) : [];
  if (options["dry-run"]) {
    const remarks = [note ?? [], notes, preview.warnings, await describeMissed()].flat();
    return reportDryRun(command, request, preview, remarks);
  }
  const results = await command.change(request, operation);
  const jobNotes = (await command.describeRelatedJobs?.(request, results)) ?? [];
  const filterNotes = await describeMissed();
  const remarks = [...notes, ...preview.warnings, ...jobNotes, ...filterNotes];
  const result = buildCommandResult(results, command, remarks, request);
  if (note !== undefined && results.length === 0)
    return {
      ...result,
      text: () => joinParagraphs([`Nothing was changed. ${note}`, ...filterNotes]),
    };
  const isBulk = preview.changed.length > Number(request.isExplicitSelection);
  const text = (output: Terminal): string =>
    joinParagraphs([
      result.text(output),
      note ?? false,
      isBulk &&
        preview.rows.length > 0 &&
        formatPreview(output, preview, "counted before the change"),
    ]);
  return { ...result, text };
}

const formatPreview = (output: Terminal, { rows }: ActionPreview, header: string): string =>
  formatTable(widen(output, 300), rows, [
    { header, value: ({ label }) => label },
    ...getPreviewColumns(rows),
  ]);

/** Counts the jobs that would change, and lists the others, which do not make a dry run fail. */
async function reportDryRun<A extends string>(
  command: JobChangeCommand<A>,
  request: JobCommandRequest,
  preview: ActionPreview<A>,
  notes: readonly string[],
): Promise<CommandResult> {
  const { changed: selected, unchanged, rows } = preview;
  const remarks = notes.concat((await command.warn?.(request)) ?? []);
  const report = buildCommandResult(unchanged as readonly JobResult<A>[], command, [], request);
  const { scheduled } = await previewChange(drizzleExecutor(request.db), request.tables, selected);
  return {
    data: { selected, scheduled, unchanged, remarks, preview: rows },
    text: (output) =>
      joinParagraphs([
        rows.length > 0 && formatPreview(output, preview, "dry run"),
        unchanged.length > 0 && report.text(output),
        ...remarks,
        `The command would change ${formatJobs(selected.length)}. Nothing was changed.`,
      ]),
  };
}

async function describeUnmatched<A extends string>(
  command: JobChangeCommand<A>,
  { admin, db }: JobCommandRequest,
  { filter, options }: { readonly filter: JobSelection | ByTags; readonly options: UnknownRecord },
  seenIds: ReadonlySet<number>,
): Promise<readonly string[]> {
  const isForOneState = (filter.error ?? filter.retrying ?? filter.phase) !== undefined;
  const countRemaining = async (status: JobState): Promise<number> => {
    if (isForOneState && status !== filter.status) return 0;
    const ids = await admin.listJobIds(db, { ...filter, status });
    return ids.filter((id) => !seenIds.has(id)).length;
  };
  const isStateSettled = options["status"] !== undefined && seenIds.size > 0;
  return (await command.describeUnmatched?.(filter.status, countRemaining, isStateSettled)) ?? [];
}

const NOT_FOUND_RESULT: CommandResult = {
  data: { jobs: [] },
  text: () => "No job found with this name and key. Nothing was changed.",
  isFailure: true,
};

/** @throws {UsageError} Unless the user passed either ids or a filter, but not both. */
function assertIdsOrFilter(
  { name, examples }: Pick<JobChangeCommand<never>, "name" | "examples">,
  hasIds: boolean,
  isFiltered: boolean,
): void {
  if (hasIds !== isFiltered) return;
  const calls = examples.join(", or drizzle-queue ");
  throw new UsageError(`${name} requires either ids or a filter. Examples: drizzle-queue ${calls}`);
}

/**
 * Validates the combination of options passed to a command.
 *
 * @throws {UsageError} If two options conflict, one requires another that is missing, or one
 * requires job ids but a filter was given.
 */
function checkFlags(passedFlags: readonly CommandFlag[], isExplicitSelection: boolean): void {
  const has = (other: string | undefined): boolean =>
    passedFlags.some(({ name }) => name === other);
  for (const { name, requiresIds = false, requiresOneOf, conflictsWith } of passedFlags) {
    if (requiresIds && !isExplicitSelection)
      throw new UsageError(`--${name} requires job ids and cannot be used with a filter.`);
    if (requiresOneOf !== undefined && !requiresOneOf.some(has))
      throw new UsageError(`--${name} requires --${requiresOneOf.join(" or --")}.`);
    if (has(conflictsWith))
      throw new UsageError(`--${name} cannot be combined with --${conflictsWith}.`);
  }
}

const toCommandOptions = (flags: readonly CommandFlag[] = []): CommandOptions =>
  Object.fromEntries(
    flags.map(({ name, about, value }) => [
      name,
      value === undefined ? { type: "boolean", about } : { type: "string", value, about },
    ]),
  );

function getFlagValue(options: UnknownRecord, { name }: CommandFlag): string | undefined {
  const value = options[name];
  return typeof value === "string" ? value : undefined;
}

/** Above this many jobs, print totals and list only those that failed or need an explanation. */
const MAX_LISTED_JOBS = 20;

function buildCommandResult<A extends string>(
  results: readonly JobResult<A>[],
  { messages, isFailure: overrideFailure }: JobChangeCommand<A>,
  commandNotes: readonly string[],
  request: JobCommandRequest,
): CommandResult {
  const isFailure = ({ answer }: JobResult<A>): boolean =>
    overrideFailure?.(answer, request) ?? messages[answer].isFailure === true;
  const notable = results.filter(
    (job) => isFailure(job) || (job.note ?? messages[job.answer].advice) !== undefined,
  );
  const listed = results.length <= MAX_LISTED_JOBS ? results : notable.slice(0, MAX_LISTED_JOBS);
  const counts = [...countByResult(results)];
  const advice = counts.flatMap(([answer, count]) => {
    const { advice: text } = messages[answer];
    return text === undefined ? [] : [`${count} ${answer}: ${text}`];
  });
  const remarks = [...advice, ...commandNotes];
  // Print the notes below the table, because a table cell would truncate them.
  const notes = listed.flatMap(({ id, note }) =>
    note === undefined ? [] : [`Job ${id}: ${toPrintable(note)}`],
  );
  const list = (output: Terminal): string =>
    formatTable(output, listed, [
      { header: "job", value: ({ id }) => String(id) },
      { header: "result", value: ({ answer }) => answer },
      { header: "", value: ({ answer }) => messages[answer].text, mayShrink: true },
    ]);
  const summary = counts.map(([answer, count]) => `${count} ${answer}`).join(", ");
  const text = (output: Terminal): string =>
    joinParagraphs([
      results.length === 0 && "No matching jobs. Nothing was changed.",
      results.length > MAX_LISTED_JOBS && summary,
      listed.length > 0 && list(output),
      notes.length > 0 && notes.join("\n"),
      ...remarks,
    ]);
  const data = { jobs: results, ...(remarks.length > 0 && { remarks }) };
  return { data, text, isFailure: results.some(isFailure) };
}

/** Counts the jobs per result code. Each count is formatted for display, such as "1,204". */
function countByResult<A extends string>(results: readonly JobResult<A>[]): ReadonlyMap<A, string> {
  const counts = new Map<A, number>();
  for (const { answer } of results) counts.set(answer, (counts.get(answer) ?? 0) + 1);
  return new Map([...counts].map(([answer, count]) => [answer, count.toLocaleString("en")]));
}
