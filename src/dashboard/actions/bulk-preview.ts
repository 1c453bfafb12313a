/** The page that confirms a bulk action. Its form names the jobs, so later matches are left out. */
import type { JobResult } from "../../admin/change-jobs.js";
import {
  type ActionPreview,
  getPreviewColumns,
  type PreviewRow,
  tryPreviewAction,
} from "../../admin/report/action-preview.js";
import {
  countOptional,
  describeIncluded,
  formatJobs,
} from "../../admin/report/describe-selection.js";
import { requeueJobs } from "../../admin/requeue/requeue.js";
import { cancelJobs, type JobOperation, runJobsNow } from "../../admin/sql/change-jobs.js";
import { FIND_RELATIVES, KINSHIPS } from "../../admin/sql/job-relatives.js";
import {
  type ChangePreview,
  findScheduledJobs,
  recheckPreview,
} from "../../admin/sql/preview-change.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { usageError } from "../../errors.js";
import type { Page, PageRequest } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { capitalize, hiddenInput } from "../ui/widgets.js";

/** The label of each bulk action, and what it does to jobs that are sleeping or due later. */
export const BULK_ACTIONS: ReadonlyMap<string, readonly [label: string, effect: string]> = new Map([
  ["run-now", ["Run now", "Their sleeps and delays end, so they run early."]],
  ["cancel", ["Cancel", ""]],
  ["requeue", ["Requeue", "They keep their time."]],
]);

interface BulkAction {
  readonly action: string;
  readonly ids: readonly number[];
  /** Describes the filter, if one selected the jobs. */
  readonly filter?: string | undefined;
  readonly warning?: string | undefined;
  /** Those of `ids` that the operator has chosen to cancel, even if they are sleeping. */
  readonly chosen?: ReadonlySet<number>;
}

function previewJobs(
  { db, tables, appQueue: app }: PageRequest,
  action: string,
  ids: readonly number[],
  matched: readonly number[] = ids,
): Promise<ActionPreview> {
  const other = action === "cancel" ? cancelJobs : runJobsNow;
  const operation: JobOperation<string> =
    action === "requeue" ? requeueJobs(app, "requeueMany") : other;
  const executor = toExecutor("dashboard", db);
  return tryPreviewAction({ executor, tables, app }, { action, operation, matched, ids });
}

const isWaitingParent = ({ kind }: PreviewRow): boolean => kind === "woken" || kind === "waiting";

/** Whether cancelling these jobs may start a follow-up or a parent's error handling. */
export async function startsOtherWork(
  request: PageRequest,
  ids: readonly number[],
): Promise<boolean> {
  const { rows, warnings } = await previewJobs(request, "cancel", ids);
  return warnings.length > 0 || rows.some(isWaitingParent);
}

const WAKING_REMARK =
  "After step.jobs, a parent that wakes goes on without its cancelled child. " +
  "After step.job, it runs its catch, or fails and starts any whenFailed follow-up, which the table does not count.";

/** The state of the box for scheduled jobs in which a part of the page is visible. */
type Box = "absent" | "empty" | "ticked";

export async function previewPage(
  request: PageRequest,
  form: URLSearchParams,
  { action, ids, filter, warning, chosen }: BulkAction,
): Promise<Page> {
  const { db, tables, query } = request;
  const split = await findScheduledJobs(
    toExecutor("dashboard", db),
    tables,
    { action, ids },
    chosen,
  );
  const optional = countOptional(action, split);
  const [label = "", effect] = BULK_ACTIONS.get(action) ?? [];
  const renderOutcome = async (box: Box, selected: readonly number[]): Promise<HtmlValue> => {
    const { changed, rows, warnings } = await previewJobs(request, action, selected, ids);
    const remarks = [
      ...warnings,
      warning,
      rows.some(isWaitingParent) && WAKING_REMARK,
      form.has("childrenOf") &&
        `Job ${form.get("childrenOf")} is cancelled, and then its children, including any that start before you confirm.`,
      rows.some(({ kind }) => kind === "with_children") &&
        "Child jobs go on unless you include them.",
      action === "run-now" && box === "empty" && describeIncluded(action, split),
    ];
    return html`<div class="if-${box}">${rows.length > 0 && previewTable(request, rows, box)}
${remarks.map((text) => text && html`<p class="remark">${text}</p>`)}
<p class="decision">${confirmButton(action, selected.length > 0 ? changed.length : undefined)}
<a href="?${query.toString()}">Back</a></p></div>`;
  };
  const certain = [...split.ready, ...split.included];
  // Only the filter can say that these are meant. Otherwise they may just be all that is left.
  const checked = action === "cancel" && query.get("phase") === "scheduled" && html` checked`;
  const checkbox = html`<p><label><input type="checkbox" name="includeScheduled"${checked}>
Include the ${formatJobs(optional)} sleeping or due later. ${effect}</label></p>`;
  const title = `Confirm ${label.toLowerCase()}`;
  const content = html`<h1 data-live="0">${title}</h1>${filter && html`<p>All ${filter}.</p>`}
<form method="post" class="confirm">${[...form].map(([name, value]) => hiddenInput(name, value))}
${hiddenInput("preview", encodePreview(split))}${optional > 0 && checkbox}${ids.length === 0 && html`<p>No jobs match.</p>`}
${await renderOutcome(optional > 0 ? "empty" : "absent", certain)}
${optional > 0 && (await renderOutcome("ticked", ids))}</form>`;
  return { status: 200, title, content };
}

