/** The page that confirms a bulk action. Its form names the jobs, so later matches are left out. */

import { usageError } from "../../errors.js";
import { countOptional, describeIncluded, formatJobs } from "../../operator/bulk/describe-plan.js";
import {
  type ChangePlan,
  findRelatives,
  getPlannedIds,
  type JobChange,
  KINSHIPS,
  planChange,
  planUnseen,
  without,
} from "../../operator/bulk/plan.js";
import {
  describeCircumstances,
  getPreviewColumns,
  type PreviewRow,
  tryPreviewPlan,
} from "../../operator/bulk/preview.js";
import { parseTimeFilters } from "../../operator/input/time-filters.js";
import { timeHeading } from "../jobs/job-table.js";
import { describeFilter, type JobsQuery, type Page, type PageRequest } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { capitalize, hiddenInput, timeElement } from "../ui/widgets.js";
import { backLink, confirmButton, formPage, hiddenInputs } from "./form-pages.js";

/** The label of each bulk action, and what it does to jobs that are sleeping or due later. */
export const BULK_ACTIONS: ReadonlyMap<string, readonly [label: string, effect: string]> = new Map([
  ["run-now", ["Run now", "Their sleeps and delays end, so they run early."]],
  ["cancel", ["Cancel", ""]],
  ["requeue", ["Requeue", "They keep their time."]],
]);

const isWaitingParent = ({ kind }: PreviewRow): boolean => kind === "woken" || kind === "waiting";

/** Whether cancelling these jobs may start a follow-up or a parent's error handling. */
export async function startsOtherWork(request: PageRequest, plan: ChangePlan): Promise<boolean> {
  const { rows, warnings } = await tryPreviewPlan(request, plan);
  return warnings.length > 0 || rows.some(isWaitingParent);
}

const WAKING_REMARK =
  "After step.jobs, a parent that wakes goes on without its cancelled child. " +
  "After step.job, it runs its catch, or fails and starts any whenFailed follow-up, which the table does not count.";

/** The state of the box for scheduled jobs in which a part of the page is visible. */
type Box = "absent" | "empty" | "ticked";

/** @param filter The filter that selected the jobs, if any. */
export async function previewPage(
  request: PageRequest,
  form: URLSearchParams,
  plan: ChangePlan,
  filter?: JobsQuery,
): Promise<Page> {
  const { action } = plan.change;
  const isCancel = action === "cancel";
  const optional = countOptional(plan);
  const [label = "", effect] = BULK_ACTIONS.get(action) ?? [];
  const whole = { ...plan, includesScheduled: true };
  const circumstances = await describeCircumstances(request, whole, filter);
  const renderOutcome = async (box: Box): Promise<HtmlValue> => {
    const chosen = { ...plan, includesScheduled: box === "ticked" };
    const { changed, rows, warnings } = await tryPreviewPlan(request, chosen);
    const remarks = [
      ...warnings,
      rows.some(isWaitingParent) && WAKING_REMARK,
      form.has("childrenOf") &&
        `Job ${form.get("childrenOf")} is cancelled, and then its children, including any that start before you confirm.`,
      rows.some(({ kind }) => kind === "with_children") &&
        "Child jobs go on unless you include them.",
      action === "run-now" && box === "empty" && describeIncluded(plan),
    ];
    const submit =
      getPlannedIds(chosen).length > 0
        ? confirmButton(label.replace(/^\w+/, `$& ${formatJobs(changed.length)}`), isCancel)
        : html`<button name="confirmed" disabled>${label}</button>`;
    return html`<div class="if-${box}">${rows.length > 0 && previewTable(request, rows, box)}
${remarks.map((text) => text && html`<p class="remark">${text}</p>`)}
<p class="decision">${submit} ${backLink(request)}</p></div>`;
  };
  // Only the filter can say that these are meant. Otherwise they may just be all that is left.
  const checked = isCancel && request.query.get("phase") === "scheduled" && html` checked`;
  const checkbox = html`<p><label><input type="checkbox" name="includeScheduled"${checked}>
Include the ${formatJobs(optional)} sleeping or due later. ${effect}</label></p>`;
  const body = html`${filter && renderFilter(filter)}
${circumstances.map((text) => html`<p class="remark">${text}</p>`)}
<form method="post" class="confirm">${hiddenInputs(form)}
${hiddenInput("preview", encodePlan(plan))}${optional > 0 && checkbox}${plan.matched.length === 0 && html`<p>No jobs match.</p>`}
${await renderOutcome(optional > 0 ? "empty" : "absent")}
${optional > 0 && (await renderOutcome("ticked"))}</form>`;
  return formPage(200, `Confirm ${label.toLowerCase()}`, body);
}

