/** The form that reschedules a job, on the job's page and again below an error. */
import { parseLocalTimestamp } from "../../operator/input/parse-timestamp.js";
import { type Page, type PageRequest, parseJobId } from "../request.js";
import { html, type Markup } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { clockOf, timeAttribute, timeLabel } from "../ui/typed-time.js";
import { button, hiddenInput, messagePage } from "../ui/widgets.js";

/** Uses a text field, because a `datetime-local` picker takes no offset. */
export const rescheduleForm = (fields: URLSearchParams): Markup =>
  html`<form method="post" class="filter">${["job", "seen"].map((name) => hiddenInput(name, fields.get(name) ?? ""))}<label>${timeLabel("New due time")} \
<input name="runAt" value="${fields.get("runAt")}"${timeAttribute(fields, "runAt")} required autocomplete="off" aria-describedby="time-help"></label>\
${button("reschedule", "Set due time")}</form>
<p class="none" id="time-help">For another time zone, end with its offset, as in 2030-11-01 15:00+01:00. A time in the past makes the job due now.</p>`;

export async function reschedule(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string | Page> {
  const id = parseJobId(form.get("job"));
  const runAt = parseLocalTimestamp("The due time", form.get("runAt") ?? "", clockOf(form));
  const result = await request.admin.reschedule(request.db, id, { runAt });
  if (result !== "busy") return encodeResults([result]);
  return messagePage(
    409,
    "Not rescheduled",
    "The job is locked by another transaction. Try again.",
  );
}