/** @param count Undefined if no job is selected. */
function confirmButton(action: string, count: number | undefined): HtmlValue {
  const [label = ""] = BULK_ACTIONS.get(action) ?? [];
  if (count === undefined) return html`<button name="confirmed" disabled>${label}</button>`;
  const text = label.replace(/^\w+/, `$& ${formatJobs(count)}`);
  return html`<button name="confirmed" value="yes"${action === "cancel" && html` class="danger"`}>${text}</button>`;
}

const MAX_LINKED_JOBS = 3;

function previewTable({ paths }: PageRequest, rows: readonly PreviewRow[], box: Box): HtmlValue {
  const columns = getPreviewColumns(rows);
  const renderRow = (row: PreviewRow): HtmlValue => {
    const offer = KINSHIPS.find((kind) => row.kind === `with_${kind}`);
    const links = (row.ids.length > MAX_LINKED_JOBS ? [] : row.ids).map(
      (id) => html` <small><a href="${paths.to({ page: "job", id })}">#${id}</a></small>`,
    );
    const include =
      offer && html` <button name="include" value="${offer}:${box}">Include the ${offer}</button>`;
    const cells = columns.map(
      ({ header, value }) =>
        html`<td data-label="${capitalize(header)}">${value(row).toLocaleString("en")}</td>`,
    );
    return html`<tr data-kind="${row.kind}"><th scope="row">${row.label}${links}${include}</th>${cells}</tr>`;
  };
  const headers = columns.map(({ header }) => html`<th scope="col">${capitalize(header)}</th>`);
  return html`<table aria-label="Affected jobs"><thead><tr><th scope="col">Which jobs</th>${headers}</tr></thead>
<tbody>${rows.map(renderRow)}</tbody></table>`;
}

/**
 * Adds the relatives of an accepted offer to the selection, and removes the old preview from the
 * form. The result needs another confirmation, since those jobs may have relatives of their own.
 */
export async function acceptOffer(
  { db, tables }: PageRequest,
  form: URLSearchParams,
): Promise<BulkAction> {
  const executor = toExecutor("dashboard", db);
  const [wanted, box] = String(form.get("include")).split(":");
  const { ready, scheduled, included } = decodePreview(form.get("preview") ?? "");
  const selected = [...ready, ...(box === "ticked" ? scheduled : included)];
  const kind = KINSHIPS.find((each) => each === wanted);
  const relatives = kind ? await FIND_RELATIVES[kind](executor, tables, selected) : [];
  const chosen = new Set([...selected, ...relatives]);
  for (const field of ["include", "includeScheduled", "preview"]) form.delete(field);
  const ids = [...new Set([...chosen, ...scheduled])];
  return { action: "cancel", ids, chosen };
}

/** Returns the jobs that a submitted preview applies to, and a result code for each of the others. */
export async function readConfirmedJobs(
  { db, tables }: PageRequest,
  form: URLSearchParams,
): Promise<{ readonly ids: readonly number[]; readonly omitted: readonly JobResult<string>[] }> {
  const [action = ""] = String(form.get("action")).split(":");
  const preview = { ...decodePreview(form.get("preview") ?? ""), action };
  const includes = form.has("includeScheduled");
  // A job that was picked for cancelling stays picked, even if it has begun to sleep since.
  const ids =
    form.get("action") === "cancel"
      ? [...preview.ready, ...(includes ? preview.scheduled : preview.included)]
      : await recheckPreview(toExecutor("dashboard", db), tables, preview, includes);
  const kept = new Set(ids);
  const toResults = (seen: readonly number[], answer: string): readonly JobResult<string>[] =>
    seen.filter((id) => !kept.has(id)).map((id) => ({ id, answer }));
  const omitted = [
    ...toResults(preview.scheduled, includes ? "moved_on" : "scheduled"),
    ...toResults(preview.ready, "moved_on"),
  ];
  return { ids, omitted };
}

/** Writes the differences between ascending ids, which take about two bytes a job. */
const encodeIds = (ids: readonly number[]): string =>
  ids.map((id, index) => (id - (ids[index - 1] ?? 0)).toString(36)).join(".");

const encodePreview = ({ seenAt, ready, scheduled, included }: ChangePreview): string =>
  [seenAt, ...[ready, scheduled, included].map(encodeIds)].join("_");

function decodeIds(text: string): readonly number[] {
  let id = 0;
  return text === "" ? [] : text.split(".").map((gap) => (id += Number.parseInt(gap, 36)));
}

function decodePreview(text: string): ChangePreview {
  const match = /^(\d{1,11}(?:\.\d+)?)_([\da-z.]*)_([\da-z.]*)_([\da-z.]*)$/.exec(text);
  const [ready = [], scheduled = [], included = []] = match?.slice(2).map(decodeIds) ?? [];
  if (match === null || ![...ready, ...scheduled, ...included].every(Number.isSafeInteger))
    throw usageError("The form's list of jobs is damaged. Select the jobs again.");
  return { seenAt: Number(match[1]), ready, scheduled, included };
}
