/** The confirmation of a requeue, and the "Requeue anyway" form for the jobs that it skipped. */

import type { JobResult } from "../../admin/index.js";
import type { ChangePlan } from "../../operator/bulk/plan.js";
import {
  mayRequeue,
  previewRequeue,
  type RequeuePreview,
} from "../../operator/bulk/requeue-preview.js";
import type { Page, PageRequest, Paths } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { button, hiddenInput } from "../ui/widgets.js";
import { backLink, confirmationPage, formPage, hiddenInputs } from "./form-pages.js";

/** Makes a form ask before it repeats steps or overrides a risk. A script omits it. */
export const ASK_FIELD: Markup = hiddenInput("ask", "1");

/** A browser rewrites the line breaks in a field, so a step's name is sent encoded. */
export const encodeFromStep = (from: string): string => String(new URLSearchParams({ from }));

export const parseFromStep = (form: URLSearchParams): string | undefined =>
  new URLSearchParams(form.get("steps") ?? "").get("from") ?? undefined;

/** Shows what a requeue would do, with the choice that overrides `keys_taken`. */
export function renderRequeuePreview(
  { answers, lines }: RequeuePreview,
  form: URLSearchParams,
): Markup {
  const isChosen = form.has("reuseResults");
  const choice = html`<label><input type="checkbox" name="reuseResults"${isChosen && html` checked`}> \
Reuse the results of these children. Their work still stands, and the job gives them the same payloads as before, or other keys.</label>`;
  return html`${lines.map((line) => html`<span class="sentence">${line}</span> `)}${(isChosen || answers.includes("keys_taken")) && choice}`;
}

/** Returns the page that asks before a requeue that may repeat work, unless it is confirmed. */
export async function confirmRequeue(
  request: PageRequest,
  form: URLSearchParams,
  plan: ChangePlan,
): Promise<Page | undefined> {
  if (form.has("confirmed")) return undefined;
  const preview = await previewRequeue(request, plan, form.has("ask"));
  if (preview === undefined) return undefined;
  const { answers } = preview;
  const fields = [...form].filter(([name]) => name !== "reuseResults");
  const body = html`<p>${renderRequeuePreview(preview, form)}</p>`;
  if (mayRequeue(answers)) return confirmationPage(request, fields, "requeue", body);
  const submit = answers.includes("keys_taken") && html`<button>Continue</button>`;
  const refusal = html`<form method="post">${hiddenInputs(fields)}${body}${submit} ${backLink(request)}</form>`;
  return formPage(409, "Not requeued", refusal);
}

/** The code of a result's message. `unknown` has two causes, and so two messages. */
export function toResultCode({ answer, despite, mayBeOutdated }: JobResult<string>): string {
  if (mayBeOutdated) return "may_be_outdated";
  return despite === undefined ? answer : `despite_${despite}`;
}

const OVERRIDABLE_REASONS: readonly string[] = ["handled", "gave_up", "unknown"];

/**
 * How many skipped jobs the "Requeue anyway" button covers. Their ids are sent in a redirect URL,
 * and proxies limit response headers to as little as 4 KB.
 */
const MAX_JOB_IDS_IN_URL = 200;
const MAX_JOB_LINKS = 10;
const IDS_PREFIX = ".ids-";

/** Encodes the ids of jobs that a requeue skipped, so the next page can offer "Requeue anyway". */
export function encodeSkippedIds(results: readonly JobResult<string>[]): string {
  const ids = results
    .filter(({ answer }) => OVERRIDABLE_REASONS.includes(answer))
    .map(({ id }) => id);
  return ids.length === 0 ? "" : IDS_PREFIX + ids.slice(0, MAX_JOB_IDS_IN_URL).join("_");
}

function decodeSkippedIds(results: string | null): readonly number[] {
  const ids = results?.split(IDS_PREFIX)[1]?.split("_", MAX_JOB_IDS_IN_URL).map(Number) ?? [];
  return ids.every((id) => Number.isSafeInteger(id) && id > 0) ? ids : [];
}

/**
 * Renders the "Requeue anyway" button for the jobs that the last requeue skipped. It submits their
 * ids, because a filter would also match jobs that have failed since.
 */
export function forceRequeueForm(paths: Paths, results: string | null): HtmlValue {
  const ids = decodeSkippedIds(results);
  if (ids.length === 0) return undefined;
  const links = ids
    .slice(0, MAX_JOB_LINKS)
    .map((id) => html` <a href="${paths.to({ page: "job", id })}">#${id}</a>`);
  const more = ids.length > MAX_JOB_LINKS && ` and ${ids.length - MAX_JOB_LINKS} more`;
  const limit = ids.length === MAX_JOB_IDS_IN_URL && ` (at most ${MAX_JOB_IDS_IN_URL} at a time)`;
  return html`<form method="post">${hiddenInput("shown", ids.join(","))}<p>${button("requeue-force:shown", "Requeue anyway")}${links}${more}${limit}</p></form>`;
}
