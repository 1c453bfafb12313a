/** Parses the options of a command that changes jobs, and selects the jobs by id or filter. */

import { assembleAdmin } from "../../admin/create-admin.js";
import type { ByTags, JobSelection } from "../../admin/index.js";
import type { UnknownRecord } from "../../base/options.js";
import type { ChangeScope } from "../../operator/bulk/plan.js";
import { findJobIds } from "../../operator/search/find-jobs.js";
import { withAuditLog } from "../audit-log.js";
import {
  type Command,
  type CommandContext,
  type CommandOptions,
  type CommandResult,
  type QueueConnection,
  UsageError,
} from "../command.js";
import { loadCorrectedPayload } from "../options/corrected-payload.js";
import {
  errorGroupOption,
  filterOptions,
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
import type { JobChangeCommand } from "./types.js";

/** Defines a command that modifies jobs and reports the result for each. */
export const defineJobChangeCommand = (command: JobChangeCommand): Command =>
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
      ...(command.flags as CommandOptions),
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
      const isSingleJob = options.key !== undefined;
      const isExplicitSelection = isSingleJob || !isFiltered;
      assertIdsOrFilter(command, ids.length > 0, isFiltered);
      checkFlags(command, options, isExplicitSelection);
      const { jobs, ...scope } = await connect(context as CommandContext);
      const status = state ?? command.states[0];
      const request = { ...scope, options, isExplicitSelection, status };
      const change = (
        jobIds: readonly number[],
        filter?: JobSelection | ByTags,
      ): Promise<CommandResult> => executeJobChange(command, { ...request, ids: jobIds }, filter);
      if (!isFiltered) return change(ids);
      if (key !== undefined) {
        const found = await findJobIds({ ...scope, jobs }, command.name, key);
        if ("tags" in key) return change(found, key);
        if (found.length > 0) return change(found);
        return withTenantKeyHint(isSingleJob ? NOT_FOUND_RESULT : await change(found), options);
      }
      const filter = { status, ...filters };
      return change(await scope.admin.listJobIds(scope.db, filter), filter);
    },
  });

/** If the app is imported for `--payload`, its queue has the tables and the earlier names. */
async function connect(
  context: CommandContext,
): Promise<ChangeScope & Pick<QueueConnection, "jobs"> & { readonly payload: unknown }> {
  const { queue, payload } = (await loadCorrectedPayload(context)) ?? {};
  const { db, jobs: stored } = await context.open();
  const { tables } = context.target;
  const jobs = queue?.jobs ?? stored;
  const appQueue = withAuditLog(queue ?? { tables, jobs: {} });
  return { admin: assembleAdmin({ jobs, tables }), db, tables, jobs, appQueue, payload };
}

/** @throws {UsageError} Unless the user passed either ids or a filter, but not both. */
function assertIdsOrFilter(
  { name, examples }: JobChangeCommand,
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
function checkFlags(
  { flags = {} }: JobChangeCommand,
  options: UnknownRecord,
  isExplicitSelection: boolean,
): void {
  const has = (name = ""): boolean => Object.hasOwn(options, name);
  const passed = Object.entries(flags).filter(([name]) => has(name));
  for (const [name, { requiresIds, requiresOneOf, conflictsWith }] of passed) {
    if (requiresIds && !isExplicitSelection)
      throw new UsageError(`--${name} requires job ids and cannot be used with a filter.`);
    if (requiresOneOf !== undefined && !requiresOneOf.some(has))
      throw new UsageError(`--${name} requires --${requiresOneOf.join(" or --")}.`);
    if (has(conflictsWith))
      throw new UsageError(`--${name} cannot be combined with --${conflictsWith}.`);
  }
}