/** Marks the filter's times, so that they are shown in the chosen zone. */
function renderFilter({
  since,
  until,
  enqueuedSince,
  enqueuedUntil,
  ...rest
}: JobsQuery): HtmlValue {
  const at = parseTimeFilters({ since, until, enqueuedSince, enqueuedUntil });
  const range = (event: string, start?: Date, end?: Date): HtmlValue =>
    (start ?? end) &&
    html` ${event}${start && html` since ${timeElement(start)}`}${end && html` until ${timeElement(end)}`}`;
  const listed = range(timeHeading(rest.status).toLowerCase(), at.since, at.until);
  return html`<p>All ${describeFilter(rest)}${listed}${range("enqueued", at.enqueuedSince, at.enqueuedUntil)}.</p>`;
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
  request: PageRequest,
  form: URLSearchParams,
): Promise<ChangePlan> {
  const [wanted, box] = String(form.get("include")).split(":");
  const plan = { ...decodePlan(form, { action: "cancel" }), includesScheduled: box === "ticked" };
  const kind = KINSHIPS.find((each) => each === wanted);
  const picked = getPlannedIds(plan).concat(kind ? await findRelatives(request, plan, kind) : []);
  for (const field of ["include", "includeScheduled", "preview"]) form.delete(field);
  return planChange(request, plan.change, [...new Set([...picked, ...plan.scheduled])], picked);
}

/** Writes the differences between ascending ids, which take about two bytes a job. */
const encodeIds = (ids: readonly number[]): string =>
  [...new Set(ids)]
    .sort((a, b) => a - b)
    .map((id, index, sorted) => (id - (sorted[index - 1] ?? 0)).toString(36))
    .join(".");

const encodePlan = ({ seenAt, matched, scheduled, included }: ChangePlan): string =>
  [seenAt, ...[without(matched, scheduled), scheduled, included].map(encodeIds)].join("_");

function decodeIds(text: string): readonly number[] {
  let id = 0;
  return text === "" ? [] : text.split(".").map((gap) => (id += Number.parseInt(gap, 36)));
}

/** Returns the plan of a submitted preview. */
export function decodePlan(form: URLSearchParams, change: JobChange): ChangePlan {
  const pattern = /^(\d{1,11}(?:\.\d+)?)_([\da-z.]*)_([\da-z.]*)_([\da-z.]*)$/;
  const match = pattern.exec(form.get("preview") ?? "");
  const [ready = [], scheduled = [], included = []] = match?.slice(2).map(decodeIds) ?? [];
  if (match === null || ![...ready, ...scheduled, ...included].every(Number.isSafeInteger))
    throw usageError("The form's list of jobs is damaged. Select the jobs again.");
  const matched = ready.concat(scheduled);
  return {
    ...planUnseen(change, matched),
    seenAt: Number(match[1]),
    scheduled,
    included,
    includesScheduled: form.has("includeScheduled"),
    // A job that was picked for cancelling stays picked, even if it has begun to sleep since.
    picked: form.get("action") === "cancel" ? matched : [],
  };
}
