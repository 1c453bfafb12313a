/** The form that sends the message that a job waits for: `/send?job=7&message=approved&key=42`. */
import type { StoredJob, StoredStep } from "../../admin/index.js";
import type { PgDatabase } from "../../db/executor.js";
import { tryGetTenant } from "../../define/job-context.js";
import { messageSchema } from "../../define/messages.js";
import { type HtmlValue, html } from "../html.js";
import { mayUse, type PageRequest, parseJobId } from "../request.js";
import { type JsonForm, resultUrl, toCurrentInput } from "./json-form.js";

export function sendForm({ appQueue, query, paths, admin, db }: PageRequest): JsonForm {
  const id = parseJobId(query.get("job"));
  const [name, key] = [query.get("message") ?? "", query.get("key") ?? ""];
  const { jobContext, messages = {} } = appQueue;
  const tenantNote = "It is sent as this job's tenant, or to all tenants if the job has none.";
  return {
    verb: "Send",
    name,
    intro: html`<p>Message <b>${name}</b> with key <b>${key}</b>, for job ${id}.</p>
<p class="none">Its subscribers and other jobs that wait for this key receive it too. ${jobContext?.tenant && tenantNote}</p>`,
    backUrl: paths.to({ page: "job", id }),
    fields: [["value", messageSchema(messages, name)]],
    async submit({ value }) {
      const job = await admin.getJob(db, id);
      const { steps } = await admin.listSteps(db, id, { maxValueBytes: 0 });
      const wait =
        job && openWaits(job, steps).find((each) => each.message === name && each.key === key);
      if (!job || !wait)
        return {
          status: 409,
          message: `Not sent: job ${id} is no longer waiting for this message.`,
        };
      const options = jobContext && {
        context: toCurrentInput(jobContext.schema, job.context) ?? null,
        allTenants: (wait.tenant ?? tryGetTenant(jobContext, () => job.context)) === null,
      };
      await (db as PgDatabase).transaction((tx) => appQueue.send(tx, name, key, value, options));
      return resultUrl(paths, id, "sent");
    },
  };
}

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
