import type { ByTags, JobSelection } from "../../admin/index.js";
import { type ChangeOutcome, carryOut, InterruptedChange } from "../../operator/bulk/carry-out.js";
import { type ChangePlan, getPlannedIds } from "../../operator/bulk/plan.js";
import { describeCircumstances, previewPlan, tryPreviewPlan } from "../../operator/bulk/preview.js";
import type { JobState } from "../../row/types.js";
import { type CommandResult, UsageError } from "../command.js";
import { chooseRelatives } from "../options/job-relatives.js";
import { chooseScheduledJobs, mayAsk } from "../options/scheduled-jobs.js";
import { confirm } from "../terminal/confirm.js";
import { formatCliError } from "../terminal/error-text.js";
import { joinParagraphs, type Terminal } from "../terminal/output.js";
import { buildCommandResult, formatPreview, reportDryRun } from "./report.js";
import type { JobChangeCommand, JobCommandRequest } from "./types.js";

/**
 * Applies a command such as `cancel` to the selected jobs, and builds its output.
 *
 * @param filter The filter that selected the jobs, if any.
 */
export async function executeJobChange(
  command: JobChangeCommand,
  request: JobCommandRequest,
  filter?: JobSelection | ByTags,
): Promise<CommandResult> {
  const { plan: chosen, note } = await chooseScheduledJobs(command, request);
  const { plan, notes } = await chooseRelatives(request, chosen);
  const isDryRun = request.options["dry-run"] === true;
  const preview = await (isDryRun ? previewPlan : tryPreviewPlan)(request, plan);
  const seenIds = new Set([...request.ids, ...getPlannedIds(plan), ...preview.changed]);
  const describeMissed = (): Promise<readonly string[]> =>
    describeUnmatched(command, request, filter, seenIds);
  if (isDryRun) {
    const remarks = [note ?? [], notes, preview.warnings, await describeMissed()].flat();
    remarks.push(...(await describeCircumstances(request, plan, filter)));
    return reportDryRun(command, request, preview, remarks);
  }
  const { change, notesByResult } = (await command.confirm?.(request, plan)) ?? {
    change: plan.change,
  };
  const outcome = await carryOutOrResume(
    request,
    { ...plan, change },
    describeRerun(command, filter),
  );
  const results = outcome.results.map((job) => {
    const added = notesByResult?.[job.answer];
    return added === undefined ? job : { ...job, note: `${job.note ?? ""} ${added}`.trim() };
  });
  // The change has been made, so an error from here on must not hide its result.
  const explain = (error: unknown): readonly string[] => [
    `The jobs that remain could not be counted. ${formatCliError(error)}`,
  ];
  const jobNotes = await command.describeRelatedJobs?.(request, outcome).catch(explain);
  const filterNotes = await describeMissed().catch(explain);
  const remarks = [notes, preview.warnings, jobNotes ?? [], filterNotes].flat();
  const result = buildCommandResult(results, command, remarks, request);
  const isBulk = preview.changed.length > Number(request.isExplicitSelection);
  const text = (output: Terminal): string =>
    note !== undefined && results.length === 0
      ? joinParagraphs([`Nothing was changed. ${note}`, ...filterNotes])
      : joinParagraphs([
          result.text(output),
          note ?? false,
          isBulk &&
            preview.rows.length > 0 &&
            formatPreview(output, preview, "counted before the change"),
        ]);
  return { ...result, text };
}

/** Unlike a plan, a second command cannot tell which jobs the first has changed. */
function describeRerun(
  { name }: JobChangeCommand,
  filter: JobSelection | ByTags | undefined,
): string {
  const advice = "To change the rest, run the command again";
  if (name === "requeue" && filter !== undefined && filter.until === undefined)
    return `${advice} with --until ${new Date().toISOString()}.`;
  if (name === "run-now")
    return `${advice}. That also ends any sleep or backoff that has begun since.`;
  return `${advice}.`;
}

/** @throws {UsageError} If the change is interrupted, and no operator wants to resume it. */
async function carryOutOrResume(
  request: JobCommandRequest,
  plan: ChangePlan,
  advice: string,
): Promise<ChangeOutcome> {
  try {
    return await carryOut(request, plan);
  } catch (error) {
    if (!(error instanceof InterruptedChange)) throw error;
    const summary = `${formatCliError(error.cause)}\n${error.message}`;
    if (mayAsk(request.options) && (await confirm(`${summary} Change the remaining jobs?`)))
      return carryOutOrResume(request, plan, advice);
    // A filter no longer matches the cancelled parents, so it would not find their children.
    const left = [...plan.added.values()].flat().filter((id) => !error.changedIds.has(id));
    const relatives =
      left.length > 0 ? ` Then cancel these relatives by id: ${left.join(" ")}` : "";
    throw new UsageError(`${summary} ${advice}${relatives}`);
  }
}

async function describeUnmatched(
  command: JobChangeCommand,
  { admin, db, options }: JobCommandRequest,
  filter: JobSelection | ByTags | undefined,
  seenIds: ReadonlySet<number>,
): Promise<readonly string[]> {
  if (filter === undefined) return [];
  const isForOneState = (filter.error ?? filter.retrying ?? filter.phase) !== undefined;
  const countRemaining = async (status: JobState): Promise<number> => {
    if (isForOneState && status !== filter.status) return 0;
    const ids = await admin.listJobIds(db, { ...filter, status });
    return ids.filter((id) => !seenIds.has(id)).length;
  };
  const isStateSettled = options["status"] !== undefined && seenIds.size > 0;
  return (await command.describeUnmatched?.(filter.status, countRemaining, isStateSettled)) ?? [];
}
