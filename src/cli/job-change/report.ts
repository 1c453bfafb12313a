/** Formats the results and the dry run of a command that changes jobs. */

import type { JobResult } from "../../admin/index.js";
import { formatJobs } from "../../operator/bulk/describe-plan.js";
import { readScheduledJobs } from "../../operator/bulk/plan.js";
import { type ActionPreview, getPreviewColumns } from "../../operator/bulk/preview.js";
import { MOVED_ON_MESSAGE, type ResultMessage } from "../../operator/text/result-messages.js";
import type { CommandResult } from "../command.js";
import { joinParagraphs, type Terminal, toPrintable, widen } from "../terminal/output.js";
import { formatTable } from "../terminal/table.js";
import type { JobChangeCommand, JobCommandRequest } from "./types.js";

export const formatPreview = (output: Terminal, { rows }: ActionPreview, header: string): string =>
  formatTable(widen(output, 300), rows, [
    { header, value: ({ label }) => label },
    ...getPreviewColumns(rows),
  ]);

/** Counts the jobs that would change, and lists the others, which do not make a dry run fail. */
export async function reportDryRun(
  command: JobChangeCommand,
  request: JobCommandRequest,
  preview: ActionPreview,
  notes: readonly string[],
): Promise<CommandResult> {
  const { changed: selected, unchanged, rows } = preview;
  const remarks = notes.map((note) => toPrintable(note));
  const report = buildCommandResult(unchanged, command, [], request);
  const { scheduled } = await readScheduledJobs(request, selected);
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

export const NOT_FOUND_RESULT: CommandResult = {
  data: { jobs: [] },
  text: () => "No job found with this name and key. Nothing was changed.",
  isFailure: true,
};

/** Above this many jobs, print totals and list only those that failed or need an explanation. */
const MAX_LISTED_JOBS = 20;

export function buildCommandResult(
  results: readonly JobResult<string>[],
  { messages, isFailure: overrideFailure }: JobChangeCommand,
  commandNotes: readonly string[],
  request: JobCommandRequest,
): CommandResult {
  // Only a job that the operator has named must be changed.
  const movedOn = { ...MOVED_ON_MESSAGE, isFailure: request.isExplicitSelection };
  const getMessage = (answer: string): ResultMessage => messages[answer] ?? movedOn;
  const isFailure = ({ answer }: JobResult<string>): boolean =>
    overrideFailure?.(answer, request) ?? getMessage(answer).isFailure === true;
  const notable = results.filter(
    (job) => isFailure(job) || (job.note ?? getMessage(job.answer).advice) !== undefined,
  );
  const listed = results.length <= MAX_LISTED_JOBS ? results : notable.slice(0, MAX_LISTED_JOBS);
  const counts = [...countByResult(results)];
  const advice = counts.flatMap(([answer, count]) => {
    const { advice: text } = getMessage(answer);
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
      { header: "", value: ({ answer }) => getMessage(answer).text, mayShrink: true },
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
function countByResult(results: readonly JobResult<string>[]): ReadonlyMap<string, string> {
  const counts = new Map<string, number>();
  for (const { answer } of results) counts.set(answer, (counts.get(answer) ?? 0) + 1);
  return new Map([...counts].map(([answer, count]) => [answer, count.toLocaleString("en")]));
}
