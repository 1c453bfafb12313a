/** The "Run now" action of the schedules page. */

import { runAndReport } from "../../admin/controls/schedule-actions.js";
import { checkFunction } from "../../base/options.js";
import type { PgDatabase } from "../../db/executor.js";
import { currentJobName } from "../../define/earlier-names.js";
import type { JobMap } from "../../define/job-definition.js";
import type { SchedulerQueue } from "../../features/schedules/create-scheduler.js";
import { checkSchedules, type ValidSchedule } from "../../features/schedules/define.js";
import { type RunScheduleResult, type ScheduleToRun } from "../../features/schedules/run-now.js";
import { encodeFacts } from "../../operator/seen/facts.js";
import { SCHEDULE_RUN_MESSAGES } from "../../operator/text/schedule-run.js";
import type { Page, PageRequest } from "../request.js";
import { type HtmlValue, html } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { formatKey, timeElement } from "../ui/widgets.js";
import { confirmationPage, formPage } from "./form-pages.js";

/**
 * Validates what "Run now" needs of the dashboard's options.
 *
 * @returns The code-defined schedules by name. Empty unless `allow` has `run-schedule`.
 */
export function checkRunnableSchedules(
  options: { readonly queue: object; readonly db: object; readonly schedules?: unknown },
  allow: ReadonlySet<string>,
): ReadonlyMap<string, ValidSchedule> {
  if (!allow.has("run-schedule")) return new Map();
  const { queue, db, schedules = {} } = options;
  checkFunction("createDashboard(): queue.enqueue", Reflect.get(queue, "enqueue"));
  checkFunction("createDashboard(): db.transaction", Reflect.get(db, "transaction"));
  const valid = checkSchedules(
    "createDashboard()",
    queue as SchedulerQueue<JobMap>,
    schedules,
    true,
  );
  return new Map(valid.map((schedule) => [schedule.name, schedule]));
}

/** Returns the schedule if this dashboard has the definitions that are needed to build its job. */
export function findRunnableSchedule(
  { schedules, appQueue: { jobs } }: PageRequest,
  name: string,
  key: string | undefined,
): ScheduleToRun | undefined {
  if (key === undefined) return schedules.get(name);
  return Object.hasOwn(jobs, currentJobName(jobs, name)) ? { name, key } : undefined;
}

/** Runs the schedule in a form. Returns the encoded result, or a page that says why it did not. */
export async function runSchedule(
  request: PageRequest,
  form: URLSearchParams,
): Promise<string | Page> {
  const name = form.get("name") ?? "";
  const schedule = findRunnableSchedule(request, name, form.get("key") ?? undefined);
  if (schedule === undefined) {
    const text = html`The code that this dashboard has loaded does not define <b>${name}</b>. Pass it the app's queue and schedules.`;
    return notRunPage(request, 404, text);
  }
  // The page's button asks first. A script that posts only the name runs the schedule at once.
  if (form.has("ask")) return confirmRun(request, schedule);
  const queue = request.appQueue as unknown as SchedulerQueue<JobMap>;
  const dueAt = form.get("dueAt");
  const requestedAt = dueAt === null ? undefined : new Date(dueAt);
  const result = await runAndReport(request.db as PgDatabase, queue, schedule, requestedAt);
  return showResult(request, result);
}

/** The form fixes the run's `dueAt`, by which a second submission is recognized. */
async function confirmRun(request: PageRequest, schedule: ScheduleToRun): Promise<Page> {
  const { admin, db, now } = request;
  const { name } = schedule;
  const key = "key" in schedule ? schedule.key : undefined;
  const stored = await (key === undefined
    ? admin.listSchedules(db)
    : admin.listUserSchedules(db, { name, key }));
  const { pausedAt = null } = stored.find((each) => each.name === name) ?? {};
  const fields = { name, dueAt: now.toISOString(), seen: encodeFacts({ pausedAt }) };
  const form = new URLSearchParams({ action: "run-schedule", ...fields, ...(key && { key }) });
  const label = key === undefined ? name : `${name} ${formatKey(key)}`;
  const pause =
    pausedAt &&
    html` <b>The schedule has been paused</b> since ${timeElement(pausedAt)}, and stays paused.`;
  const text = html`<p>Enqueue one extra job of the schedule ${label}, due at ${timeElement(now)}? Its regular runs do not change.${pause}</p>`;
  return confirmationPage(request, form, "run", text);
}

function showResult(request: PageRequest, result: RunScheduleResult): string | Page {
  const { outcome } = result;
  if (outcome === "enqueued" || outcome === "debounced") return encodeResults([outcome]);
  const [before, after] = SCHEDULE_RUN_MESSAGES[outcome].split("<job>");
  const job =
    "jobId" in result &&
    html`<a href="${request.paths.to({ page: "job", id: result.jobId })}">job #${result.jobId}</a>`;
  const reason = html`${before}${job}${after}`;
  // After a double click, this is the only response that the operator sees.
  if (outcome === "repeated") return notRunPage(request, 200, reason, "Already enqueued");
  return notRunPage(request, outcome === "missing" ? 404 : 409, reason);
}

function notRunPage(
  { paths }: PageRequest,
  status: number,
  reason: HtmlValue,
  title = "Nothing was enqueued",
): Page {
  const back = html`<a href="${paths.to({ page: "schedules" })}">Back to the schedules</a>`;
  return formPage(status, title, html`<p>${reason}</p><p>${back}</p>`);
}
