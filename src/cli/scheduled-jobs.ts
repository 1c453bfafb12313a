/** Decides whether a command changes the selected jobs that are sleeping or due later. */
import {
  describePreview,
  formatJobs,
  previewChange,
  recheckPreview,
} from "../admin/sql/preview-change.js";
import { STATE_FILTER_KEYS } from "../admin/state-filters.js";
import type { UnknownRecord } from "../base/options.js";
import { drizzleExecutor, type PgExecutor } from "../db/executor.js";
import type { TableNames } from "../db/table-names.js";
import { type CommandOptions, type CommandResult, UsageError } from "./command.js";
import { confirm, isInteractive } from "./confirm.js";

export const SCHEDULED_JOB_OPTIONS: CommandOptions = {
  "include-scheduled": {
    type: "boolean",
    about: "Also change jobs that are sleeping or due later",
  },
  "skip-scheduled": { type: "boolean", about: "Leave jobs that are sleeping or due later alone" },
};

interface Selection {
  readonly db: PgExecutor;
  readonly tables: TableNames;
  readonly ids: readonly number[];
  readonly isExplicitSelection: boolean;
}

export interface ScheduledJobsChoice {
  readonly ids: readonly number[];
  readonly skipScheduled: boolean;
  readonly note?: string;
}

/** `legacy` includes the jobs without being told to, as scripts for earlier releases expect. */
type Policy = "include" | "skip" | "ask" | "legacy";

function getPolicy(options: UnknownRecord, isExplicitSelection: boolean): Policy {
  const { "include-scheduled": includes, "skip-scheduled": skips, yes } = options;
  if (includes && skips)
    throw new UsageError("--include-scheduled cannot be combined with --skip-scheduled.");
  if (skips) return "skip";
  if (includes || isExplicitSelection) return "include";
  if (STATE_FILTER_KEYS.some((filter) => options[filter] !== undefined)) return "skip";
  return isInteractive() && !yes ? "ask" : "legacy";
}

/** @throws {UsageError} If the operator declines. */
export async function chooseScheduledJobs(
  { db, tables, ids, isExplicitSelection }: Selection,
  options: UnknownRecord,
): Promise<ScheduledJobsChoice> {
  const policy = getPolicy(options, isExplicitSelection);
  if (policy === "include") return { ids, skipScheduled: false };
  const executor = drizzleExecutor(db);
  const preview = await previewChange(executor, tables, ids);
  if (preview.scheduled.length === 0) return { ids, skipScheduled: true };
  const counts = describePreview(preview);
  if (policy === "legacy")
    return {
      ids,
      skipScheduled: false,
      note: `${counts} Those were included: --skip-scheduled leaves them alone.`,
    };
  if (policy === "skip")
    return {
      ids: preview.ready,
      skipScheduled: true,
      note: `${counts} Those were left alone: --include-scheduled changes them too.`,
    };
  const includes = await confirm(`${counts} Include those?`);
  const others = preview.ready.length;
  if (!includes && (others === 0 || !(await confirm(`Change the other ${formatJobs(others)}?`))))
    throw new UsageError("Nothing was changed.");
  return {
    ids: await recheckPreview(executor, tables, preview, includes),
    skipScheduled: !includes,
  };
}

export async function describeDryRun({ db, tables, ids }: Selection): Promise<CommandResult> {
  const preview = await previewChange(drizzleExecutor(db), tables, ids);
  return {
    data: { selected: ids, scheduled: preview.scheduled },
    text: () => `${describePreview(preview)} Nothing was changed.`,
  };
}
