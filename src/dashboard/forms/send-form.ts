/** The form that sends the message that a job waits for: `/send?job=7&message=approved&key=42`. */

import type { StoredJob, StoredStep } from "../../admin/index.js";
import { messageSchema } from "../../define/messages.js";
import { encodeFacts, getMessageWaits, toWait } from "../../operator/seen/facts.js";
import { type SendToJobResult, sendToJob } from "../../operator/seen/send-to-job.js";
import { unlessChanged } from "../actions/seen.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { hiddenInput } from "../ui/widgets.js";
import { type JsonForm, resultUrl } from "./json-form.js";

export function sendForm(request: PageRequest): JsonForm {
  const { appQueue, query, paths, admin, db } = request;
  const id = parseJobId(query.get("job"));
  const ref = { message: query.get("message") ?? "", key: query.get("key") ?? "" };
  const { jobContext, messages = {} } = appQueue;
  const subject = { kind: "job", id, action: "send", message: ref } as const;
  return {
    verb: "Send",
    name: ref.message,
    intro: html`<p>Message <b>${ref.message}</b> with key <b>${ref.key}</b>, for job ${id}.</p>
<p class="none">Its subscribers and other jobs that wait for this key receive it too. ${jobContext?.tenant && "It is sent as this job's tenant."}</p>`,
    backUrl: paths.to({ page: "job", id }),
    fields: [["value", messageSchema(messages, ref.message)]],
    maxPayloadBytes: appQueue.maxPayloadBytes,
    async prefill(texts) {
      // The link names the wait that the job's page showed, which may have ended before the click.
      if (query.has("seen")) return {};
      const { steps } = await admin.listSteps(db, id, { maxValueBytes: 0 });
      texts.set("seen", encodeWait(getMessageWaits(await admin.getJob(db, id), steps, ref)));
      return {};
    },
    controls: (texts) => hiddenInput("seen", texts.get("seen") ?? query.get("seen") ?? ""),
    async submit({ value }, texts) {
      const choices = {
        allTenants: texts.has("allTenants"),
        isOnlyAnswer: Boolean(texts.get("seen")),
      };
      const result = await unlessChanged(request, texts, subject, (locked) =>
        sendToJob(locked, id, { ...ref, ...choices, value }),
      );
      if (result === "sent") return resultUrl(paths, id, result);
      return typeof result === "string" ? { status: 409, message: REFUSALS[result] } : result;
    },
  };
}

const REFUSALS: Readonly<Record<Exclude<SendToJobResult, "sent">, HtmlValue>> = {
  not_waiting: "Not sent: the job is no longer waiting for this message.",
  answered:
    "Not sent: this message has already been sent, and the job will read it when it next runs.",
  no_tenant: html`Not sent: this job has no tenant, so the message would reach every tenant's jobs that wait for this key.
<label><input type="checkbox" name="allTenants" required> Send to all tenants</label>`,
};

const encodeWait = ([first]: readonly StoredStep[]): string => encodeFacts({ wait: toWait(first) });

/** A job can have thousands of open waits. */
const MAX_LINKS = 20;

/** The links from a job's page to the form, one for each declared message that it waits for. */
export function sendLinks(
  request: PageRequest,
  job: StoredJob,
  steps: readonly StoredStep[],
): HtmlValue {
  const waits = mayUse(request, "send") ? getMessageWaits(job, steps).slice(0, MAX_LINKS) : [];
  return waits.map(({ message, key }) => {
    if (message === null || key === null || !request.appQueue.messages?.[message]) return undefined;
    const seen = encodeWait(getMessageWaits(job, waits, { message, key }));
    const url = request.paths.to({ page: "send" }, { job: String(job.id), message, key, seen });
    return html`<p class="actions"><a class="button" href="${url}">Send ${message}${waits.length > 1 && html` <small>${key}</small>`}</a></p>`;
  });
}
