import type { ByTags, JobSelection } from "../../admin/index.js";
import { previewAction, tryPreviewAction } from "../../admin/report/action-preview.js";
import type { UnknownRecord } from "../../base/options.js";
import { drizzleExecutor } from "../../db/executor.js";
import type { JobState } from "../../row/types.js";
import type { CommandResult } from "../command.js";
import { chooseRelatives, type RelativesChoice } from "../options/job-relatives.js";
import { chooseScheduledJobs, type ScheduledJobsChoice } from "../options/scheduled-jobs.js";
import { joinParagraphs, type Terminal } from "../terminal/output.js";
import { buildCommandResult, formatPreview, reportDryRun } from "./report.js";
import type { JobChangeCommand, JobCommandRequest } from "./types.js";

/**
 * Applies a command such as `cancel` to the selected jobs, and builds its output.
 *
 * @param filter The filter that selected the jobs, if any.
 */
export async function executeJobChange<A extends string>(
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
