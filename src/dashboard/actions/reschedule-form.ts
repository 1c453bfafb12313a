/** The form that reschedules a job, on the job's page and again below an error. */
import { createOneAndManyMethods } from "../../admin/change-jobs.js";
import { rescheduleJobs } from "../../admin/reschedule.js";
import { formatUtc } from "../../admin-shared/format.js";
import { parseTimestamp } from "../../admin-shared/parse-timestamp.js";
import type { Page, PageRequest } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { button, hiddenInput, messagePage } from "../ui/widgets.js";

/** Uses a text field, because users would read a `datetime-local` picker as their local time. */
export const rescheduleForm = (id: string, time: string, shownMs: string): Markup =>
  html`<form method="post" class="filter">${hiddenInput("job", id)}${hiddenInput("shown", shownMs)}<label>New due time (UTC) <input name="runAt" value="${time}" required autocomplete="off" aria-describedby="time-help"></label>${button("reschedule", "Set due time")}</form>
<p class="none" id="time-help">For another time zone, end with its offset instead of UTC, as in 2030-11-01 15:00+01:00. A time in the past makes the job due now.</p>`;

/** Adds a submitted reschedule form to its error page, so that the operator's input is not lost. */
export function withRescheduleForm(page: Page, request: PageRequest, form: URLSearchParams): Page {
  if (form.get("action") !== "reschedule") return page;
  const content = html`<div role="alert" data-live="0">${page.content}</div>
${rescheduleForm(form.get("job") ?? "", form.get("runAt") ?? "", form.get("shown") ?? "")}<a href="?${request.query.toString()}">Back</a>`;
  return { ...page, content };
}

/** Moves the job, unless its due time differs from the field `shown`, which scripts may omit. */
export async function reschedule(
  request: PageRequest,
  form: URLSearchParams,
  id: number,
): Promise<string | Page> {
  const { admin, appQueue, db } = request;
  const runAt = parseTimestamp("The due time", form.get("runAt") ?? "");
  const shownMs = form.get("shown") ? Number(form.get("shown")) : null;
  const change = rescheduleJobs({ runAt }, shownMs);
  const result = await createOneAndManyMethods(appQueue, "reschedule", change).one(db, id);
  if (result !== "busy") return encodeResults([result]);
  const refuse = (text: string): Page =>
    withRescheduleForm(messagePage(409, "Not rescheduled", text), request, form);
  const dueAt = (await admin.getJob(db, id))?.availableAt;
  if (shownMs === null || dueAt === undefined || dueAt.getTime() === shownMs)
    return refuse("The job is locked by another transaction. Try again.");
  form.set("shown", String(dueAt.getTime()));
  return refuse(
    `The due time has changed to ${formatUtc(dueAt)} since you opened this form. To replace it, submit again.`,
  );
}
