/** The form that sends the message that a job waits for: `/send?job=7&message=approved&key=42`. */

import type { StoredJob, StoredStep } from "../../admin/index.js";
import { reportAction } from "../../admin-shared/report-action.js";
import { toCurrentInput } from "../../admin-shared/typed-input.js";
import type { ActionDetails } from "../../base/action-event.js";
import type { PgDatabase } from "../../db/executor.js";
import { transactWithLimit } from "../../db/transactions/transaction-settings.js";
import { messageSchema } from "../../define/messages.js";
import { resolveTenant } from "../../define/tenant.js";
import { callDefinition } from "../../enqueue/definition-errors.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { type JsonForm, type Rejection, resultUrl } from "./json-form.js";

export function sendForm({ appQueue, query, paths, admin, db }: PageRequest): JsonForm {
  const id = parseJobId(query.get("job"));
  const [name, key] = [query.get("message") ?? "", query.get("key") ?? ""];
  const { jobContext, messages = {} } = appQueue;
  return {
    verb: "Send",
    name,
    intro: html`<p>Message <b>${name}</b> with key <b>${key}</b>, for job ${id}.</p>
<p class="none">Its subscribers and other jobs that wait for this key receive it too. ${jobContext?.tenant && "It is sent as this job's tenant."}</p>`,
    backUrl: paths.to({ page: "job", id }),
    fields: [["value", messageSchema(messages, name)]],
    async submit({ value }, texts) {
      const job = await admin.getJob(db, id);
      const { steps } = await admin.listSteps(db, id, { maxValueBytes: 0 });
      if (!job || !openWaits(job, steps).some((wait) => wait.message === name && wait.key === key))
        return {
          status: 409,
          message: `Not sent: job ${id} is no longer waiting for this message.`,
        };
      const allTenants =
        Boolean(jobContext?.tenant) &&
        callDefinition(() => resolveTenant(jobContext, job.context)).tenant === null;
      if (allTenants && !texts.has("allTenants")) return CONFIRM_ALL_TENANTS;
      const options = jobContext && {
        context: toCurrentInput(jobContext.schema, job.context) ?? null,
        allTenants,
      };
      const describe = (): ActionDetails => ({ action: "send", target: name });
      await reportAction(appQueue, db, describe, async ({ jobIds }) => {
        await transactWithLimit(db as PgDatabase, (tx) =>
          appQueue.send(tx, name, key, value, options),
        );
        jobIds.add(id);
      });
      return resultUrl(paths, id, "sent");
    },
  };
}

const CONFIRM_ALL_TENANTS: Rejection = {
  status: 409,
  message: html`Not sent: this job has no tenant, so the message would reach every tenant's jobs that wait for this key.
<label><input type="checkbox" name="allTenants" required> Send to all tenants</label>`,
};

const openWaits = (
  { finishedAt }: StoredJob,
  steps: readonly StoredStep[],
): readonly StoredStep[] =>
  finishedAt ? [] : steps.filter(({ kind, endedAt }) => kind === "message" && endedAt === null);

/** A job can have thousands of open waits. */
const MAX_LINKS = 20;

/** The links from a job's page to the form, one for each declared message that it waits for. */
export function sendLinks(
  request: PageRequest,
  job: StoredJob,
  steps: readonly StoredStep[],
): HtmlValue {
  const waits = mayUse(request, "send") ? openWaits(job, steps).slice(0, MAX_LINKS) : [];
  return waits.map(({ message, key }) => {
    if (message === null || key === null || !request.appQueue.messages?.[message]) return undefined;
    const url = request.paths.formUrl("send", { job: String(job.id), message, key });
    return html`<p class="actions"><a class="button" href="${url}">Send ${message}${waits.length > 1 && html` <small>${key}</small>`}</a></p>`;
  });
}
