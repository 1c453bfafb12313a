/** The page that confirms a bulk action. Its form names the jobs, so later matches are left out. */
import { RELATIVES } from "../../admin/sql/job-relatives.js";
import {
  type ChangePreview,
  countOptional,
  describeIncluded,
  describePreview,
  formatJobs,
  previewAction,
  recheckPreview,
} from "../../admin/sql/preview-change.js";
import { toExecutor } from "../../admin-shared/arguments.js";
import { formatList } from "../../admin-shared/finding.js";
import { usageError } from "../../errors.js";
import type { Page, PageRequest } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { hiddenInput } from "../ui/widgets.js";

/** The label of each bulk action, and what it does to jobs that are sleeping or due later. */
export const BULK_ACTIONS: ReadonlyMap<string, readonly [label: string, effect: string]> = new Map([
  ["run-now", ["Run now", "Their sleeps and delays end, so they run early."]],
  ["cancel", ["Cancel jobs", "They will not run."]],
  ["requeue", ["Requeue", "They keep their time."]],
]);

interface BulkAction {
  readonly action: string;
  readonly ids: readonly number[];
  /** Describes the filter, if one selected the jobs. */
  readonly filter: string | undefined;
  readonly warning: string | undefined;
  /** Those of `ids` that the operator has chosen to cancel, even if they are sleeping. */
  readonly chosen?: ReadonlySet<number>;
}

const MAX_LISTED_NAMES = 10;

const nameList = (title: string, names: readonly string[]): HtmlValue =>
  names.length > 0 && html`<p>${title}: ${formatList(names, MAX_LISTED_NAMES)}</p>`;

export async function previewPage(
  request: PageRequest,
  form: URLSearchParams,
  { action, ids, filter, warning, chosen }: BulkAction,
): Promise<Page> {
  const { db, tables, query } = request;
  const preview = await previewAction(toExecutor("dashboard", db), tables, { action, ids }, chosen);
  const { ready, scheduled, included, readyNames, scheduledNames } = preview;
  const optional = countOptional(action, preview);
  const offers = action === "cancel" && [
    await offerRelatives(request, [...ready, ...included], optional > 0 ? "empty" : "absent"),
    optional > 0 && (await offerRelatives(request, ids, "ticked")),
  ];
  const [label = "", effect] = BULK_ACTIONS.get(action) ?? [];
  const title = `Confirm ${label.toLowerCase()}`;
  const content = html`<h1 data-live="0">${title}</h1>
${filter && html`<p>All ${filter}.</p>`}<p>${describePreview(preview)}${describeIncluded(action, preview)}</p>
${nameList("Sleeping or due later", scheduledNames)}${nameList(scheduled.length > 0 ? "Other jobs" : "Jobs", readyNames)}${warning && html`<p>${warning}</p>`}
<form method="post">${[...form].map(([name, value]) => hiddenInput(name, value))}${hiddenInput("preview", encodePreview(preview))}
${optional > 0 && html`<p>This affects <b>${formatJobs(ready.length + included.length)}</b> if you leave the box empty, and <b>${formatJobs(ready.length + scheduled.length)}</b> if you tick it.</p><p><label><input type="checkbox" name="includeScheduled"> Include the ${formatJobs(optional)} sleeping or due later. ${effect}</label></p>`}
${offers}<button name="confirmed" value="yes">${label}</button> <a href="?${query.toString()}">Back</a></form>`;
  return { status: 200, title, content };
}

/** @param box The state of the box for scheduled jobs in which the offers are visible. */
async function offerRelatives(
  { db, tables }: PageRequest,
  ids: readonly number[],
  box: "absent" | "empty" | "ticked",
): Promise<HtmlValue> {
  const offers: HtmlValue[] = [];
  for (const { kind, find, effect } of RELATIVES) {
    const found = await find(toExecutor("dashboard", db), tables, ids);
    const list = formatList(found.map(String), MAX_LISTED_NAMES);
    if (found.length > 0)
      offers.push(
        html`<p class="remark if-${box}">${effect}: <b>${formatJobs(found.length)}</b> (${list}). <button name="include" value="${kind}:${box}">Include the ${kind}</button></p>`,
      );
  }
  return offers;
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
  const relatives = RELATIVES.find(({ kind }) => kind === wanted);
  const chosen = new Set([
    ...selected,
    ...((await relatives?.find(executor, tables, selected)) ?? []),
  ]);
  for (const field of ["include", "includeScheduled", "preview"]) form.delete(field);
  const ids = [...new Set([...chosen, ...scheduled])];
  return { action: "cancel", ids, chosen, filter: undefined, warning: undefined };
}

/** Returns the jobs that a submitted preview applies to, and a result code for each of the others. */
export async function readConfirmedJobs(
  { db, tables }: PageRequest,
  form: URLSearchParams,
): Promise<{ readonly ids: readonly number[]; readonly omitted: readonly string[] }> {
  const [action = ""] = String(form.get("action")).split(":");
  const preview = { ...decodePreview(form.get("preview") ?? ""), action };
  const includes = form.has("includeScheduled");
  const ids = await recheckPreview(toExecutor("dashboard", db), tables, preview, includes);
  const kept = new Set(ids);
  const toCodes = (seen: readonly number[], code: string): readonly string[] =>
    seen.filter((id) => !kept.has(id)).map(() => code);
  const omitted = [
    ...toCodes(preview.scheduled, includes ? "moved_on" : "scheduled"),
    ...toCodes(preview.ready, "moved_on"),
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
