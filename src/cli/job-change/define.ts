/** Parses the options of a command that changes jobs, and selects the jobs by id or filter. */
import { assembleAdmin } from "../../admin/create-admin.js";
import type { ByTags, JobSelection } from "../../admin/index.js";
import type { UnknownRecord } from "../../base/options.js";
import { withAuditLog } from "../audit-log.js";
import {
  type Command,
  type CommandContext,
  type CommandOptions,
  type CommandResult,
  UsageError,
} from "../command.js";
import { loadCorrectedPayload } from "../options/corrected-payload.js";
import { findJobIds } from "../options/find-jobs.js";
import {
  errorGroupOption,
  filterOptions,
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
import { SCHEDULED_JOB_OPTIONS } from "../options/scheduled-jobs.js";
import { defineFilterCommand } from "../options/time-options.js";
import { executeJobChange } from "./execute.js";
import { NOT_FOUND_RESULT } from "./report.js";
import type { CommandFlag, JobChangeCommand, JobCommandRequest } from "./types.js";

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
      const status = state ?? command.states[0];
      const request = { ...connection, isExplicitSelection, status, flags };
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
      const filter = { status, ...filters };
      return change(await request.admin.listJobIds(request.db, filter), filter);
    },
  });

/** If the app is imported for `--payload`, its queue has the tables and the earlier names. */
async function connect(
  context: CommandContext,
): Promise<Pick<JobCommandRequest, "admin" | "db" | "tables" | "jobs" | "correction">> {
  const correction = await loadCorrectedPayload(context);
  const { db, jobs: stored } = await context.open();
  const { tables } = context.target;
  const jobs = correction?.queue.jobs ?? stored;
  return { admin: assembleAdmin(withAuditLog({ jobs, tables })), db, tables, jobs, correction };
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
