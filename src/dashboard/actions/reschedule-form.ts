/** The form that reschedules a job, on the job's page and again below an error. */
import { createOneAndManyMethods } from "../../admin/change-jobs.js";
import { rescheduleJobs } from "../../admin/reschedule.js";
import { parseLocalTimestamp } from "../../admin-shared/parse-timestamp.js";
import type { Page, PageRequest } from "../request.js";
import { type HtmlValue, html, type Markup } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { clockOf, timeAttribute, timeLabel } from "../ui/typed-time.js";
import { button, hiddenInput, messagePage, timeElement } from "../ui/widgets.js";

/** Uses a text field, because a `datetime-local` picker takes no offset. */
export const rescheduleForm = (fields: URLSearchParams): Markup =>
  html`<form method="post" class="filter">${["job", "shown"].map((name) => hiddenInput(name, fields.get(name) ?? ""))}<label>${timeLabel("New due time")} <input name="runAt" value="${fields.get("runAt")}"${timeAttribute(fields, "runAt")} required autocomplete="off" aria-describedby="time-help"></label>${button("reschedule", "Set due time")}</form>
<p class="none" id="time-help">For another time zone, end with its offset, as in 2030-11-01 15:00+01:00. A time in the past makes the job due now.</p>`;

/** Adds a submitted reschedule form to its error page, so that the operator's input is not lost. */
export function withRescheduleForm(page: Page, request: PageRequest, form: URLSearchParams): Page {
  if (form.get("action") !== "reschedule") return page;
  const content = html`<div role="alert" data-live="0">${page.content}</div>
${rescheduleForm(form)}<a href="?${request.query.toString()}">Back</a>`;
  return { ...page, content };
}

/** Moves the job, unless its due time differs from the field `shown`, which scripts may omit. */
export async function reschedule(
  request: PageRequest,
  form: URLSearchParams,
  id: number,
): Promise<string | Page> {
  const { admin, appQueue, db } = request;
  const runAt = parseLocalTimestamp("The due time", form.get("runAt") ?? "", clockOf(form));
  const shownMs = form.get("shown") ? Number(form.get("shown")) : null;
  const change = rescheduleJobs({ runAt }, shownMs);
  const result = await createOneAndManyMethods(appQueue, "reschedule", change).one(db, id);
  if (result !== "busy") return encodeResults([result]);
  const refuse = (text: HtmlValue): Page =>
    withRescheduleForm(messagePage(409, "Not rescheduled", text), request, form);
  const dueAt = (await admin.getJob(db, id))?.availableAt;
  if (shownMs === null || dueAt === undefined || dueAt.getTime() === shownMs)
    return refuse("The job is locked by another transaction. Try again.");
  form.set("shown", String(dueAt.getTime()));
  return refuse(
    html`The due time has changed to ${timeElement(dueAt)} since you opened this form. To replace it, submit again.`,
  );
}
